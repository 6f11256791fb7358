//! `quorate join` with an agents' token: enrolls this host, and starts its agent.
//!
//! ```text
//!   check --> enroll --> certificate and endpoints --> agent.conf --> agent.json --> start
//! ```
//!
//! `agent.json` is the commit point. After it, the same token only starts the agent, so that a
//! configuration tool can repeat the command. Another token enrolls the host again.

mod conf;
mod resolved;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use backoff::Backoff;
use ca::protocol::{AgentRequest, AgentResponse, check_name};
use ca::{Key, Token, fingerprint};
use clap::ArgMatches;
use clap::parser::ValueSource;
use cli::flags::Given as _;
use cli::{Progress, harmless, say};
use ctl::agent_conf::{self, AgentConf};
use health::shell_quote;
use machine::executable::Executable;
use machine::user::User;

use crate::local::agent::enrollment::{Enrollment, SERVICE_DIR};
use crate::local::agent::{DNS, UNIT, report};
use crate::local::contact::{Contact, Failure};
use crate::local::installation::has_begun;
use crate::local::unit::{self, Unit};
use crate::local::user::{as_user, make_directories};
use crate::runtime::block_on;

const MEMBER_FLAGS: [&str; 8] = [
    "read-replica",
    "replace",
    "move",
    "set-aside",
    "discard-writes",
    "client-port",
    "peer-port",
    "dns",
];
/// Longest wait for a quorum, or for the turn among many hosts.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(5));
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// The place of an agent's files: the service's, or the directory given by `--dir`.
struct Place {
    dir: PathBuf,
    conf: PathBuf,
    unit: Option<Unit>,
    /// `None`: the user of this process.
    user: Option<User>,
}

/// With `--dir`, it returns only on an error.
pub(super) fn run(given: &ArgMatches, token: Option<&Token>) -> Result<(), String> {
    let is_typed = |flag: &&str| given.value_source(flag) == Some(ValueSource::CommandLine);
    if let Some(flag) = MEMBER_FLAGS.into_iter().find(is_typed) {
        return Err(format!(
            "--{flag} is for members, but this is the token or the host of an agent. `quorate token \
             create` without --agent prints a member's token"
        ));
    }

    if given.is_on("resolved") {
        if given.get_one::<String>("dir").is_some() {
            return Err("--resolved needs the agent's service; omit --dir".to_owned());
        }
        resolved::check()?;
    }
    let place = Place::open(given.get_one("dir"))?;
    let existing = match place.as_user(|| Enrollment::load(&place.dir)) {
        Err(_) if token.is_some() => None,
        loaded => loaded?.filter(|_| place.conf.exists()),
    };
    let is_current = |own: &Enrollment, token: &Token| {
        let certificate = place.as_user(|| Ok(own.certificate())).ok().flatten();
        own.token == fingerprint(&token.secret)
            && !own.is_copy()
            && chosen_name(given).is_none_or(|name| name == own.name)
            && certificate.is_some_and(|issued| issued.not_after > ca::now())
    };
    let enrollment = match (existing, token) {
        (Some(mut own), None) if own.is_copy() && chosen_name(given) == Some(own.name.clone()) => {
            place.as_user(|| own.claim())?;
            if place.unit.as_ref().is_some_and(Unit::is_active) {
                unit::systemctl_of(UNIT, &["stop"])?;
            }
            own
        }
        (Some(own), None) if chosen_name(given).is_some_and(|name| name != own.name) => {
            return Err(format!(
                "this host is enrolled as {}; another name needs a token",
                own.name
            ));
        }
        (Some(own), None) if own.is_copy() && place.unit.is_some() => {
            let (name, remedy) = (&own.name, own.remedy_for_copy());
            return Err(format!(
                "this machine is a copy of the host {name}; {remedy}"
            ));
        }
        (Some(own), token) if token.is_none_or(|token| is_current(&own, token)) => {
            if ["address", "set"].iter().any(is_typed) {
                let conf = place.conf.display();
                eprintln!("This host is enrolled already, and keeps the options in {conf}.");
            }
            own
        }
        (former, Some(token)) => enroll(given, &place, token, former)?,
        (_, None) => {
            return Err(
                "no agent is enrolled here; pass a token from `quorate token create \
                        --agent GROUP`"
                    .to_owned(),
            );
        }
    };

    let conf = AgentConf::read(&place.conf)?;
    if place.unit.is_none() {
        say!("{}", summary(&place, &conf, &enrollment, "starts")?);
        return Err(execute(&place, &conf));
    }
    if AgentConf::locate().is_some() && Path::new(agent_conf::DEFAULTS).exists() {
        eprintln!(
            "warning: commands on this host use {} instead of the agent's connection. If it is \
             left from a former member, delete it",
            agent_conf::DEFAULTS
        );
    }
    unit::systemctl_of(UNIT, &["enable", "--quiet"])?;
    unit::systemctl_of(UNIT, &["start"])?;
    let ready = block_on(async { Ok(until_ready(&conf, &enrollment).await?) });
    ready.map_err(|why| why.text)?;
    if given.is_on("resolved") {
        resolved::enable(&conf)?;
    }
    say!("{}", summary(&place, &conf, &enrollment, "is ready")?);
    Ok(())
}

impl Place {
    fn open(dir: Option<&String>) -> Result<Place, String> {
        let unit = dir.is_none().then(service).transpose()?;
        let user = unit.as_ref().and_then(Unit::user);
        if let Some(unit) = &unit {
            make_directories(unit, user.as_ref())?;
        }
        let named = dir.map_or(SERVICE_DIR, String::as_str);
        let failed = |why| format!("cannot use the directory {named:?}: {why}");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(named);
        created.map_err(failed)?;
        let path = fs::canonicalize(named).map_err(failed)?;
        let is_unusable = |c: char| c.is_control() || c == ',' || c == '"';
        if path.to_str().is_none_or(|text| text.contains(is_unusable)) {
            return Err(format!(
                "the path {path:?} cannot be written to agent.conf; choose another"
            ));
        }
        if dir.is_some() && has_begun(Some(&path)) {
            return Err(format!("{named} belongs to a member; choose another --dir"));
        }
        Ok(Place {
            conf: dir.map_or(agent_conf::OF_SERVICE.into(), |_| {
                path.join(agent_conf::NAME)
            }),
            dir: path,
            unit,
            user,
        })
    }

    /// Root follows no link that the service's user could have placed.
    fn as_user<T: Send>(
        &self,
        step: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        as_user(self.user.as_ref(), step)
    }

    fn services_dir(&self) -> PathBuf {
        self.conf.with_file_name("services.d")
    }
}

fn service() -> Result<Unit, String> {
    let use_dir = "pass --dir DIR to run the agent in the foreground";
    let unit = Unit::named(UNIT).ok_or(format!("systemd is not running; {use_dir}"))?;
    if !rustix::process::geteuid().is_root() {
        return Err(format!(
            "setting up {UNIT} requires root; use sudo, or {use_dir}"
        ));
    }
    if !unit.reads(agent_conf::OF_SERVICE) {
        return Err(format!(
            "{UNIT} is missing or does not read {}. Run `quorate install`, or {use_dir}",
            agent_conf::OF_SERVICE
        ));
    }
    Ok(unit)
}

fn chosen_name(given: &ArgMatches) -> Option<String> {
    Some(given.text("name").trim().to_lowercase()).filter(|name| !name.is_empty())
}

fn enroll(
    given: &ArgMatches,
    place: &Place,
    token: &Token,
    mut former: Option<Enrollment>,
) -> Result<Enrollment, String> {
    let is_running = place.unit.as_ref().is_some_and(Unit::is_active);
    let mut draft = conf::Draft::new(given, &place.conf, &place.dir)?;
    if !is_running {
        draft.check_ports()?;
    }
    let copied = former.take_if(|former| former.is_copy());
    let name = chosen_name(given).or(former.map(|former| former.name));
    if let Some(original) = copied {
        eprintln!(
            "This machine is a copy of {}, and gets an identity of its own.",
            original.name
        );
    }
    if let Some(name) = &name {
        check_name(name).map_err(|why| format!("--name: {why}"))?;
    }

    let key = Key::generate()?;
    let asked = block_on(async { Ok(ask(token, name, &key).await?) });
    let (name, response) = asked.map_err(|why| why.text)?;
    draft.inherit(&response.options);

    // The former agent would renew its own certificate over the new one.
    if is_running {
        unit::systemctl_of(UNIT, &["stop"])?;
    }
    let enrollment = Enrollment::new(&place.dir, name, fingerprint(&token.secret));
    place.as_user(|| enrollment.store(&response, &key))?;
    place.as_user(|| enrollment.settle_candidate(true))?;
    let services = place.services_dir();
    fs::create_dir_all(&services).map_err(|why| cli::path_error("create", &services, &why))?;
    draft.write()?;
    place.as_user(|| enrollment.commit())?;
    eprintln!(
        "Wrote {}, and the certificate in {}.",
        place.conf.display(),
        place.dir.display()
    );
    Ok(enrollment)
}

/// Returns the host's name and its certificate.
async fn ask(
    token: &Token,
    name: Option<String>,
    key: &Key,
) -> Result<(String, AgentResponse), String> {
    let attempt = async || {
        let contact = Contact::find(token).await?;
        let name = match (name.clone(), machine::host::name().to_lowercase()) {
            (Some(name), _) => name,
            (None, own) if check_name(&own).is_ok() && !own.starts_with("localhost") => own,
            (None, _) => {
                let address = contact.local_address().await;
                let why = || Failure::Refused("this host has no name; pass --name".to_owned());
                address.ok_or_else(why)?.to_string()
            }
        };
        let request = AgentRequest {
            name: name.clone(),
            secret: Some(token.secret.clone()),
            public_key: Some(key.public()),
        };
        match contact.send(&contact.url, &request).await {
            Ok(response) => Ok((name, response)),
            Err(Failure::Refused(why) | Failure::Ended(why)) => Err(Failure::Refused(format!(
                "the member at {} refused: {}",
                contact.url,
                harmless(&why)
            ))),
            // The request is safe to repeat.
            Err(why) => Err(Failure::Busy(harmless(&why.to_string()))),
        }
    };

    let deadline = Instant::now() + BUSY_TIMEOUT;
    let (mut progress, mut backoff) = (Progress::new(), BUSY_BACKOFF);
    loop {
        match attempt().await {
            Err(Failure::Busy(why)) if Instant::now() < deadline => {
                progress.show(|| format!("waiting: {why}"));
                tokio::time::sleep(backoff.pause()).await;
            }
            outcome => return outcome.map_err(|why| why.to_string()),
        }
    }
}

/// Waits until the service has the current instances.
async fn until_ready(conf: &AgentConf, enrollment: &Enrollment) -> Result<(), String> {
    for url in enrollment.endpoints()? {
        match enrollment.poll(&url, None).await {
            Ok(_) => break,
            Err(Failure::Refused(why) | Failure::Ended(why)) => return Err(harmless(&why)),
            Err(_) => {}
        }
    }

    let Some(address) = report::catalog(conf) else {
        return Ok(());
    };
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut progress = Progress::new();
    loop {
        let why = match report::served(&address, Duration::from_secs(2)).await {
            Ok(served) if served.problem.is_none() => {
                for problem in served.describe("`journalctl -u quorate-agent`") {
                    eprintln!("warning: {problem}");
                }
                None
            }
            Ok(served) => served.problem,
            Err(why) => Some(why),
        };
        match why {
            None => return Ok(()),
            Some(why) if Instant::now() > deadline => {
                return Err(format!(
                    "the agent is not ready: {why}. See `quorate status` and `journalctl -u \
                     quorate-agent`"
                ));
            }
            Some(why) => progress.show(|| format!("waiting for the agent: {why}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Becomes the agent, with the command line and the variables that the unit would give it.
fn execute(place: &Place, conf: &AgentConf) -> String {
    let mut command = match Executable::find() {
        Ok(program) => program.command(),
        Err(_) => std::process::Command::new("quorate"),
    };
    command.arg0("quorate").arg("agent");
    command.arg("--data-dir").arg(&place.dir);
    command.arg("--services-dir").arg(place.services_dir());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCDCTL_") {
            command.env_remove(name);
        }
    }
    command.args(conf.options()).envs(conf.variables.clone());
    format!("cannot start the agent: {}", command.exec())
}

fn summary(
    place: &Place,
    conf: &AgentConf,
    enrollment: &Enrollment,
    state: &str,
) -> Result<String, String> {
    let certificate = place.as_user(|| Ok(enrollment.certificate()))?;
    let user = certificate.map(|own| own.common_name).unwrap_or_default();
    let group = user.trim_start_matches(ca::agent::USER_PREFIX);
    let name = &enrollment.name;
    let mut text = harmless(&format!(
        "The agent of {name} {state}, in the group {group}."
    ));
    text += &format!(
        "\n\nDescribe this host's services in {}. To use the agent:\n",
        place.services_dir().display()
    );
    if place.unit.is_none() {
        let path = shell_quote(&place.conf.to_string_lossy());
        text += &format!("  export QUORATE_ETCDCTL_CONF={path}\n");
    }
    let dns = conf.flag("listen-dns").unwrap_or(DNS);
    if let Some((host, port)) = dns.split(',').next().and_then(|one| one.rsplit_once(':')) {
        let domain = conf.flag("dns-domain").unwrap_or("quorate");
        let host = host.trim_matches(['[', ']']);
        text += &format!("  dig @{host} -p {port} NAME.service.{domain}\n");
    }
    Ok(text + "  quorate service list\n  quorate status")
}
