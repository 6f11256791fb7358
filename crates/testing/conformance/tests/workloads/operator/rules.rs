//! The seven rules that keep one cluster from becoming two. A violation names its rule.

use std::fmt::Display;
use std::time::{Duration, Instant};

use conformance::grpc;
use proto::etcdserverpb as pb;

use super::advice;
use super::data::Keys;
use super::world::{Outcome, World, require, retry};

/// Time for which the test looks for something that must not happen. Members survey each second.
pub const WATCH: Duration = Duration::from_millis(2_500);
const PAUSE: Duration = Duration::from_millis(250);
/// The prefix of the keys that only outsiders have.
const OUTSIDE: &str = "/outside/";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    NoNewCluster = 1,
    ReplacedStops,
    CopyIsHarmless,
    NeighborsStayApart,
    KeepsWorking,
    StatusIsTrue,
    AdviceWorks,
}

impl Rule {
    pub fn broken(self, why: impl Display) -> String {
        let text = match self {
            Rule::NoNewCluster => "a former member founds no cluster",
            Rule::ReplacedStops => "a replaced cluster stops",
            Rule::CopyIsHarmless => "a copy never harms the original",
            Rule::NeighborsStayApart => "unrelated clusters neither merge nor block each other",
            Rule::KeepsWorking => "no command stops a working cluster",
            Rule::StatusIsTrue => "status is true",
            Rule::AdviceWorks => "advice works",
        };
        format!("rule {} ({text}): {why}", self as u8)
    }

    /// Attributes a failure to this rule.
    pub fn check<T>(self, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|why| self.broken(why))
    }
}

/// Repeats a check until the time is over. The last one begins after that.
pub fn throughout(time: Duration, mut check: impl FnMut() -> Outcome) -> Outcome {
    let begun = Instant::now();
    while begun.elapsed() < time {
        check()?;
        std::thread::sleep(PAUSE);
    }
    check()
}

/// No member has exited, and the cluster commits a round. Returns its revision.
pub fn cluster_works(world: &mut World, rule: Rule) -> Outcome<i64> {
    for member in world.serving() {
        if let Some(status) = world.cluster[member].exit_status() {
            return Err(rule.broken(format!("m{member} exited with status {status}")));
        }
    }
    world
        .write_round()
        .map_err(|why| rule.broken(format!("the cluster does not commit: {why}")))
}

/// All members are in one cluster, whose ID only a recovery or a restore changes.
pub fn one_cluster(world: &mut World) -> Outcome {
    for member in world.serving() {
        let found = world.cluster_id_of(member)?;
        let expected = *world.cluster_id.get_or_insert(found);
        let rule = match [found, expected]
            .iter()
            .any(|id| world.former_ids.contains(id))
        {
            true => Rule::ReplacedStops,
            false => Rule::NoNewCluster,
        };
        rule.check(require(
            found == expected,
            format!("m{member} is in cluster {found:x}, not in {expected:x}"),
        ))?;
    }
    Ok(())
}

/// A started process acknowledges no write during [`WATCH`], or exits.
pub fn stays_out_of_service(world: &mut World, host: usize) -> Outcome {
    let begun = Instant::now();
    while begun.elapsed() < WATCH && !world.cluster.has_ended(host) {
        require(
            !world.acknowledges(host),
            format!("m{host} acknowledges writes"),
        )?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// A member of a replaced cluster exits, or stores its fence and waits, as with `auto`. In both
/// cases it says why.
pub fn stops_beside_successor(world: &mut World, old: usize, successor: usize) -> Outcome {
    let stopped = retry(&format!("the replaced m{old} stops"), || {
        // `status` may see the successor before the member does.
        let is_fenced = world.cluster.data_dir(old).join("member/fenced").exists();
        let waits = is_fenced && advice::reports_conflict(world, old);
        require(waits || world.cluster.has_ended(old), "it runs")
    });
    if world.acknowledges(old) && world.acknowledges(successor) {
        return Err(Rule::ReplacedStops.broken(format!(
            "the replaced m{old} and the recovered m{successor} both acknowledge writes"
        )));
    }
    Rule::ReplacedStops.check(stopped)?;
    if !world.cluster.has_ended(old) {
        return Ok(());
    }

    let (status, log) = (
        world.cluster[old].exit_status(),
        world.cluster[old].last_log(),
    );
    let last_line = log.lines().last().unwrap_or_default();
    Rule::ReplacedStops.check(require(
        status == Some(1) && log.contains("was replaced by cluster"),
        format!("m{old} has exited with {status:?}, and names no successor: {last_line}"),
    ))
}

/// A copy or an unrelated cluster that runs during the later steps.
#[derive(Clone)]
pub struct Outsider {
    rule: Rule,
    hosts: Vec<usize>,
    keys: Keys,
}

/// Writes a key to another cluster, and records what it has. It takes the place of an earlier one
/// of its kind, which bounds the number of processes.
pub fn add_outsider(world: &mut World, rule: Rule, hosts: &[usize]) -> Outcome {
    stop_outsider(world, rule);
    for host in hosts {
        rule.check(world.await_keys(*host))?;
    }
    let put = grpc::put_request(format!("{OUTSIDE}m{}", hosts[0]), "");
    rule.check(retry("the other cluster accepts a write", || {
        world.call::<_, pb::PutResponse>(hosts[0], grpc::PUT, &put)
    }))?;
    let keys = rule.check(world.await_keys(hosts[0]))?;
    world.outsiders.push(Outsider {
        rule,
        hosts: hosts.to_vec(),
        keys,
    });
    outsiders_stay_apart(world)
}

pub fn stop_outsider(world: &mut World, rule: Rule) {
    if let Some(index) = world.outsiders.iter().position(|other| other.rule == rule) {
        for host in world.outsiders.remove(index).hosts {
            world.kill(host);
        }
    }
}

/// Each outsider serves, and shares neither writes nor members with the cluster.
pub fn outsiders_stay_apart(world: &mut World) -> Outcome {
    for outsider in world.outsiders.clone() {
        outsider.rule.check(stays_apart(world, &outsider))?;
    }
    Ok(())
}

fn stays_apart(world: &mut World, outsider: &Outsider) -> Outcome {
    let host = outsider.hosts[0];
    let ours = world.await_keys(world.sound()[0])?;
    require(
        !ours.contains_key(&format!("{OUTSIDE}m{host}")),
        format!("a write to m{host} has reached the cluster"),
    )?;
    require(
        world.await_keys(host)? == outsider.keys,
        format!("the keys of m{host} have changed"),
    )?;
    let listed: pb::MemberListResponse = retry("the other member list", || {
        world.call(host, grpc::MEMBER_LIST, &pb::MemberListRequest::default())
    })?;
    require(
        listed.members.len() == outsider.hosts.len(),
        format!("m{host} lists {:?}", listed.members),
    )
}
