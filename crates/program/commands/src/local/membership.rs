//! The client's side of `quorate rejoin` and `leave`: their arguments, and their calls to the cluster.
//!
//! Each call blocks, and may be repeated after an interruption.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::command_line::{CommandLine, Syntax};
use cli::flags::{self, Given as _};
use client::{Endpoint, TlsOptions, Url};
use config::Config;
use ctl::promotion::{Probe, Promotion};
use ctl::quorum::Listing;
use ctl::quorum::{Quorum, cause, may_pass, unreachable};
use ctl::session::{self, Session};
use proto::error;
use proto::etcdserverpb as pb;
use state::membership::Member;
use tokio::runtime::Runtime;

use super::address::local_url;
use super::connection::own_tls;
use super::error::Error;

/// The flags of `etcdctl` that the command takes. None of them is an option of a member.
const OF_ETCDCTL: [&str; 8] = [
    "cacert",
    "cert",
    "command-timeout",
    "dial-timeout",
    "insecure-skip-tls-verify",
    "key",
    "password",
    "user",
];
/// Time limit for a membership change. A cluster refuses one until its members have been connected
/// for five seconds.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn flags() -> Vec<Arg> {
    let mut flags = vec![
        super::member::dir_flag(),
        flags::list(
            "cluster-endpoints",
            "client URLs of other members (default: ask the known peers)",
        )
        .long("endpoints"),
        flags::switch(
            "set-aside",
            "move existing data to aside.N in the data directory, instead of refusing to run",
        ),
        super::surroundings::discard_flag(),
    ];
    let shared = session::flags().into_iter().map(|flag| flag.global(false));
    flags.extend(shared.filter(|flag| OF_ETCDCTL.contains(&flag.get_id().as_str())));
    flags
}

/// The values of [`flags()`].
pub(crate) struct Arguments {
    pub(crate) endpoints: Vec<String>,
    pub(crate) sets_aside: bool,
    pub(crate) discards_writes: bool,
    session: Session,
}

impl Arguments {
    /// Certificates and the user also come from the variables and defaults of `etcdctl`. The
    /// endpoints never do: they may name another cluster.
    pub(crate) fn new(given: &ArgMatches) -> Result<Arguments, CommandError> {
        let endpoints = given.list("cluster-endpoints").into_iter();
        Ok(Arguments {
            endpoints: endpoints.map(str::to_owned).collect(),
            sets_aside: given.ids().any(|id| id == "set-aside") && given.is_on("set-aside"),
            discards_writes: given.ids().any(|id| id == "discard-writes")
                && given.is_on("discard-writes"),
            session: session_of(given)?,
        })
    }
}

/// The session that `etcdctl` would have with the flags of [`OF_ETCDCTL`].
fn session_of(given: &ArgMatches) -> Result<Session, CommandError> {
    let mut line = CommandLine::read(ctl::etcdctl::table(), Syntax::Cobra, &["version".into()]);
    for name in OF_ETCDCTL {
        if given.value_source(name) == Some(clap::parser::ValueSource::CommandLine) {
            let value = given.get_raw(name).and_then(Iterator::last);
            line.set(name.to_owned(), value.unwrap_or_default().to_owned());
        }
    }

    let names = OF_ETCDCTL.map(ctl::variable_name);
    let known = std::env::vars_os().filter(|(name, _)| names.iter().any(|own| name == &**own));
    session::apply_environment(&mut line, known)?;
    // Override any default, which might discover another cluster. The last value wins.
    line.set("discovery-srv".to_owned(), OsString::new());
    let mut session = Session::new(&line.matches()?)?;

    // Make the paths absolute, because the process changes to the service's working directory.
    if let Some(tls) = &mut session.options.tls {
        let pair = tls.certificate.iter_mut().flat_map(|(a, b)| [a, b]);
        for path in pair.chain(&mut tls.authorities) {
            *path = std::path::absolute(&path).map_err(|why| why.to_string())?;
        }
    }
    Ok(session)
}

/// The other members, as a client sees them.
pub(crate) struct Cluster {
    pub(crate) quorum: Quorum,
    runtime: Runtime,
}

impl Cluster {
    /// Connects at the first call. `tls` supplies the files that `arguments` do not name.
    ///
    /// # Errors
    /// There is no endpoint, an endpoint is invalid, or a file can't be read.
    pub(crate) fn new(
        arguments: &Arguments,
        endpoints: &[String],
        tls: Option<TlsOptions>,
    ) -> Result<Cluster, String> {
        let mut session = arguments.session.clone();
        let options = &mut session.options;
        let endpoints = endpoints.iter().map(|text| Endpoint::parse(text));
        *options = options.with_endpoints(endpoints.collect::<Result<_, _>>()?);
        options.tls = match (options.tls.take(), tls) {
            (Some(given), Some(own)) => Some(TlsOptions {
                certificate: given.certificate.or(own.certificate),
                authorities: given.authorities.or(own.authorities),
                ..given
            }),
            (given, own) => given.or(own),
        };

        let first = session.endpoints().first();
        let first =
            first.ok_or("no other member has client URLs; specify them with --endpoints")?;
        session.channel_of(first).map_err(|why| why.to_string())?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        Ok(Cluster {
            quorum: Quorum::new(session),
            runtime: runtime.map_err(|why| why.to_string())?,
        })
    }

    /// Lists the members. This succeeds only if the cluster has a quorum.
    ///
    /// # Errors
    /// No member is reachable, has a quorum, or accepts the user.
    pub(crate) fn list(&mut self) -> Result<Listing, Error> {
        let mut listed = self.runtime.block_on(self.quorum.list());
        // If the lost member was the leader, the election can make the first read fail.
        if (listed.as_ref()).is_err_and(|why| may_pass(why) && unreachable(why).is_none()) {
            std::thread::sleep(PAUSE);
            listed = self.runtime.block_on(self.quorum.list());
        }
        listed.map_err(|why| match unreachable(&why) {
            Some(why) => Error::Unreachable(why.to_owned()),
            None if may_pass(&why) => Error::NoQuorum(why.to_string()),
            None => Error::Denied(why.to_string()),
        })
    }

    /// Like [`Cluster::list`], but retries, because the cluster had a quorum a moment ago.
    pub(crate) fn list_after_change(&mut self) -> Result<Listing, Error> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            match self.list() {
                Err(Error::NoQuorum(_) | Error::Unreachable(_)) if Instant::now() < deadline => {
                    std::thread::sleep(PAUSE)
                }
                listed => return listed,
            }
        }
    }

    /// If `from` is the leader, transfers the leadership to one of `targets` and returns the new
    /// leader.
    ///
    /// # Errors
    /// The cluster's reason.
    pub(crate) fn transfer_leadership(
        &mut self,
        from: u64,
        targets: &[u64],
    ) -> Result<Option<u64>, Error> {
        let quorum = &mut self.quorum;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut has_led = false;
        let mut reason = "no new leader was elected".to_owned();

        for &target_id in targets
            .iter()
            .cycle()
            .take_while(|_| Instant::now() < deadline)
        {
            let leader = self.runtime.block_on(async {
                let listing = quorum.list().await?;
                let status = quorum.call(&pb::StatusRequest {}).await?;
                if status.leader == from {
                    has_led = true;
                    let request = pb::MoveLeaderRequest { target_id };
                    quorum.call_leader(&listing, &request).await?;
                }
                Ok::<_, client::Error>(status.leader)
            });
            match leader {
                Ok(leader) if ![0, from].contains(&leader) => return Ok(has_led.then_some(leader)),
                Ok(_) => {}
                Err(why) => reason = cause(&why),
            }
            std::thread::sleep(PAUSE);
        }
        Err(Error::NotTransferred(reason))
    }

    /// Removes a member, unless it is gone.
    ///
    /// # Errors
    /// The cluster's reason.
    pub(crate) fn remove(&mut self, id: u64) -> Result<(), Error> {
        let is_gone = |listing: &Listing| listing.member(id).is_none();
        let removed = self.change(&pb::MemberRemoveRequest { id }, is_gone);
        removed.map_err(|why| Error::NotRemoved(id, why))
    }

    /// Adds a learner, unless a member has these peer URLs.
    ///
    /// # Errors
    /// The cluster's reason.
    pub(crate) fn add_learner(&mut self, peer_urls: &[String]) -> Result<(), Error> {
        let is_listed = |listing: &Listing| {
            let mut listed = listing.members.iter().flat_map(|member| &member.peer_ur_ls);
            listed.any(|url| peer_urls.contains(url))
        };
        let request = pb::MemberAddRequest {
            peer_ur_ls: peer_urls.to_vec(),
            is_learner: true,
        };
        self.change(&request, is_listed).map_err(Error::NotAdded)
    }

    /// Waits until the learner `id` has caught up, with progress on standard error. Then promotes
    /// it if `may_promote` agrees. Without a `probe`, the learner is asked at its client URLs.
    ///
    /// # Errors
    /// The learner was removed, the probe has failed, or the cluster refuses permanently.
    pub(crate) fn promote(
        &mut self,
        id: u64,
        probe: Option<Probe<'_>>,
        may_promote: &dyn Fn(&Listing) -> bool,
    ) -> Result<Listing, String> {
        let promotion = Promotion::new(&mut self.quorum, id, probe);
        self.runtime.block_on(promotion.run(may_promote))
    }

    /// Repeats a request until it succeeds, or a listing shows its effect.
    fn change(
        &mut self,
        request: &impl client::Request,
        is_done: impl Fn(&Listing) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        // These errors are transient. A new ID is derived from the peer URLs and the current
        // second, so it can equal that of the removed member. The other errors follow a call whose
        // response was lost.
        let passing = [
            error::MEMBER_NOT_FOUND,
            error::MEMBER_EXIST,
            error::PEER_URL_EXIST,
        ];
        let may_pass =
            |why: &client::Error| may_pass(why) || passing.iter().any(|known| why.is(known));

        loop {
            let answer = match self.runtime.block_on(self.quorum.list()) {
                Ok(listing) if is_done(&listing) => return Ok(()),
                Ok(_) => self.runtime.block_on(self.quorum.call(request)),
                Err(why) => Err(why),
            };
            match answer {
                // Do not confirm with a listing: a virtual address can lead to the removed member.
                Ok(_) => return Ok(()),
                Err(why) if may_pass(&why) && Instant::now() < deadline => {
                    std::thread::sleep(PAUSE);
                }
                Err(why) => return Err(cause(&why)),
            }
        }
    }
}

/// The members of a listing, in the form that the membership rules take.
pub(crate) fn members_of(listing: &Listing) -> Vec<Member> {
    let members = listing.members.iter().cloned();
    members
        .map(|member| Member {
            id: member.id,
            peer_urls: Some(member.peer_ur_ls),
            is_learner: member.is_learner,
            name: member.name,
            client_urls: member.client_ur_ls,
        })
        .collect()
}

/// Connects to client URLs, and checks that their cluster has a quorum.
pub(crate) fn connect_to(
    arguments: &Arguments,
    config: &Config,
    endpoints: &[String],
) -> Result<(Cluster, Listing), Error> {
    let is_tls = |url: &String| Url::parse(url).is_ok_and(|url| url.is_tls());
    let tls = endpoints.iter().any(is_tls).then(|| own_tls(config));
    let mut cluster = Cluster::new(arguments, endpoints, tls)?;
    cluster.quorum.local_url = Some(local_url(config));
    let listing = cluster.list()?;
    Ok((cluster, listing))
}

/// The member with the peer URLs of `config`.
pub(crate) fn own_member<'a>(
    config: &Config,
    listing: &'a Listing,
) -> Result<Option<&'a pb::Member>, Error> {
    let sharing = |resolve: &dyn Fn(&str) -> Option<String>| -> Vec<&'a pb::Member> {
        let is_own = |url: Url| {
            let mut own = config.urls.advertise_peer.chunks(1);
            own.any(|own| config::same_urls(own, std::slice::from_ref(&url), resolve).is_ok())
        };
        let shares = |member: &&pb::Member| urls_of(member).any(is_own);
        listing.members.iter().filter(shares).collect()
    };

    // Resolve host names only if no URL matches without that.
    let mut found = sharing(&|_| None);
    if found.is_empty() {
        found = sharing(&config::resolve);
    }
    match found[..] {
        [] => Ok(None),
        [own] => Ok(Some(own)),
        [one, other, ..] => Err(Error::AmbiguousUrls(one.id, other.id)),
    }
}

pub(crate) fn urls_of(member: &pb::Member) -> impl Iterator<Item = Url> {
    let urls = member.peer_ur_ls.iter();
    urls.filter_map(|url| Url::parse(url).ok())
}
