//! `quorate leave`: removes this member from its cluster.
//!
//! ```text
//!   check --> transfer the leadership --> remove --> stop --> set the data aside
//! ```
//!
//! Each step is skipped if it is done, so the command can be repeated.

use std::time::{Duration, Instant};

use cli::{CommandError, say};
use client::{Vantage, dialable};
use cluster::identity::Process;
use cluster::{Survey, Voters};
use ctl::quorum::Listing;
use lifecycle::data_dir::{self, Found};
use member::intent::Intent;
use member::peer::client::survey::urls_of;

use crate::local::error::{Content, Error};
use crate::local::member::LocalMember;
use crate::local::membership::{self, Arguments, connect_to, own_member};
use crate::local::peers::Peers;
use crate::local::{installation, texts};
use crate::table::{Action, Invocation, Row, Syntax};

/// Time for a removed member to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) const ROW: Row = Row {
    name: "leave",
    summary: "Remove this member from its cluster",
    usage: "[flags] [FILE | SERVER-FLAGS]",
    description: "\
Transfers the leadership if this member has it, removes the member, and moves its data to
`aside.N` in the data directory. It stops and disables `etcd.service` if that runs the member.
It refuses if the remaining members would have no quorum. The member may be running or stopped.
If the command is interrupted, run it again.

It reads the member's options as `quorate rejoin` does.",
    flags: || {
        let flags = membership::flags().into_iter();
        flags
            .filter(|flag| !["set-aside", "discard-writes"].contains(&flag.get_id().as_str()))
            .collect()
    },
    usage_status: 2,
    syntax: Syntax::WithServerOptions,
    examples: &[
        ("Remove the member of etcd.service", "quorate leave"),
        (
            "Remove the member whose options are in m3/etcd.conf",
            "quorate leave --dir m3",
        ),
    ],
    exit_statuses: &[
        (0, "The member has left"),
        (1, "The command failed or was refused"),
        (2, "Invalid command line"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    cli::output::ignore_errors();
    let arguments = Arguments::new(call.given).map_err(|why| why.with_code(ROW.usage_status))?;
    let local_member = LocalMember::of(call)?;
    let remaining = if installation::has_left(&local_member.config) {
        None
    } else {
        remove(&arguments, &local_member)?
    };
    retire(&local_member)?;

    if let Some(dir) = local_member.config.managed_dir.clone() {
        local_member.as_user(|| installation::retire(&ca::Dir(dir)))?;
        say!(
            "This member has left, and its keys are deleted. To add it again, run `quorate join` with a new token."
        );
    } else {
        say!("This member has left. To add it again, run `quorate rejoin` before you start it.");
    }
    remaining.inspect(|remaining| say!("{}", remaining.tolerance()));
    Ok(())
}

/// Removes the member unless it is gone, and returns the remaining voters. `None`: it left earlier
/// and knows no other member, or the others cannot be counted.
fn remove(arguments: &Arguments, local_member: &LocalMember) -> Result<Option<Remaining>, Error> {
    let config = &local_member.config;
    let found = local_member.as_user(|| Ok(data_dir::inspect(config)?))?;
    let local = local_member.as_user(|| Ok(found.content(config)))?;
    let peers = local_member.as_user(|| Peers::new(config))?;
    let positions = peers.positions(config, local.members())?;
    let stored = found.identity.map(|own| {
        local_member.as_user(|| {
            Ok(data_dir::process(
                config,
                own,
                local.members(),
                data_dir::lineage(config),
            ))
        })
    });
    let stored = stored.transpose()?.unwrap_or_default();
    let positions = positions.within_lineage(&stored);
    let has_left = !found.has_data && data_dir::aside_count(config) > 0;

    let mut endpoints = arguments.endpoints.clone();
    if endpoints.is_empty() {
        let own_urls = texts(&config.urls.advertise_peer);
        let lists = positions.clusters().map(|(_, reply)| reply);
        let lists = lists.filter(|list| found.identity.is_none_or(|own| own.cluster_id == list.id));
        let mut voters: Vec<_> = lists.flat_map(|list| &list.members).collect();
        if voters.is_empty() {
            voters.extend(local.members());
        }
        voters.retain(|member| !member.is_learner);
        let (own, others): (Vec<_>, Vec<_>) = voters.into_iter().partition(|member| {
            (found.identity).map_or(member.peer_urls() == own_urls, |own| {
                own.member_id == member.id
            })
        });
        endpoints.extend(
            others
                .iter()
                .flat_map(|m| dialable(&m.client_urls, m.peer_urls(), Vantage::Peer)),
        );
        endpoints.sort();
        endpoints.dedup();

        if endpoints.is_empty() {
            if others.is_empty() && !own.is_empty() {
                return Err(Error::LastVoter);
            }
            if has_left {
                return Ok(None);
            }
            return Err(Error::NoOtherMember);
        }
    }

    let (mut cluster, listing) = connect_to(arguments, config, &endpoints)?;
    let own = identify(local_member, &found, &listing, &positions)?;
    let remaining = Remaining::ask(&peers, &listing, own, &stored)?;
    match own {
        Some(own) => {
            let is_voter = listing.member(own).is_some_and(|own| !own.is_learner);
            if is_voter && remaining.witness.is_some() {
                return Err(Error::HasWitness(own));
            }
            remaining.check()?;

            if let Some(leader) = cluster.transfer_leadership(own, &remaining.running)? {
                say!("Transferred the leadership to member {leader:x}.");
            }

            // Through a virtual address, this member may receive the request itself and exit before
            // it responds. After an error, ask the peers whether the removal took effect.
            if let Err(why) = cluster.remove(own) {
                let survey = peers
                    .ask(&urls_of(&membership::members_of(&listing)))?
                    .within_lineage(&stored);
                let is_removed = survey.members_of(listing.cluster_id).any(|other| {
                    let is_current = other.log.is_none_or(|log| log.applied > listing.committed);
                    is_current && other.members.iter().all(|member| member.id != own)
                });
                if !is_removed {
                    return Err(why);
                }
            }
            say!(
                "Removed member {own:x} from cluster {:x}.",
                listing.cluster_id
            );
        }
        None if found.identity.is_some() || has_left => say!("The member was already removed."),
        None => say!("The cluster has no member with this member's peer URLs."),
    }

    // A cluster may reject the certificate of a removed member, which then can't count the others.
    Ok(Some(remaining).filter(|remaining| remaining.check().is_ok()))
}

/// This member's ID, if the cluster lists it.
fn identify(
    local_member: &LocalMember,
    found: &Found,
    listing: &Listing,
    positions: &Survey,
) -> Result<Option<u64>, Error> {
    let dir = local_member.config.data_dir.clone();
    let own = match (found.identity, own_member(&local_member.config, listing)?) {
        (Some(stored), _) if stored.cluster_id != listing.cluster_id => {
            return Err(Error::Directory(
                dir,
                Content::OtherEndpoints(stored.cluster_id, listing.cluster_id),
            ));
        }
        (Some(stored), Some(listed)) if stored.member_id != listed.id => {
            return Err(Error::Directory(
                dir,
                Content::OtherMember(stored.member_id, listed.id),
            ));
        }
        (Some(stored), _) => listing.member(stored.member_id),
        (None, None)
            if listing
                .members
                .iter()
                .any(|m| m.name == local_member.config.name) =>
        {
            return Err(Error::ListedElsewhere);
        }
        (None, listed) => listed,
    };

    match own {
        Some(own)
            if !found.is_in_use && positions.responds(listing.cluster_id, &own.peer_ur_ls) =>
        {
            Err(Error::Copy(own.id, dir))
        }
        own => Ok(own.map(|own| own.id)),
    }
}

/// Stops the removed member, and sets its data aside.
fn retire(local_member: &LocalMember) -> Result<(), String> {
    let config = &local_member.config;
    if local_member.systemctl(&["disable"])? && local_member.systemctl(&["stop"])? {
        say!("Stopped and disabled etcd.service.");
    }
    local_member.as_user(|| {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while data_dir::inspect(config)?.is_in_use {
            if Instant::now() > deadline {
                return Err(
                    "the removed member is still running; stop it, and run this again".into(),
                );
            }
            std::thread::sleep(PAUSE);
        }

        // Record the departure. A managed member needs no record: it cannot start without its keys.
        if config.managed_dir.is_none()
            && (config.bootstrap.auto.is_enabled || config.data_dir.exists())
        {
            let _lock = data_dir::lock(config)?;
            Intent::Leave
                .store(&config.data_dir)
                .map_err(|why| why.to_string())?;
        }

        if data_dir::inspect(config)?.has_data {
            for dir in data_dir::lock(config)?.set_aside()? {
                say!("Moved its data to {}.", dir.display());
            }
        }
        Ok(())
    })
}

/// The voters other than this member.
struct Remaining {
    voters: usize,
    /// The IDs of those that can acknowledge entries.
    running: Vec<u64>,
    witness: Option<bool>,
}

impl Remaining {
    fn ask(
        peers: &Peers,
        listing: &Listing,
        own: Option<u64>,
        stored: &Process,
    ) -> Result<Remaining, Error> {
        let mut voters = membership::members_of(listing);
        voters.retain(|member| !member.is_learner && Some(member.id) != own);
        let survey = peers.ask(&urls_of(&voters))?.within_lineage(stored);
        let running = voters
            .iter()
            .filter(|voter| survey.can_acknowledge(listing.cluster_id, voter));
        Ok(Remaining {
            voters: voters.len(),
            running: running.map(|voter| voter.id).collect(),
            witness: survey.witness(listing.cluster_id),
        })
    }

    fn count(&self) -> Voters {
        Voters::new(self.voters, self.running.len()).with_witness(self.witness)
    }

    fn check(&self) -> Result<(), Error> {
        match (self.voters, self.running.len()) {
            (0, _) => Err(Error::LastVoter),
            (voters, running) if !self.count().has_quorum() => {
                Err(Error::NeededForQuorum { running, voters })
            }
            _ => Ok(()),
        }
    }

    fn tolerance(&self) -> String {
        let count = |count: usize, noun: &str| match count {
            0 => format!("no {noun}"),
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        let voters = count(self.voters, "voter");
        let spare = self.count().failures_tolerated();
        match self.voters - self.running.len() {
            0 => format!(
                "The cluster has {voters} and tolerates {}.",
                count(spare, "failure")
            ),
            down => format!(
                "The cluster has {voters}, {down} of them down, and tolerates {}.",
                count(spare, "further failure")
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_member_leaves_only_a_quorum_behind() {
        for (voters, running, expected) in [
            (0, 0, "last voter"),
            (1, 0, "no quorum"),
            (2, 1, "no quorum"),
            (4, 2, "no quorum"),
            (1, 1, "1 voter and tolerates no failure."),
            (3, 2, "1 of them down, and tolerates no further failure."),
            (4, 4, "4 voters and tolerates 1 failure."),
            (5, 5, "tolerates 2 failures."),
        ] {
            let rest = super::Remaining {
                voters,
                running: (0..running).collect(),
                witness: None,
            };
            let text = rest
                .check()
                .map_or_else(|why| why.to_string(), |()| rest.tolerance());
            assert!(text.contains(expected), "{text}");
        }
    }
}
