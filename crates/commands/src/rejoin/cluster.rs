//! The client's side of `quorate rejoin`: its arguments, and its calls to the cluster.
//!
//! The binary decides the steps, because it also runs the member. Each call here blocks, and may be
//! repeated after an interruption.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Arg, ArgMatches, Command};
use cli::flags::{self, Given as _};
use cli::line::{Line, Syntax};
use cli::{CommandError, usage};
use client::{Endpoint, Error, TlsOptions};
use ctl::promotion::{Probe, Promotion};
use ctl::quorum::Listing;
use ctl::quorum::{Quorum, cause, may_pass, unreachable};
use ctl::session::{self, Session};
use proto::error;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use tokio::runtime::Runtime;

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
/// Time for a change of the members. A cluster refuses one until its members have been connected
/// for five seconds.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);

const HELP: &str = "\
Brings back a member whose data is lost: removes it from its cluster, adds it as a learner, runs it
until it has caught up, promotes it and stops it. After an interruption, run the command again.

The member's options are flags and ETCD_* variables, as for a start. Without any they are read from
FILE, or from the file of etcd.service, as by `quorate check-config`.

Exit codes: 0 the member votes again, 1 refused or failed, 2 wrong arguments, 3 the member is a
learner: start it, and run the command again.";

/// The command with its own flags, for completion and the manual page.
pub(crate) fn command() -> Command {
    let flags = session::flags().into_iter().filter(is_taken);
    own_command().args(flags.map(|flag| flag.global(false)))
}

fn own_command() -> Command {
    Command::new("rejoin")
        .about("Brings back a member whose data is lost")
        .override_usage("quorate rejoin [flags] [FILE | options of the member]")
        .after_help(HELP)
        .args([
            flags::list(
                "cluster-endpoints",
                "client URLs of other members (default: as the members in --initial-cluster list them)",
            )
            .long("endpoints"),
            flags::switch(
                "set-aside",
                "move the member's data to aside.N in its directory, instead of refusing it",
            ),
        ])
}

fn is_taken(flag: &Arg) -> bool {
    OF_ETCDCTL.contains(&flag.get_id().as_str())
}

/// The arguments of the command.
pub(crate) struct Arguments {
    /// The words that belong to the member's configuration.
    pub(crate) member: Vec<String>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) sets_aside: bool,
    session: Session,
}

impl Arguments {
    /// Reads the words after `rejoin`. Certificates and the user also come from the variables and
    /// the defaults of `etcdctl`. The endpoints never do: they may name another cluster.
    ///
    /// # Errors
    /// The help or a mistake is printed, and the process should end so.
    pub(crate) fn read(args: &[String]) -> Result<Arguments, ExitCode> {
        match Arguments::parse(args) {
            Ok(Some(arguments)) => Ok(arguments),
            Ok(None) => Err(ExitCode::SUCCESS),
            Err(mistake) => Err(cli::end(Err(mistake.with_code(2)))),
        }
    }

    fn parse(args: &[String]) -> Result<Option<Arguments>, CommandError> {
        let (own, member) = split(args);
        let table = || Command::new("quorate").subcommand(command());
        let Some(given) = usage::parse(&mut Line::read(table(), Syntax::Cobra, &own), &[])? else {
            return Ok(None);
        };
        let (_, given) = crate::chosen(&given);
        let endpoints = given.list("cluster-endpoints").into_iter();
        Ok(Some(Arguments {
            member,
            endpoints: endpoints.map(str::to_owned).collect(),
            sets_aside: given.is_on("set-aside"),
            session: session_of(given)?,
        }))
    }
}

/// Sorts the words into those of this command, after its name, and those of the member.
fn split(args: &[String]) -> (Vec<OsString>, Vec<String>) {
    let command = command().arg(flags::help());
    let (mut own, mut member) = (vec![OsString::from("rejoin")], Vec::new());
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let body = word.trim_start_matches('-');
        let name = body.split('=').next().filter(|_| word.starts_with('-'));
        let mut flags = command.get_arguments();
        match flags.find(|flag| name.is_some() && flag.get_long() == name) {
            Some(flag) => {
                own.push(format!("--{body}").into());
                if !word.contains('=') && !flags::is_switch(flag) {
                    own.extend(words.next().map(OsString::from));
                }
            }
            None if word == "-h" => own.push(word.into()),
            None => member.push(word.clone()),
        }
    }
    (own, member)
}

/// The session that `etcdctl` would have with the flags of [`OF_ETCDCTL`].
fn session_of(given: &ArgMatches) -> Result<Session, CommandError> {
    let mut line = Line::read(ctl::etcdctl::table(), Syntax::Cobra, &["version".into()]);
    for name in OF_ETCDCTL {
        if given.value_source(name) == Some(clap::parser::ValueSource::CommandLine) {
            let value = given.get_raw(name).and_then(Iterator::last);
            line.set(name.to_owned(), value.unwrap_or_default().to_owned());
        }
    }
    let names = OF_ETCDCTL.map(ctl::variable_name);
    let known = std::env::vars_os().filter(|(name, _)| names.iter().any(|own| name == &**own));
    session::apply_environment(&mut line, known)?;
    // The last value counts, and no default may look for another cluster.
    line.set("discovery-srv".to_owned(), OsString::new());
    let mut session = Session::new(crate::chosen(&line.matches()?).1)?;
    // The process moves to the working directory of the member's service.
    if let Some(tls) = &mut session.options.tls {
        let pair = tls.certificate.iter_mut().flat_map(|(a, b)| [a, b]);
        for path in pair.chain(&mut tls.authorities) {
            *path = std::path::absolute(&path).map_err(|why| why.to_string())?;
        }
    }
    Ok(session)
}

/// Why the cluster gave no listing.
#[derive(Debug)]
pub(crate) enum NoListing {
    /// No endpoint could be connected to.
    Unreachable(String),
    /// A member was reached, and could not read.
    NoQuorum(String),
    /// A member has refused the user.
    Refused(String),
}

/// The other members, as a client sees them.
pub(crate) struct Cluster {
    quorum: Quorum,
    runtime: Runtime,
}

impl Cluster {
    /// Connects at the first call. `tls` stands in for the files that `arguments` do not name.
    ///
    /// # Errors
    /// There is no endpoint, one is no address, or a file can't be read.
    pub(crate) fn new(
        arguments: &Arguments,
        endpoints: &[String],
        tls: Option<TlsOptions>,
    ) -> Result<Cluster, String> {
        let mut session = arguments.session.clone();
        let options = &mut session.options;
        let endpoints = endpoints.iter().map(|text| Endpoint::parse(text));
        options.endpoints = endpoints.collect::<Result<_, _>>()?;
        options.tls = match (options.tls.take(), tls) {
            (Some(given), Some(own)) => Some(TlsOptions {
                certificate: given.certificate.or(own.certificate),
                authorities: given.authorities.or(own.authorities),
                ..given
            }),
            (given, own) => given.or(own),
        };
        let first = session.endpoints().first();
        let first = first.ok_or("no other member has client URLs; name them with --endpoints")?;
        session.channel_of(first).map_err(|why| why.to_string())?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        Ok(Cluster {
            quorum: Quorum::new(session),
            runtime: runtime.map_err(|why| why.to_string())?,
        })
    }

    /// The members, which only a cluster with a quorum lists.
    ///
    /// # Errors
    /// See [`NoListing`].
    pub(crate) fn list(&mut self) -> Result<Listing, NoListing> {
        let mut listed = self.runtime.block_on(self.quorum.list());
        // If the lost member was the leader, the first read can end with the election.
        if (listed.as_ref()).is_err_and(|why| may_pass(why) && unreachable(why).is_none()) {
            std::thread::sleep(PAUSE);
            listed = self.runtime.block_on(self.quorum.list());
        }
        listed.map_err(|why| match unreachable(&why) {
            Some(why) => NoListing::Unreachable(why.to_owned()),
            None if may_pass(&why) => NoListing::NoQuorum(why.to_string()),
            None => NoListing::Refused(why.to_string()),
        })
    }

    /// Removes a member, unless it is gone.
    ///
    /// # Errors
    /// The cluster's reason.
    pub(crate) fn remove(&mut self, id: u64) -> Result<(), String> {
        let is_gone = |listing: &Listing| listing.member(id).is_none();
        let request = pb::MemberRemoveRequest { id };
        let removed = self.change(Method::MemberRemove, &request, is_gone);
        removed.map(drop)
    }

    /// Adds a learner, unless a member has these peer URLs. Returns its id, and all members.
    ///
    /// # Errors
    /// The cluster's reason.
    pub(crate) fn add_learner(&mut self, peer_urls: &[String]) -> Result<(u64, Listing), String> {
        let id_in = |listing: &Listing| {
            let has_urls = |m: &&pb::Member| m.peer_ur_ls.iter().any(|url| peer_urls.contains(url));
            listing.members.iter().find(has_urls).map(|found| found.id)
        };
        let request = pb::MemberAddRequest {
            peer_ur_ls: peer_urls.to_vec(),
            is_learner: true,
        };
        let listing = self.change(Method::MemberAdd, &request, |now| id_in(now).is_some())?;
        Ok((id_in(&listing).expect("the change is done"), listing))
    }

    /// Waits until the learner `id` has caught up, with progress on standard error. Then promotes
    /// it if `may_promote` agrees. Without a `probe`, the learner is asked at its client URLs.
    ///
    /// # Errors
    /// The learner was removed, the probe has failed, or the cluster refuses for good.
    pub(crate) fn promote(
        &mut self,
        id: u64,
        probe: Option<Probe<'_>>,
        may_promote: &dyn Fn(&Listing) -> bool,
    ) -> Result<Listing, String> {
        let promotion = Promotion::new(&mut self.quorum, id, probe);
        self.runtime.block_on(promotion.run(may_promote))
    }

    /// Repeats a request until a listing shows its effect.
    fn change(
        &mut self,
        method: Method,
        request: &impl prost::Message,
        is_done: impl Fn(&Listing) -> bool,
    ) -> Result<Listing, String> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        // An id is made of the peer URLs and the second, so it can be that of the removed member.
        // The others follow a call whose answer was lost.
        let passing = [
            error::MEMBER_NOT_FOUND,
            error::MEMBER_EXIST,
            error::PEER_URL_EXIST,
        ];
        let may_pass = |why: &Error| may_pass(why) || passing.iter().any(|known| why.is(known));
        loop {
            let answer: Result<(), Error> = match self.runtime.block_on(self.quorum.list()) {
                Ok(listing) if is_done(&listing) => return Ok(listing),
                Ok(_) => self.runtime.block_on(self.quorum.call(method, request)),
                Err(why) => Err(why),
            };
            match answer {
                Ok(()) => {}
                Err(why) if may_pass(&why) && Instant::now() < deadline => {
                    std::thread::sleep(PAUSE);
                }
                Err(why) => return Err(cause(&why)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_the_member_stay_as_they_are() {
        let line = "--name user --user root:x -key=k --set-aside --key-file f -endpoints a,b";
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let (own, member) = split(&words);
        let own = own.join(" ".as_ref());
        assert_eq!(
            own,
            "rejoin --user root:x --key=k --set-aside --endpoints a,b"
        );
        assert_eq!(member.join(" "), "--name user --key-file f");
    }

    #[test]
    fn no_flag_hides_an_option_of_a_member() {
        for flag in command().get_arguments() {
            let mut options = config::current_options();
            assert!(!options.any(|(name, ..)| Some(name) == flag.get_long()));
        }
    }
}
