//! Finds the next step of `quorate rejoin` from the cluster's list and the directory, or refuses.

use client::Url;
use config::Config;
use ctl::quorum::Listing;
use lifecycle::data_dir::Found;

use crate::local::error::{Content, Error};
use crate::local::membership::{own_member, urls_of};
use crate::local::texts;

/// Where a run begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Run the admission steps, which replace the member with this id, if there is one. A learner
    /// without its directory is replaced as well: it may have acknowledged entries.
    Replace(Option<u64>),
    /// The directory has this learner, which is stopped.
    CatchUp(u64),
    /// This learner runs in another process.
    Promote(u64),
}

/// Chooses the first step. `answers`: whether a member responds at the peer URLs of `config`.
///
/// # Errors
/// The reason to change nothing, and what to do instead.
pub(super) fn choose(
    config: &Config,
    found: &Found,
    answers: bool,
    listing: &Listing,
    sets_aside: bool,
) -> Result<Step, Error> {
    let dir = config.data_dir.clone();
    let own = own_member(config, listing)?;
    let stored = found.identity;
    let stored = stored.filter(|stored| stored.cluster_id == listing.cluster_id);
    let stored = stored.and_then(|stored| listing.member(stored.member_id));

    match (own, stored) {
        // A read replica is always a learner, so its data does not indicate an interrupted run.
        _ if config.raft.read_replica && sets_aside && own == stored => {}
        (Some(own), Some(stored)) if own.id == stored.id && own.is_learner => {
            match (found.is_in_use, answers) {
                (true, true) => return Ok(Step::Promote(own.id)),
                (false, false) => return Ok(Step::CatchUp(own.id)),
                _ => {}
            }
        }
        (_, Some(other)) if own.is_none_or(|own| own.id != other.id) => {
            return Err(Error::Directory(
                dir,
                Content::OtherUrls(other.id, other.peer_ur_ls.join(",")),
            ));
        }
        _ => {}
    }

    if answers {
        let urls = texts(&config.urls.advertise_peer).join(",");
        return Err(Error::Alive(urls));
    }
    if found.is_in_use {
        return Err(Error::InUse(dir));
    }
    if found.has_data && !sets_aside {
        let content = match (stored, found.identity) {
            (Some(valid), _) => Content::Valid(valid.id),
            (None, Some(old)) if old.cluster_id == listing.cluster_id => {
                Content::Removed(old.member_id)
            }
            (None, Some(old)) => Content::OtherCluster(old.cluster_id, listing.cluster_id),
            (None, None) => Content::Unreadable,
        };
        return Err(Error::Directory(dir, content));
    }

    let old = own.map(|own| own.id);
    may_be_added(config, old, listing)?;
    Ok(Step::Replace(old))
}

/// Refuses an addition that comes from a wrong configuration.
fn may_be_added(config: &Config, old: Option<u64>, listing: &Listing) -> Result<(), Error> {
    let others = || listing.members.iter().filter(|m| Some(m.id) != old);
    if old.is_some() {
        return Ok(());
    }
    if let Some(namesake) = others().find(|member| member.name == config.name) {
        return Err(Error::NameTaken {
            id: namesake.id,
            name: config.name.clone(),
            urls: namesake.peer_ur_ls.join(","),
        });
    }

    // Loopback URLs, such as the default, would go unnoticed: the learner would still catch up over
    // the connections that it opens itself.
    if config.urls.advertise_peer.iter().all(Url::is_loopback)
        && !others().flat_map(urls_of).any(|url| url.is_loopback())
    {
        return Err(Error::LoopbackUrls);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::Member;
    use storage::wal::Identity;

    use super::*;

    const CLUSTER: u64 = 0xc;

    /// `members` has a letter for each of the ids from 1 on: voter, learner, or none. The options
    /// are those of the third. `stored` is the member in the directory.
    fn chosen(members: &str, stored: Option<(u64, u64)>, state: &str) -> String {
        let url = |id| format!("http://10.0.0.{id}:2380");
        let roles = (1..).zip(members.chars()).filter(|(_, role)| *role != '-');
        let members = roles.map(|(id, role)| Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![url(id)],
            is_learner: role == 'l',
            ..Member::default()
        });
        let listing = Listing {
            cluster_id: CLUSTER,
            members: members.collect(),
            committed: 0,
            bytes: 0,
        };
        let mut config = Config::default();
        config.name = "m3".to_owned();
        if !state.contains("default") {
            config.urls.advertise_peer = vec![Url::parse(&url(3)).expect("a URL")];
        }
        let found = Found {
            is_in_use: state.contains("locked"),
            has_data: stored.is_some() || state.contains("unreadable"),
            identity: stored.map(|(cluster_id, member_id)| Identity {
                cluster_id,
                member_id,
            }),
        };
        let (answers, sets_aside) = (state.contains("answers"), state.contains("aside"));
        let step = choose(&config, &found, answers, &listing, sets_aside);
        step.map_or_else(|why| why.to_string(), |step| format!("{step:?}"))
    }

    #[test]
    fn each_state_has_its_step_or_its_refusal() {
        let (own, other) = (Some((CLUSTER, 3)), Some((CLUSTER, 2)));
        for (members, stored, state, expected) in [
            // The places at which a run can end, in their order.
            ("vvv", None, "", "Replace(Some(3))"),
            ("vv-", own, "aside", "Replace(None)"),
            ("vv-", None, "aside", "Replace(None)"),
            ("vvl", None, "", "Replace(Some(3))"),
            ("vvl", own, "", "CatchUp(3)"),
            ("vvl", own, "aside", "CatchUp(3)"),
            ("vvl", own, "locked answers", "Promote(3)"),
            ("vvv", own, "", "start it as usual"),
            // Data is moved only on request.
            ("vvv", own, "aside", "Replace(Some(3))"),
            ("vv-", own, "", "which was removed"),
            ("vvv", Some((0xd, 3)), "", "a member of cluster d"),
            ("vvv", None, "unreadable", "without a log"),
            // No option overrides these.
            ("vvv", other, "aside", "holds member 2, which has other"),
            ("vvv", None, "aside answers", "is alive"),
            ("vvl", own, "aside answers", "is alive"),
            ("vvv", own, "aside locked", "another process"),
            ("vvv", None, "default", "has the name m3"),
            ("vv-", None, "default", "other machines"),
        ] {
            let found = chosen(members, stored, state);
            assert!(found.contains(expected), "{members} {state}: {found}");
        }
    }
}
