//! Completes the probes from this machine's files, if its own member does not serve.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use client::{Endpoint, Url, Vantage, dialable};
use cluster::identity::{Ancestry, Process, relate};
use cluster::state::{Cause, Reason};
use config::{Config, Env};
use ctl::session::Session;
use health::{ConnectionError, Failure, Id, Member, Probe, Setup, shell_quote};
use lifecycle::data_dir;
use lifecycle::registration::known_urls;
use machine::user::User;
use member::peer::client::survey::{Query, urls_of};
use storage::disk::OsDisk;

use super::probe::Prober;
use crate::local::address::local_url;
use crate::local::connection::own_tls;
use crate::local::installation::read_config;
use crate::local::peers::Peers;
use crate::local::surroundings::Surroundings;
use crate::local::unit::Unit;
use crate::local::user::as_user;

/// With less time left, healthy peers would be reported as unreachable.
const TIME_MIN: Duration = Duration::from_secs(1);
/// Time limit for a connection to this host.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(100);

/// Directs `session` to the member whose options are in `file`. Its certificates supply those that
/// the user has not named. Returns the flags with which other commands connect the same way.
pub(super) fn connect(session: &mut Session, file: &Path) -> Result<String, String> {
    let config = read_config(file, &Env::without_variables())?;
    Ok(connect_to(session, &config))
}

/// Like [`connect`] with the member of `etcd.service`, if that does not listen at the default
/// endpoint, and nothing else does either.
pub(super) fn leave_default_endpoint(session: &mut Session) -> String {
    let Some(default) = session.endpoints().first().map(ToString::to_string) else {
        return String::new();
    };
    let is_refused = default.parse().is_ok_and(|address| {
        let connected = TcpStream::connect_timeout(&address, LOCAL_TIMEOUT);
        connected.is_err_and(|why| why.kind() == ErrorKind::ConnectionRefused)
    });
    let config = is_refused.then(default_config).flatten();
    let Some(config) = config.filter(|config| !covers(&config.urls.listen_client, &default)) else {
        return String::new();
    };

    let flags = connect_to(session, &config);
    eprintln!(
        "This host's member does not listen on {default}. Using{flags}, which etcdctl needs too."
    );
    flags
}

fn connect_to(session: &mut Session, config: &Config) -> String {
    let url = local_url(config);
    let mut flags = format!(" --endpoints={}", shell_quote(&url));
    session.options = session
        .options
        .with_endpoints(vec![Endpoint::in_list(&url)]);
    if !config.urls.listen_client.iter().any(|url| url.is_tls()) {
        return flags;
    }

    let mut add_flag = |name: &str, path: &Path| {
        flags += &format!(" --{name}={}", shell_quote(&path.to_string_lossy()));
    };
    let own = own_tls(config);
    let tls = session.options.tls.get_or_insert_default();
    if let (None, Some(ca)) = (&tls.authorities, own.authorities) {
        add_flag("cacert", &ca);
        tls.authorities = Some(ca);
    }
    if let (None, Some((cert, key))) = (&tls.certificate, own.certificate) {
        add_flag("cert", &cert);
        add_flag("key", &key);
        tls.certificate = Some((cert, key));
    }
    flags
}

/// Probes the endpoints and, if that finds no cluster, the peers of this machine's member. Its
/// options are in `conf`, or else where `quorate rejoin` would find them.
pub(super) fn probe(
    prober: &Prober,
    conf: Option<&Path>,
    timeout: Duration,
) -> Result<Vec<Probe>, String> {
    let begun = Instant::now();
    let left = || timeout.saturating_sub(begun.elapsed());
    let mut probes = prober.probe_all(timeout, &[])?;

    let config = match conf {
        Some(conf) => read_config(conf, &Env::without_variables()).ok(),
        None if probes.iter().any(is_down) => default_config(),
        None => None,
    };
    let Some(config) = config else {
        return Ok(probes);
    };
    let is_local = |probe: &Probe| match conf {
        Some(_) => is_down(probe) || probe.advertiser.is_none() && !probe.members.is_empty(),
        None => is_down(probe) && is_endpoint_of(&config, &probe.endpoint),
    };
    if !probes.iter().any(is_local) {
        return Ok(probes);
    }

    // Act as the owner, because root must not leave files of its own in the member's directory.
    let owner = User::owner_of(config.managed_dir.as_ref().unwrap_or(&config.data_dir));
    let owner = owner.filter(|user| rustix::process::geteuid().is_root() && !user.uid.is_root());
    let mut local = as_user(owner.as_ref(), || Ok(lifecycle::local_member(&config)))?;
    if let Some(conf) = conf.filter(|_| config.managed_dir.is_none()) {
        let file = std::path::absolute(conf).map_err(|why| why.to_string())?;
        let file = file.display().to_string();
        local.installation.lacks_unit = !Unit::find().is_some_and(|unit| unit.reads(&file));
        local.installation.file = Some(file);
    }
    if config.static_pod.is_some() {
        local.installation.setup = Setup::StaticPod;
    }

    let is_stopped = |probe: &Probe| is_local(probe) && probe.failure.is(ConnectionError::Refused);
    let found = as_user(owner.as_ref(), || {
        let context = match &local.cause {
            Some(cause) if matches!(cause.reason, Reason::Removed | Reason::Replaced) => {
                cause.to_string()
            }
            None if probes.iter().any(is_stopped) && is_recovered(&config) => {
                "its data comes from a recovery, so starting it would stop any cluster that the \
                 recovery has replaced. Another cluster is running"
                    .to_owned()
            }
            _ => return Ok(None),
        };
        conflict(&config, &context, &local.peer_urls, left() / 4)
    });
    if let Ok(Some(conflict)) = found {
        local.cause = Some(conflict);
    }

    if probes.iter().all(|probe| probe.members.is_empty()) && left() >= TIME_MIN {
        let mut found = as_user(owner.as_ref(), || {
            peers(&config, &local.peer_urls, left() / 4)
        })
        .unwrap_or_default();
        if found.is_empty() {
            // The cluster that has stopped this member may not list it.
            let cause = local.cause.iter().filter(|it| !it.endpoints.is_empty());
            found.extend(cause.map(|cause| Member {
                dial_urls: cause.endpoints.clone(),
                ..Member::default()
            }));
        }
        if !found.is_empty() {
            probes = prober.probe_all(left(), &found)?;
        }
    }
    if let Some(probe) = probes.iter_mut().find(|probe| is_local(probe)) {
        probe.local = Some(local);
    }
    Ok(probes)
}

/// The options in `ETCD_*` variables, or else those of `etcd.service`.
fn default_config() -> Option<Config> {
    let service = Unit::find().as_ref().map(Unit::options).unwrap_or_default();
    let (config, _) = crate::settings::of_member(&[], &Env::of_this_process(), &service).ok()?;
    Some(config)
}

/// Whether a given endpoint has no process, one without data, or a learner that has rejected the
/// login. Other errors do not count, because the client may be their cause.
fn is_down(probe: &Probe) -> bool {
    let has_error = matches!(probe.failure, Failure::Connection(..) | Failure::Other(_));
    let is_refused =
        probe.failure.is(ConnectionError::Refused) || has_error && probe.metrics.is_learner();
    probe.advertiser.is_none()
        && probe.member().is_none()
        && (is_refused || probe.waiting.is_some())
}

fn is_endpoint_of(config: &Config, endpoint: &str) -> bool {
    covers(&config.urls.listen_client, endpoint) || covers(&config.urls.advertise_client, endpoint)
}

fn covers(urls: &[Url], endpoint: &str) -> bool {
    let endpoint = Endpoint::in_list(endpoint);
    let address = endpoint.host_port().unwrap_or_default();
    urls.iter().any(|url| {
        let covers_loopback = ["0.0.0.0", "::", "localhost"].contains(&url.hostname());
        address == url.host_port()
            || covers_loopback
                && ["127.0.0.1:", "[::1]:"]
                    .iter()
                    .any(|host| address.strip_prefix(host) == Some(url.port_text()))
    })
}

fn is_recovered(config: &Config) -> bool {
    let ancestry = Ancestry::read(&OsDisk, &lifecycle::member_dir(config));
    !ancestry.replaced.is_empty()
}

/// Reports a conflict of two lineages, if a rejoin would need `--discard-writes`. The member may
/// not know of it: `--force-new-cluster` on a stale peer looks like an ordinary removal, and the
/// old cluster can resume while a recovered member is stopped.
fn conflict(
    config: &Config,
    context: &str,
    own_urls: &[String],
    timeout: Duration,
) -> Result<Option<Cause>, String> {
    let peers = Peers::new(config)?;
    let surroundings = Surroundings::with(config, &data_dir::inspect(config)?, |members| {
        let urls = [known_urls(config), urls_of(members)].concat();
        peers.survey(urls, Query::within(timeout))
    })?;

    // Members that a recovery has left without a quorum are no alternative to it.
    let mut targets = surroundings.targets(own_urls);
    targets.retain(|target| {
        let is_older = |own: &Process| relate(own, &target.process()).is_older();
        target.may_have_leader() || !surroundings.own.as_ref().is_some_and(is_older)
    });

    Ok(targets.into_iter().find_map(|target| {
        let loss = surroundings
            .loss(&target.process())
            .filter(|loss| loss.needs_consent)?;
        let members = target.members.iter();
        let urls = members.flat_map(|it| dialable(&it.client_urls, it.peer_urls(), Vantage::Peer));
        let cause = Cause::new(Reason::OtherLineage, format!("{context}, and {loss}"));
        Some(cause.with_endpoints(urls.collect()))
    }))
}

/// The members that the known peers list.
fn peers(config: &Config, own_urls: &[String], timeout: Duration) -> Result<Vec<Member>, String> {
    let survey = Peers::new(config)?.survey(known_urls(config), Query::within(timeout))?;
    // Without the cluster's own CA, an unrelated cluster may respond at an old address.
    let own = survey.clusters().filter(|(_, cluster)| {
        config.managed_dir.is_some() || cluster.member_at(own_urls).is_some()
    });
    let members = own
        .flat_map(|(_, cluster)| &cluster.members)
        // A learner accepts only a token, which it gets when a voter's member list leads to it.
        .filter(|member| !(member.is_learner && member.peer_urls() == own_urls))
        .map(|member| Member {
            id: Id(member.id),
            dial_urls: dialable(&member.client_urls, member.peer_urls(), Vantage::Peer),
            ..Member::default()
        });
    Ok(members.collect())
}
