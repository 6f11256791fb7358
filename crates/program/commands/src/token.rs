//! `quorate token`: creates, lists and revokes join tokens.

use ca::Token;
use ca::protocol::{AgentToken, Command, Scope};
use ca::registry::{TokenRow, token_id};
use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};

use crate::admin::{self, send, show_time};
use crate::local::connection::{self, dir_flag};
use crate::runtime::block_on;
use crate::table::{Action, Connection, Invocation, Row};

const BASE: Row = Row {
    connection: Connection::Used(&[]),
    exit_statuses: admin::EXIT_STATUSES,
    ..Row::DEFAULT
};

pub(crate) const ROW: Row = Row {
    name: "token",
    summary: "Create, list and revoke join tokens",
    usage: "COMMAND [flags]",
    description: "\
A member's token lets one machine join the cluster, which gives it all data and the CA keys. Treat
it like root's password. An agents' token gives any number of hosts only the access of its group.
The cluster stores only a token's hash.",
    action: Action::Subcommands(&[CREATE, LIST, REVOKE]),
    ..BASE
};

const CREATE: Row = Row {
    name: "create",
    summary: "Print a new join token",
    description: "\
Prints a token for `quorate join`, and nothing else, on standard output.

With `--agent`, the token enrolls application hosts until it expires. They share the user and role
`agent/GROUP`. A new group needs `--service` or `--lookup`. It may look up all services unless
`--lookup` limits that. An existing group keeps its permissions, and gains the given ones.",
    flags: || {
        vec![
            dir_flag(),
            flags::text("ttl", "validity, at most 30d").default_value("1h"),
            flags::text(
                "agent",
                "enroll agents into this group, instead of a member",
            )
            .value_name("GROUP"),
            flags::repeated(
                "service",
                "let the group register this service, or '*' for all",
            )
            .value_name("NAME"),
            flags::repeated(
                "lookup",
                "let it look up only this service and its own, or '*' for all",
            )
            .value_name("NAME"),
            flags::repeated("read", "let it read the keys below this prefix").value_name("PREFIX"),
        ]
    },
    examples: &[
        (
            "Add another machine",
            "quorate token create | ssh two sudo quorate join -",
        ),
        (
            "Enroll web servers for a week",
            "quorate token create --agent web --service web --read /config/web/ --ttl 7d",
        ),
    ],
    action: Action::Run(|call| block_on(create(call))),
    ..BASE
};

const LIST: Row = Row {
    name: "list",
    summary: "List join tokens",
    description: "Lists each token's ID, expiry and state. The secrets cannot be shown again.",
    flags: || vec![dir_flag()],
    connection: Connection::Used(&["write-out"]),
    examples: &[("List the tokens", "quorate token list")],
    action: Action::Run(|call| block_on(list(call))),
    ..BASE
};

const REVOKE: Row = Row {
    name: "revoke",
    summary: "Revoke a join token",
    usage: "ID|TOKEN [flags]",
    description: "Deletes a token. A member or agent that has already joined with it is not affected.",
    flags: || vec![flags::rest(), dir_flag()],
    examples: &[("Revoke a token", "quorate token revoke 5f2c9a1be07d4c36")],
    action: Action::Run(|call| block_on(revoke(call))),
    ..BASE
};

async fn create(call: &Invocation<'_>) -> Result<(), CommandError> {
    let ttl = admin::seconds(call.given, "ttl")?;
    let names = |flag| {
        let all = call
            .given
            .repeated(flag)
            .into_iter()
            .flat_map(|text| text.split(','));
        Vec::from_iter(all.map(|name| name.trim().to_owned()))
    };
    let scope = Scope {
        services: names("service"),
        lookups: names("lookup"),
        reads: Vec::from_iter(call.given.repeated("read").into_iter().map(str::to_owned)),
    };
    // An unset shell variable must not turn the token into a member's.
    if let Some(group) = call.line.values("agent").last() {
        let group = group.to_string_lossy().trim().to_owned();
        return create_for_agents(call, ttl, group, scope).await;
    }
    if !(scope.services.is_empty() && scope.lookups.is_empty() && scope.reads.is_empty()) {
        return Err(CommandError::bad_args(
            "--service, --lookup and --read need --agent GROUP; a member has all data",
        ));
    }

    let token: String = send(&connection::session(call)?, &Command::TokenCreate { ttl }).await?;
    say!("{token}");
    eprintln!(
        "Pass this token to `quorate join`. It works once, until {}.",
        show_time(ca::now() + ttl)
    );
    Ok(())
}

async fn create_for_agents(
    call: &Invocation<'_>,
    ttl: u64,
    group: String,
    scope: Scope,
) -> Result<(), CommandError> {
    let checked = ca::protocol::check_name(&group);
    checked.map_err(|why| CommandError::bad_args(format!("--agent: {why}")))?;
    for prefix in &scope.reads {
        admin::warn_about_wildcards("read", prefix);
    }
    let command = Command::AgentTokenCreate {
        ttl,
        group: group.clone(),
        scope,
    };
    let created: AgentToken = send(&connection::session(call)?, &command).await?;
    say!("{}", created.token);
    eprintln!(
        "Pass this token to `quorate join`. It works on any number of hosts, until {}.",
        show_time(ca::now() + ttl)
    );
    for (verb, prefixes) in [
        ("read and write", created.writable),
        ("read", created.readable),
    ] {
        if !prefixes.is_empty() {
            eprintln!(
                "The group {group} may {verb}: {}",
                harmless(&prefixes.join(" "))
            );
        }
    }
    Ok(())
}

async fn list(call: &Invocation<'_>) -> Result<(), CommandError> {
    let session = connection::session(call)?;
    let rows: Vec<TokenRow> = send(&session, &Command::TokenList).await?;
    admin::print(&session, &rows, ["ID", "EXPIRES", "STATE"], |row| {
        let state = match (&row.used_by, &row.agent) {
            (Some(name), _) => format!("used by {name}"),
            _ if row.expires < ca::now() => "expired".to_owned(),
            (None, Some(group)) => format!("enrolls agents into {group}"),
            (None, None) => "unused".to_owned(),
        };
        [row.id.clone(), show_time(row.expires), state]
    });
    Ok(())
}

async fn revoke(call: &Invocation<'_>) -> Result<(), CommandError> {
    let text = admin::argument(call, "token or ID")?;
    // The request goes into the audit log, so it must have no part of a secret.
    let id = match Token::parse(&text) {
        Ok(token) => token_id(&ca::fingerprint(token.secret)).to_owned(),
        Err(_) if text.trim().len() <= 16 => text.trim().to_lowercase(),
        Err(why) => return Err(why.to_string().into()),
    };
    let () = send(
        &connection::session(call)?,
        &Command::TokenRevoke { id: id.clone() },
    )
    .await?;
    say!("Revoked token {id}.");
    Ok(())
}
