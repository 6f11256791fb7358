//! `quorate rejoin`: brings back a member whose data is lost.
//!
//! ```text
//!   check --> remove --> set the data aside --> add as a learner --> run it --> promote --> stop
//! ```
//!
//! [`plan::choose`] finds the starting point from the cluster's list and the directory, so a run may
//! end anywhere. [`admission::next_step`] then orders the membership changes, as for every other join.
//! They are sent through the client API, because the cluster may run etcd.
//!
//! The learner runs in this process: exit status 0 promises a voter that has the data, and only a
//! running learner can be promoted. In a pod the command makes no such promise; the pod joins by
//! itself.
//!
//! No step endangers the quorum. The removal and the addition follow a linearizable read that the
//! other members have served without this one, and a learner has no vote. The promotion is skipped
//! if the others would have no majority when this process stops the member; it then follows the
//! start of the member's service.

mod learner;
mod plan;
mod pod;

use std::collections::BTreeMap;

use std::time::{Duration, Instant};

use cli::{CommandError, say};
use client::{Url, Vantage, dialable};
use cluster::admission::{self, Candidate, Capacity};
use cluster::identity::{Process, Relation, relate};
use cluster::{LogReport, Survey, Voters};
use config::Config;
use ctl::quorum::Listing;
use lifecycle::data_dir::{self, Found};
use member::intent::Intent;
use proto::etcdserverpb::Member;

use crate::local::error::{Content, Error};
use crate::local::member::LocalMember;
use crate::local::membership::{self, Arguments, Cluster, connect_to, members_of, own_member};
use crate::local::peers::Peers;
use crate::local::surroundings::Surroundings;
use crate::local::{new_data, texts, user};
use crate::table::{Action, Invocation, Row, Syntax};
use plan::Step;

/// The member has caught up, and is still a learner.
const EXIT_LEARNER: u8 = 3;
/// Time limit for another member, or this one, to apply a membership change.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) const ROW: Row = Row {
    name: "rejoin",
    summary: "Replace a member that has lost its data",
    usage: "[flags] [FILE | SERVER-FLAGS]",
    description: "\
Removes this member from its cluster, adds it again as a learner, runs it until it has caught up,
promotes it and stops it. If the quorum needs its vote, as with a second member, it starts
`etcd.service` before the promotion. The other members must have a quorum. If the command is
interrupted, run it again. In a StatefulSet's pod it only sets the data aside, and the pod joins by itself.

It names the writes that only this member's data has. Unless the cluster was recovered or restored
from that data, it gives them up only with `--discard-writes`, or its alias `--discard-recovery`.

The member's options come from server flags and `ETCD_*` variables. If there are none, they are
read from FILE or from the configuration file of `etcd.service`.",
    flags: membership::flags,
    usage_status: 2,
    syntax: Syntax::WithServerOptions,
    examples: &[
        (
            "Rejoin the member of etcd.service after replacing its disk",
            "quorate rejoin",
        ),
        (
            "Replace corrupt data, and keep a copy of it",
            "quorate rejoin --set-aside --endpoints http://10.0.0.2:2379 /etc/etcd/etcd.conf",
        ),
    ],
    exit_statuses: &[
        (0, "The member is a voter or a read replica again"),
        (1, "The rejoin failed or was refused"),
        (2, "Invalid command line"),
        (
            3,
            "The member has no service and is still a learner: start it, then run this command again",
        ),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    (call.allocator.use_small_pages)();
    (call.allocator.return_memory_at_rest)(None);
    cli::output::ignore_errors();
    let arguments = Arguments::new(call.given).map_err(|why| why.with_code(ROW.usage_status))?;
    let local_member = LocalMember::of(call)?;
    if lifecycle::pod::is_pod(&local_member.config) {
        return Ok(pod::rejoin(&arguments, &local_member.config)?);
    }
    CommandError::exit_with(rejoin(&arguments, &local_member)?)
}

/// Returns the exit status.
fn rejoin(arguments: &Arguments, local_member: &LocalMember) -> Result<u8, Error> {
    let config = &local_member.config;
    if config.force_new_cluster || lifecycle::is_proxy(config)? {
        return Err(Error::NotAMember);
    }

    let found = local_member.as_user(|| Ok(data_dir::inspect(config)?))?;
    let peers = local_member.as_user(|| Peers::new(config))?;
    let surroundings = local_member.as_user(|| Surroundings::survey(config, &found, &peers))?;
    let (cluster, listing) = connect(arguments, config, &surroundings)?;
    let own_urls = texts(&config.urls.advertise_peer);
    let answers = surroundings
        .survey
        .clusters()
        .any(|(url, _)| own_urls.contains(url));

    let others = listing
        .members
        .iter()
        .filter(|member| member.peer_ur_ls != own_urls);
    let survey = peers.ask(&peer_urls(others.filter(|member| !member.is_learner)))?;
    let target = identify(&survey, listing.cluster_id)?;
    surroundings.check(&target, arguments.discards_writes)?;

    // Member IDs repeat in every lineage that has the same options.
    let is_other_lineage = surroundings.own.as_ref().is_some_and(|own| {
        own.cluster_id == target.cluster_id && !own.shares_lineage_with(&target)
    });
    if is_other_lineage && found.has_data && !arguments.sets_aside {
        return Err(Error::Directory(
            config.data_dir.clone(),
            Content::OtherLineage,
        ));
    }

    // The second run, after exit status 3: the learner was started, and has had itself promoted.
    if let Some(own) = found.identity.and_then(|own| listing.member(own.member_id))
        && !is_other_lineage
        && found.is_in_use
        && !own.is_learner
        && Intent::Join.is_stored(&config.data_dir)
    {
        local_member.as_user(|| {
            Intent::Join.clear(&config.data_dir);
            Ok(())
        })?;
        say!(
            "Promoted member {:x}: it requested that when it started.",
            own.id
        );
        return Ok(0);
    }

    // Without lineage IDs, only the options show that this directory is not the listed member's.
    let is_separate =
        arguments.sets_aside && local_member.as_user(|| Ok(data_dir::is_separate(config)))?;
    // A copy of another member's directory has overwritten the listed member's. The original must
    // run, because otherwise --data-dir may name the only data of that member by mistake.
    let is_overwritten = arguments.sets_aside
        && !found.is_in_use
        && surroundings.original().is_some()
        && own_member(config, &listing)?.is_some();
    let directory = Found {
        identity: found
            .identity
            .filter(|_| !is_separate && !is_other_lineage && !is_overwritten),
        ..found
    };
    let step = plan::choose(config, &directory, answers, &listing, arguments.sets_aside)?;

    // A copy of the member's data may complete the quorum from another member's address.
    if let Step::Replace(Some(old)) = step
        && let Some((url, _)) = survey
            .running_as(old)
            .find(|(_, other)| other.id == listing.cluster_id)
    {
        return Err(Error::Elsewhere(old, url.clone()));
    }

    let mut work = Work {
        local_member,
        peers,
        cluster,
    };
    let (id, listing) = match step {
        Step::Promote(id) if config.raft.read_replica => {
            say!("Member {id:x} is running as a read replica; there is nothing to do.");
            return Ok(0);
        }
        Step::Promote(id) => {
            say!("Member {id:x} is running as a learner.");
            work.cluster.promote(id, None, &|_| true)?;
            say!("Promoted member {id:x}.");
            return Ok(0);
        }
        _ if local_member.is_service_active() => {
            return Err(Error::ServiceActive);
        }
        Step::CatchUp(id) => {
            say!("Resuming with learner {id:x}.");
            (id, listing)
        }
        Step::Replace(old) => {
            let release_backups = || surroundings.release_backups(config, &target);
            work.admit(old, &found, listing, &survey, &release_backups)?
        }
    };
    work.catch_up(id, &listing)
}

/// The identity of the cluster whose members were surveyed. Its client API reports no lineage.
fn identify(survey: &Survey, cluster_id: u64) -> Result<Process, Error> {
    let mut members = survey
        .clusters()
        .filter(|(_, member)| member.id == cluster_id);
    let known = members
        .clone()
        .max_by_key(|(_, member)| member.process().lineage_id().is_some());
    let Some((url, member)) = known else {
        return Ok(Process {
            cluster_id,
            ..Process::default()
        });
    };

    let process = member.process();
    match members.find(|(_, other)| !process.shares_lineage_with(&other.process())) {
        Some((other_url, _)) => Err(Error::TwoLineages(url.clone(), other_url.clone())),
        None => Ok(process),
    }
}

/// The lowest learner limit among the voters. They report only the number of exempt read replicas,
/// so that number is added to each limit.
fn learners_max(config: &Config, voters: &Survey, cluster_id: u64) -> usize {
    let configured = config.raft.learners_max.max(0).unsigned_abs();
    let limits = voters.members_of(cluster_id).map(|voter| {
        // etcd reports no limit.
        let limit = |log: LogReport| log.learners_max.saturating_add(log.exempt_learners);
        voter.log.map_or(configured, limit)
    });
    usize::try_from(limits.min().unwrap_or(configured)).unwrap_or(usize::MAX)
}

/// Finds the other members, and checks that they have a quorum.
fn connect(
    arguments: &Arguments,
    config: &Config,
    surroundings: &Surroundings,
) -> Result<(Cluster, Listing), Error> {
    let own = &config.urls.advertise_peer;
    let mut known = surroundings.targets(&texts(own));

    // If a cluster may have a leader, ignore leftover members of other lineages.
    let working: Vec<_> = known
        .iter()
        .filter(|one| one.may_have_leader())
        .map(|one| one.process())
        .collect();
    if !working.is_empty() {
        known.retain(|one| {
            working
                .iter()
                .any(|other| other.shares_lineage_with(&one.process()))
        });
    }

    let mut endpoints = arguments.endpoints.clone();
    if endpoints.is_empty() && known.is_empty() {
        let mut others = surroundings.survey.clone();
        others.0.retain(|url, _| !texts(own).contains(url));
        let silent = others.failures();
        let why = if silent.is_empty() {
            "--initial-cluster names no other member".to_owned()
        } else {
            format!(
                "no member of --initial-cluster responds ({})",
                silent.join("; ")
            )
        };
        return Err(Error::NoEndpoints(why));
    }

    if endpoints.is_empty() {
        // Calls must not alternate between separate clusters, which may have the same ID.
        let first = known[0];
        let is_separate = |other: &&cluster::RemoteCluster| {
            let is_shared = other
                .members
                .iter()
                .any(|it| first.member_at(it.peer_urls()).is_some());
            let is_disjoint = !is_shared && !other.members.is_empty() && !first.members.is_empty();
            is_disjoint || !first.process().shares_lineage_with(&other.process())
        };
        if known.iter().any(is_separate) {
            return Err(Error::SeparateClusters);
        }

        let voters = known.iter().flat_map(|cluster| &cluster.members);
        let voters = voters.filter(|member| !member.is_learner && member.peer_urls() != texts(own));
        endpoints.extend(
            voters.flat_map(|member| {
                dialable(&member.client_urls, member.peer_urls(), Vantage::Peer)
            }),
        );
        endpoints.sort();
        endpoints.dedup();
    }

    let (cluster, listing) = connect_to(arguments, config, &endpoints)?;
    // After a recovery, former members may still run beside the one that the endpoints name.
    if !arguments.endpoints.is_empty() && known.iter().any(|one| one.id == listing.cluster_id) {
        return Ok((cluster, listing));
    }

    // An unrelated cluster on a former member's host does not show that the endpoints are wrong.
    if let Some(me) = &surroundings.own {
        known.retain(|other| {
            other.member_at(&texts(own)).is_some()
                || relate(me, &other.process()) != Relation::Unrelated
        });
    }
    match known.iter().find(|other| other.id != listing.cluster_id) {
        None => Ok((cluster, listing)),
        Some(other) => Err(Error::TwoClusters(listing.cluster_id, other.id)),
    }
}

struct Work<'a> {
    local_member: &'a LocalMember,
    peers: Peers,
    cluster: Cluster,
}

impl Work<'_> {
    /// Replaces the member `old` with a new learner. Returns the learner's ID, and the member list.
    fn admit(
        &mut self,
        old: Option<u64>,
        found: &Found,
        mut listing: Listing,
        voters: &Survey,
        release_backups: &(dyn Fn() + Sync),
    ) -> Result<(u64, Listing), Error> {
        let local_member = self.local_member;
        let config = &local_member.config;
        let cluster_id = listing.cluster_id;
        let next_step = |listing: &Listing, id| {
            let capacity = Capacity {
                members: &members_of(listing),
                has_witness: voters.witness(cluster_id).is_some(),
                learners_max: learners_max(config, voters, cluster_id),
                exempt: &[],
            };
            let will_vote = !config.raft.read_replica;
            admission::next_step(
                capacity,
                Candidate {
                    id,
                    replaces: old,
                    will_vote,
                },
            )
        };

        // Every refusal precedes the first change.
        let mut id = None;
        let mut step = next_step(&listing, id)?;
        self.check_start(old, &listing)?;
        let reserved = local_member.as_user(|| Ok(data_dir::lock(config)?))?;
        let now = local_member.as_user(|| Ok(data_dir::inspect(config)?))?;
        if (now.has_data, now.identity) != (found.has_data, found.identity) {
            return Err(Error::DirectoryChanged);
        }
        local_member.as_user(|| {
            Intent::Join
                .store(&config.data_dir)
                .map_err(|why| why.to_string())
        })?;

        loop {
            match step {
                admission::Step::Remove(old) => {
                    self.cluster.remove(old)?;
                    say!("Removed member {old:x} from cluster {cluster_id:x}.");
                    listing = self.cluster.list_after_change()?;
                }
                admission::Step::AddLearner => {
                    // Move the data only now: while the cluster relies on it, a start must find it.
                    let moved = local_member.as_user(|| {
                        release_backups();
                        Ok(if found.has_data {
                            reserved.set_aside()?
                        } else {
                            Vec::new()
                        })
                    })?;
                    for dir in moved {
                        say!("Moved its data to {}.", dir.display());
                    }

                    self.cluster
                        .add_learner(&texts(&config.urls.advertise_peer))?;
                    listing = self.cluster.list_after_change()?;
                    let added = own_member(config, &listing)?;
                    id = Some(
                        added
                            .ok_or_else(|| Error::NotAdded("it was removed again".into()))?
                            .id,
                    );
                }
                admission::Step::Done => {
                    let id = id.expect("only a listed candidate is done");
                    say!("Added member {id:x} as a learner.");
                    self.until_known(id, &listing)?;
                    return Ok((id, listing));
                }
            }
            step = next_step(&listing, id)?;
        }
    }

    /// Finds what would keep the new member from starting, before anything is changed.
    fn check_start(&self, old: Option<u64>, listing: &Listing) -> Result<(), Error> {
        let urls = peer_urls(listing.members.iter().filter(|m| Some(m.id) != old));
        let survey = self.peers.ask(&urls)?;
        if survey.clusters().next().is_none() {
            return Err(Error::PeersUnreachable(survey.failures()));
        }

        if let Some((url, version)) = self.peers.old_etcd(&urls) {
            return Err(Error::OldEtcd { url, version });
        }

        let joining = joining(&self.local_member.config, old, listing)?;
        let obstacles = self
            .local_member
            .as_user(|| Ok(new_data::obstacles(&joining)))?;
        if obstacles.is_empty() {
            Ok(())
        } else {
            Err(Error::WouldNotStart(obstacles))
        }
    }

    /// Waits until each responding member lists the new one. A starting member takes its ID from
    /// the first response, and an outdated list has the ID of the removed member.
    fn until_known(&self, id: u64, listing: &Listing) -> Result<(), Error> {
        let urls = peer_urls(listing.members.iter().filter(|member| member.id != id));
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        loop {
            let survey = self.peers.ask(&urls)?;
            let behind = survey.clusters().find(|(_, list)| {
                list.id == listing.cluster_id && list.members.iter().all(|m| m.id != id)
            });
            match behind {
                None => return Ok(()),
                Some((url, _)) if Instant::now() > deadline => {
                    return Err(Error::NotApplied(url.clone()));
                }
                Some(_) => std::thread::sleep(PAUSE),
            }
        }
    }

    /// Runs the learner until it has caught up, promotes it, and stops it.
    fn catch_up(mut self, id: u64, listing: &Listing) -> Result<u8, Error> {
        let local_member = self.local_member;
        let learner = learner::start(
            local_member,
            joining(&local_member.config, Some(id), listing)?,
            id,
        )?;
        say!("Started it; waiting until it has caught up.");

        let votes = !local_member.config.raft.read_replica;
        let may_promote = |listing: &Listing| votes && can_do_without(&self.peers, id, listing);
        let probe = || learner.progress();
        let promoted = self.cluster.promote(id, Some(&probe), &may_promote);
        if let Ok(listing) = &promoted {
            // Let the member apply its promotion, so that it knows at its next start that it votes,
            // even if the others need that vote by then.
            let deadline = Instant::now() + SPREAD_TIMEOUT;
            let is_behind = || probe().is_ok_and(|now| now.applied < listing.committed);
            while is_behind() && Instant::now() < deadline {
                std::thread::sleep(PAUSE);
            }
        }
        let stopped = learner.stop();
        let listing = stopped.and(promoted)?;

        let start = local_member.how_to_start();
        if !votes {
            say!("Read replica {id:x} has caught up, and is stopped.\n{start}");
            return Ok(0);
        }
        let is_learner = listing.member(id).is_some_and(|member| member.is_learner);
        if is_learner && local_member.systemctl(&["start"])? {
            // The intent stays, so that scripts which run this command a second time still succeed.
            say!("Started etcd.service.");
            self.cluster.promote(id, None, &|_| true)?;
            say!("Promoted member {id:x}.");
            return Ok(0);
        }
        if is_learner {
            let promote = match local_member.config.managed_dir {
                Some(_) => "That also promotes it.",
                None => {
                    "It then requests its promotion. With authentication, run this command again to promote it."
                }
            };
            say!(
                "Member {id:x} has caught up, and is stopped. It is still a learner: as a voter it \
                 would be needed for the quorum.\n{start} {promote}"
            );
            return Ok(EXIT_LEARNER);
        }

        local_member.as_user(|| {
            Intent::Join.clear(&local_member.config.data_dir);
            Ok(())
        })?;
        say!("Promoted member {id:x}, and stopped it.\n{start}");
        Ok(0)
    }
}

/// Whether the other voters are a quorum once `id` votes, too.
fn can_do_without(peers: &Peers, id: u64, listing: &Listing) -> bool {
    let urls = peer_urls(
        listing
            .members
            .iter()
            .filter(|m| !m.is_learner && m.id != id),
    );
    // Survey from another thread, because the caller runs an event loop on this one.
    let survey = user::as_user(None, || peers.ask(&urls)).unwrap_or_default();
    let others = Voters::of(members_of(listing).iter().filter(|m| m.id != id), |voter| {
        survey.can_acknowledge(listing.cluster_id, voter)
    });
    others
        .with_member(false)
        .with_witness(survey.witness(listing.cluster_id))
        .has_quorum()
}

/// The configuration with which the member joins the listed members, in the place of `own`.
fn joining(config: &Config, own: Option<u64>, listing: &Listing) -> Result<Config, Error> {
    let mut members = BTreeMap::from([(config.name.clone(), config.urls.advertise_peer.clone())]);
    for other in listing.members.iter().filter(|other| Some(other.id) != own) {
        let urls = other.peer_ur_ls.iter().map(|url| Url::parse(url));
        // Use IDs as names: names may be empty or duplicated, and only this member's matters.
        members.insert(format!("{:x}", other.id), urls.collect::<Result<_, _>>()?);
    }

    let mut config = config.clone();
    config.bootstrap.initial_cluster = members;
    config.bootstrap.existing = true;
    config.bootstrap.is_temporary = true;
    config.bootstrap.auto = Config::default().bootstrap.auto;
    config.bootstrap.discovery = None;
    Ok(config)
}

fn peer_urls<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<String> {
    members.flat_map(|m| m.peer_ur_ls.clone()).collect()
}
