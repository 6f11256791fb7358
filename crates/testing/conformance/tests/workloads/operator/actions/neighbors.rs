//! Unrelated clusters on the same network. Except beside `init`, they share the cluster's CA.

use conformance::suite::Rng;

use super::{Planned, membership, step};
use crate::operator::plan::Model;
use crate::operator::rules::{self, Rule};

const RULE: Rule = Rule::NeighborsStayApart;

/// Two empty members with `auto`, whose list has a third address that is left over.
pub fn with_stale_list(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.created += 2;
    step(
        format!("found a neighbor that also lists m{member}"),
        move |world| {
            let hosts = [world.new_trial_host(), world.new_trial_host()];
            let listed = world.cluster.cluster_of(&[hosts[0], hosts[1], member]);
            for host in hosts {
                world.cluster[host].set_initial_cluster(&listed, "auto");
                world
                    .cluster
                    .start_with(host, &["--initial-cluster-token=staging"]);
            }
            rules::add_outsider(world, RULE, &hosts)
        },
    )
}

/// As is usual with etcd, nobody edits `--initial-cluster` after the removal.
pub fn on_former_host(model: &mut Model, rng: &mut Rng) -> Planned {
    let removed = model.victim(rng);
    model.members = model.others(removed);
    model.created += 1;
    let restarted = model.victim(rng);
    let text = format!("reuse the host of m{removed} for a neighbor, and restart m{restarted}");
    step(text, move |world| {
        membership::remove_member(world, removed)?;
        // A member that still listed the address would take the neighbor for a wiped founder.
        for member in world.serving() {
            world.await_keys(member)?;
        }
        let host = world.new_trial_host();
        world.take_peer_address(host, removed);
        world.cluster[host]
            .flags
            .push("--initial-cluster-token=testing".into());
        world.start(host);
        rules::add_outsider(world, RULE, &[host])?;
        world.stop(restarted)?;
        world.cluster[restarted].flags.clear();
        world.still_listed = Some(removed);
        RULE.check(world.bring_up(&[restarted]))?;
        world.still_listed = None;
        Ok(())
    })
}
