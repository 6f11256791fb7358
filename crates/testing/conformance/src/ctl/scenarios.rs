//! `etcdctl` scenarios that suites run against different servers, or with different clients.
//!
//! To test another command line, add a [`Step`] to a scenario.

use super::{CommandOutput, Ctl, normalised};
use crate::server::Server;

/// An allowed difference in the output: command prefix, substring of the line, and reason.
pub type Difference = (&'static str, &'static str, &'static str);

/// One command: its space-separated arguments (`~` is a space inside an argument), and its standard
/// input.
pub struct Step(pub &'static str, pub &'static str);

/// The scenarios. `$L1`, `$L2`, … are the leases granted so far.
pub const SCENARIOS: &[(&str, &[Step])] = &[
    ("put_and_get", PUT_AND_GET),
    ("delete", DELETE),
    ("txn", TXN),
    ("lease", LEASE),
    ("compaction_and_old_revisions", COMPACTION),
    ("errors", ERRORS),
    ("endpoint_member_alarm", ENDPOINT),
];

const PUT_AND_GET: &[Step] = &[
    Step("get nothing", ""),
    Step("put a 1", ""),
    Step("put b 2", ""),
    Step("put ab 3", ""),
    Step("put abc 4", ""),
    Step("put c value~with~blanks", ""),
    Step("put from-stdin", "the value comes\nfrom standard input"),
    Step("put a 5 --prev-kv", ""),
    Step("put a 6 -w json", ""),
    Step("put a 7 -w fields --prev-kv", ""),
    Step("get a", ""),
    Step("get a -w json", ""),
    Step("get a -w fields", ""),
    Step("get a -w simple", ""),
    Step("get a -w protobuf --print-value-only", ""),
    Step("get a --print-value-only", ""),
    Step("get a --hex", ""),
    Step("get a --consistency=s", ""),
    Step("get a --prefix", ""),
    Step("get a --prefix --keys-only", ""),
    Step("get a --prefix --count-only -w fields", ""),
    Step("get a --prefix --count-only -w json", ""),
    Step("get a --prefix --limit=2 -w json", ""),
    Step("get a --prefix --limit=2 -w fields", ""),
    Step("get b --from-key", ""),
    Step("get b --from-key --limit=1 -w json", ""),
    Step("get a c", ""),
    Step("get c a", ""),
    Step("get --prefix ~", ""),
    Step("get a --prefix --sort-by=KEY --order=DESCEND", ""),
    Step("get a --prefix --sort-by=VERSION --order=DESCEND", ""),
    Step("get a --prefix --sort-by=CREATE --order=ASCEND", ""),
    Step("get a --prefix --sort-by=CREATE --order=DESCEND", ""),
    Step("get a --prefix --sort-by=MODIFY --order=DESCEND", ""),
    Step("get a --prefix --sort-by=VALUE --order=ASCEND", ""),
    Step(
        "get a --prefix --sort-by=VALUE --order=DESCEND --limit=1",
        "",
    ),
    Step(
        "get a --prefix --sort-by=MODIFY --order=ASCEND --limit=2 -w json",
        "",
    ),
    Step("get a --rev=2", ""),
    Step("get a --rev=8 -w json", ""),
    Step("get a --prefix --rev=4 -w json", ""),
    Step("put a x --ignore-value", ""),
    Step("put a --ignore-value", ""),
    Step("put missing --ignore-value", ""),
    Step("put b 8 --ignore-lease", ""),
    Step("put missing 8 --ignore-lease", ""),
    Step("put -- -key-with-dash v", ""),
    Step("get \u{fc}ml\u{e4}ut -w json", ""),
    Step("put \u{fc}ml\u{e4}ut \u{2713}", ""),
    Step("get \u{fc}ml\u{e4}ut -w json", ""),
];

const DELETE: &[Step] = &[
    Step("del nothing", ""),
    Step("put a 1", ""),
    Step("put ab 2", ""),
    Step("put abc 3", ""),
    Step("put b 4", ""),
    Step("put c 5", ""),
    Step("put d 6", ""),
    Step("del a --prev-kv", ""),
    Step("del a", ""),
    Step("del a --prefix --prev-kv -w json", ""),
    Step("put a again", ""),
    Step("get a -w json", ""),
    Step("del b c", ""),
    Step("del c --from-key -w fields", ""),
    Step("get --prefix ~ -w json", ""),
];

const TXN: &[Step] = &[
    Step("put a 1", ""),
    Step("put b 2", ""),
    Step("txn", "value(\"a\") = \"1\"\n\nput a 2\nget b\n\nget a\n\n"),
    Step("txn", "value(\"a\") = \"1\"\n\nput a 3\n\nget a\nget b\n\n"),
    Step(
        "txn",
        "mod(\"a\") > \"1\"\nversion(\"a\") = \"2\"\ncreate(\"b\") < \"9\"\n\nput c 1\nput d 2\nget c\ndel b\n\n\n",
    ),
    Step(
        "txn -w json",
        "version(\"none\") = \"0\"\n\nput none here\nget none\n\n\n",
    ),
    Step(
        "txn -w fields",
        "version(\"none\") = \"0\"\n\n\nget none\n\n",
    ),
    Step(
        "txn",
        "value(\"a\") = \"2\"\n\ndel a --prev-kv\nget a --prefix\n\n\n",
    ),
    Step("txn", "\nput same 1\nput same 2\n\n\n"),
    Step("txn", "\nput same 1\ndel same\n\n\n"),
    Step("txn", "nonsense\n\n\n\n"),
    Step("txn", "mod(\"a\") > 1\n\n\n\n"),
    Step("get --prefix ~ -w json", ""),
];

const LEASE: &[Step] = &[
    Step("lease list", ""),
    Step("lease grant 600", ""),
    Step("lease grant 1000 -w json", ""),
    Step("lease grant 1", ""),
    Step("lease grant 9000000001", ""),
    Step("put a 1 --lease=$L1", ""),
    Step("put b 2 --lease=$L1", ""),
    Step("put c 3 --lease=$L2", ""),
    Step("get a -w json", ""),
    Step("get a -w fields", ""),
    Step("put a 4 --ignore-lease", ""),
    Step("get a -w fields", ""),
    Step("lease timetolive $L1", ""),
    Step("lease timetolive $L1 --keys", ""),
    Step("lease timetolive $L2 --keys -w json", ""),
    Step("lease timetolive $L2 --keys -w fields", ""),
    Step("lease keep-alive $L1 --once", ""),
    Step("put b 5", ""),
    Step("lease timetolive $L1 --keys", ""),
    Step("lease revoke $L1", ""),
    Step("lease revoke $L1", ""),
    Step("lease timetolive $L1", ""),
    Step("lease keep-alive $L1 --once", ""),
    Step("put a 6 --lease=$L1", ""),
    Step("get --prefix ~ -w json", ""),
    Step("lease revoke $L2 -w json", ""),
    Step("get --prefix ~", ""),
];

const COMPACTION: &[Step] = &[
    Step("put a 1", ""),
    Step("put a 2", ""),
    Step("put b 1", ""),
    Step("del a", ""),
    Step("put a 3", ""),
    Step("put a 4", ""),
    Step("get a --rev=3 -w json", ""),
    Step("get a --rev=5 -w json", ""),
    Step("endpoint hashkv -w fields", ""),
    Step("endpoint hashkv --rev=4 -w fields", ""),
    Step("compact 4", ""),
    Step("get a --rev=3", ""),
    Step("get a --rev=4 -w json", ""),
    Step("get a --rev=6 -w json", ""),
    Step("compact 4", ""),
    Step("compact 3", ""),
    Step("compact 100", ""),
    Step("get a --rev=100", ""),
    Step("compact 7 --physical", ""),
    Step("get a --rev=6", ""),
    Step("get --prefix ~ --rev=7 -w json", ""),
    Step("endpoint hashkv -w fields", ""),
    Step("endpoint hashkv --rev=6", ""),
    Step("defrag", ""),
    Step("get --prefix ~ -w json", ""),
    Step("endpoint hashkv -w fields", ""),
];

const ERRORS: &[Step] = &[
    Step("get", ""),
    Step("put a", ""),
    Step("put a b c d", ""),
    Step("get a --limit=-1", ""),
    Step("get a --rev=-5", ""),
    Step("get a --sort-by=nonsense", ""),
    Step("get a --order=nonsense", ""),
    Step("compact", ""),
    Step("compact abc", ""),
    Step("compact 0", ""),
    Step("compact -- -1", ""),
    Step("lease grant abc", ""),
    Step("lease grant -- -5", ""),
    Step("lease revoke zzz", ""),
    Step("lease revoke 1234", ""),
    Step("put a b --lease=1234", ""),
    Step("lease timetolive 1234", ""),
    Step("alarm nonsense", ""),
    Step("member remove 1234", ""),
    Step("no-such-command", ""),
];

const ENDPOINT: &[Step] = &[
    Step("put a 1", ""),
    Step("endpoint health", ""),
    Step("endpoint health -w json", ""),
    Step("endpoint status", ""),
    Step("endpoint status -w json", ""),
    Step("endpoint status -w fields", ""),
    Step("endpoint hashkv", ""),
    Step("endpoint hashkv -w json", ""),
    Step("endpoint hashkv -w fields", ""),
    Step("member list", ""),
    Step("member list -w json", ""),
    Step("member list -w fields", ""),
    Step("member list -w table", ""),
    Step("alarm list", ""),
    Step("alarm disarm", ""),
    Step("defrag", ""),
];

/// Users, roles and permissions, before, while and after authentication is enabled.
pub const AUTH: &[Step] = &[
    Step("user add root:secret", ""),
    Step("user add root:secret", ""),
    Step("user add ann:pa", ""),
    Step("user add bob --no-password", ""),
    Step("user add eve --interactive=false", "word\n"),
    Step("user add joe --new-user-password=pw", ""),
    Step("user add :x", ""),
    Step("user add", ""),
    Step("user delete joe", ""),
    Step("user delete joe", ""),
    Step("user delete", ""),
    Step("user list", ""),
    Step("user list -w json", ""),
    Step("user list x", ""),
    Step("user get ann", ""),
    Step("user get none", ""),
    Step("role add reader", ""),
    Step("role add reader", ""),
    Step("role add ~", ""),
    Step("role add other", ""),
    Step("role grant-permission reader read a", ""),
    Step("role grant-permission reader readwrite b/ --prefix", ""),
    Step("role grant-permission reader write c d", ""),
    Step("role grant-permission reader read d c", ""),
    Step("role grant-permission reader read d d", ""),
    Step("role grant-permission reader nonsense a", ""),
    Step("role grant-permission reader read", ""),
    Step("role grant-permission none read a", ""),
    Step("role grant-permission reader read x --from-key", ""),
    Step("role grant-permission reader read x y --prefix", ""),
    Step("role grant-permission other read ~ --prefix", ""),
    Step("role get reader", ""),
    Step("role get reader -w json", ""),
    Step("role get reader -w fields", ""),
    Step("role get other", ""),
    Step("role get none", ""),
    Step("role list", ""),
    Step("role list -w json", ""),
    Step("role list -w fields", ""),
    Step("role revoke-permission reader x", ""),
    Step("role revoke-permission reader x --from-key", ""),
    Step("role revoke-permission reader", ""),
    Step("user grant-role ann reader", ""),
    Step("user grant-role ann reader", ""),
    Step("user grant-role ann none", ""),
    Step("user grant-role none reader", ""),
    Step("user grant-role ann", ""),
    Step("user get ann", ""),
    Step("user get ann --detail", ""),
    Step("user get ann -w json", ""),
    Step("user revoke-role ann other", ""),
    Step("put a 1", ""),
    Step("put b/1 2", ""),
    Step("put secret 3", ""),
    Step("get a --user=ann:pa", ""),
    Step("auth status x", ""),
    Step("auth enable x", ""),
    Step("auth enable", ""),
    Step("auth enable", ""),
    Step("auth enable --user=root:secret", ""),
    Step("get a", ""),
    Step("put a 1", ""),
    Step("del a", ""),
    Step("txn", "\nget a\n\n\n"),
    Step("lease grant 600", ""),
    Step("lease list", ""),
    Step("member list", ""),
    Step("user list", ""),
    Step("get a --user=ann:wrong", ""),
    Step("get a --user=none:pa", ""),
    Step("get a --user=bob:pa", ""),
    Step("get a --user=eve:word", ""),
    Step("get a --user=ann:pa", ""),
    Step("get a --user=ann --password=pa", ""),
    Step("get a --consistency=s --user=ann:pa", ""),
    Step("get secret --user=ann:pa", ""),
    Step("get a b --user=ann:pa", ""),
    Step("get b/ --prefix --user=ann:pa", ""),
    Step("get b/ c --user=ann:pa", ""),
    Step("get ~ --from-key --user=ann:pa", ""),
    Step("put a 2 --user=ann:pa", ""),
    Step("put b/2 2 --prev-kv --user=ann:pa", ""),
    Step("put c 3 --user=ann:pa", ""),
    Step("put c 3 --prev-kv --user=ann:pa", ""),
    Step("del a --user=ann:pa", ""),
    Step("del b/2 --prev-kv --user=ann:pa", ""),
    Step("del c --prev-kv --user=ann:pa", ""),
    Step("del c d --user=ann:pa", ""),
    Step(
        "txn --user=ann:pa",
        "value(\"secret\") = \"3\"\n\nget a\n\n\n",
    ),
    Step("txn --user=ann:pa", "\nget a\n\nget secret\n\n"),
    Step("txn --user=ann:pa", "\nput a 1\n\n\n"),
    Step("txn --user=ann:pa", "\nget a\nput b/3 3\n\n\n"),
    Step("lease grant 600 --user=root:secret", ""),
    Step("put secret 4 --lease=$L1 --user=root:secret", ""),
    Step("lease timetolive $L1 --user=ann:pa", ""),
    Step("lease timetolive $L1 --keys --user=ann:pa", ""),
    Step("lease timetolive $L1 --keys --user=root:secret", ""),
    Step("put b/3 5 --lease=$L1 --user=ann:pa", ""),
    Step("lease revoke $L1 --user=ann:pa", ""),
    Step("lease revoke $L1 --user=root:secret", ""),
    Step("get secret --user=root:secret", ""),
    Step("member list --user=bob:pa", ""),
    Step("alarm list --user=ann:pa", ""),
    Step("alarm disarm --user=ann:pa", ""),
    Step("compact 3 --user=ann:pa", ""),
    Step("compact 3 --user=root:secret", ""),
    Step("member remove 1234 --user=ann:pa", ""),
    Step("user get ann --user=ann:pa", ""),
    Step("user get root --user=ann:pa", ""),
    Step("user list --user=ann:pa", ""),
    Step("user add x:y --user=ann:pa", ""),
    Step("role get reader --user=ann:pa", ""),
    Step("role get other --user=ann:pa", ""),
    Step("role get root --user=root:secret", ""),
    Step("role list --user=ann:pa", ""),
    Step("user passwd ann --interactive=false --user=ann:pa", "new\n"),
    Step(
        "user passwd ann --interactive=false --user=root:secret",
        "new\n",
    ),
    Step("get a --user=ann:pa", ""),
    Step("get a --user=ann:new", ""),
    Step("user revoke-role ann reader --user=root:secret", ""),
    Step("get a --user=ann:new", ""),
    Step("user grant-role ann root --user=root:secret", ""),
    Step("get secret --user=ann:new", ""),
    Step("role delete reader --user=ann:new", ""),
    Step("role delete root --user=root:secret", ""),
    Step("user delete root --user=root:secret", ""),
    Step("user revoke-role root root --user=root:secret", ""),
    Step("user delete ann --user=root:secret", ""),
    Step("get a --user=ann:new", ""),
    Step("auth disable", ""),
    Step("auth disable --user=root:secret", ""),
    Step("auth disable", ""),
    Step("get a", ""),
    Step("user list", ""),
];

/// Runs the steps in order, and returns their normalized output.
pub fn play(ctl: &Ctl, server: &Server, steps: &[Step]) -> Vec<CommandOutput> {
    let mut leases: Vec<String> = Vec::new();
    let mut answers = Vec::new();
    for Step(line, input) in steps {
        let mut line = line.to_string();
        for (index, lease) in leases.iter().enumerate() {
            line = line.replace(&format!("$L{}", index + 1), lease);
        }
        let args: Vec<String> = line
            .split(' ')
            .map(|arg| {
                if arg == "~" {
                    String::new()
                } else {
                    arg.replace('~', " ")
                }
            })
            .collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let answer = ctl.run_with(&args, input);
        if line.starts_with("lease grant") && answer.code == 0 {
            leases.push(lease_of(&answer.out));
        }
        let own = [&*server.address(), &*server.peer_address()];
        answers.push(CommandOutput {
            code: answer.code,
            out: normalised(&answer.out, &own),
            err: normalised(&answer.err, &own),
        });
    }
    answers
}

/// Extracts the hexadecimal lease ID from `lease <id> granted with …` or from JSON.
fn lease_of(out: &str) -> String {
    match serde_json::from_str::<serde_json::Value>(out) {
        Ok(json) => format!("{:016x}", json["ID"].as_i64().expect("an ID")),
        Err(_) => out
            .split_whitespace()
            .nth(1)
            .expect("lease <id> granted")
            .to_string(),
    }
}

/// Removes the lines that are allowed to differ.
pub fn without(differences: &[Difference], command: &str, answer: &CommandOutput) -> CommandOutput {
    let allowed = |line: &&str| {
        !differences
            .iter()
            .any(|(start, part, _)| command.starts_with(start) && line.contains(part))
    };
    let filtered = |text: &str| {
        text.lines()
            .filter(allowed)
            .map(|line| format!("{line}\n"))
            .collect::<String>()
    };
    CommandOutput {
        code: answer.code,
        out: filtered(&answer.out),
        err: filtered(&answer.err),
    }
}

/// Replaces the one message that Quorate changes on purpose: etcd's reveals that a user exists.
pub fn in_our_words(output: &str) -> String {
    output.replace(
        "rpc error: code = Unknown desc = auth: authentication failed, password was given for no password user",
        "etcdserver: authentication failed, invalid user ID or password",
    )
}

/// Formats a command's output on one line.
pub fn show(answer: &CommandOutput) -> String {
    format!(
        "exit {}, out {:?}, err {:?}",
        answer.code, answer.out, answer.err
    )
}
