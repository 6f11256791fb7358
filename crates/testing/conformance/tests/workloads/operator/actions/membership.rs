//! The bootstrap, and actions that change the member list.

use std::collections::BTreeMap;

use conformance::suite::Rng;

use super::{Planned, managed, step};
use crate::operator::advice;
use crate::operator::plan::{Model, one_in};
use crate::operator::rules::{self, Rule};
use crate::operator::world::{DNS_USER, Host, Outcome, World, require, retry};

/// Starts the cluster of the settings, and creates the clients' users.
pub fn bootstrap(world: &mut World) -> Outcome {
    let settings = world.settings;
    let founders = world.cluster.present();
    // The members are renumbered below, so their names have no number.
    for member in &mut world.cluster.members {
        member.name = format!("n{}", member.peer);
    }
    world.cluster.form()?;
    world.members.extend(&founders);
    for number in world.cluster.present() {
        // From now on, `World::start` provides them.
        world.cluster[number].bootstrap_flags.clear();
        let joins = world.cluster[number].is_replica;
        let initial_cluster = if joins {
            (0..=number).collect()
        } else {
            founders.clone()
        };
        world.hosts.push(Host {
            initial_cluster,
            joins,
            is_trial: false,
        });
    }
    if !settings.is_managed() {
        sort_by_id(world, founders.len())?;
    }
    if settings.cluster.tls {
        world.cluster.issue("app");
        world.cluster.issue("guest");
    }
    if settings.cluster.users {
        add_users(world)?;
    }
    world.write_round()?;
    (founders.len()..settings.cluster.voters).try_for_each(|_| add_member(world, true))
}

/// IDs depend on the ports, and some choices of a member on the order of IDs. So m0 gets the lowest,
/// except that the members that run etcd stay first.
fn sort_by_id(world: &mut World, count: usize) -> Outcome {
    let mut ids = BTreeMap::new();
    for member in 0..count {
        ids.insert(world.cluster[member].peer, world.id(member)?);
    }
    world.cluster.members[..count].sort_by_key(|member| (!member.runs_etcd(), ids[&member.peer]));
    Ok(())
}

fn add_users(world: &World) -> Outcome {
    for line in [
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user add app --no-password",
        "user grant-role app app",
        "user add guest --no-password",
        "role add dns",
        "role grant-permission dns read services/ --prefix",
        &format!("user add {DNS_USER}"),
        "user grant-role dns dns",
    ] {
        world.etcdctl(
            0,
            &line.split(' ').collect::<Vec<_>>(),
            Some("already exists"),
        )?;
    }
    if world.settings.is_managed() {
        for user in ["app", "guest"] {
            managed::write_certificate(world, 0, "issue", user)?;
        }
    }
    Ok(())
}

pub fn add(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.created;
    // At cluster version 3.5, a read replica takes the only place for a learner.
    let has_room = !model.settings.stays_at_3_5 || model.settings.cluster.read_replicas == 0;
    let is_learner = one_in(rng, 2) && has_room;
    model.created += 1;
    model.members.push(member);
    let role = if is_learner { "learner" } else { "voter" };
    step(format!("add m{member} as a {role}"), move |world| {
        add_member(world, is_learner)
    })
}

fn add_member(world: &mut World, is_learner: bool) -> Outcome {
    let member = world.new_host();
    let through = world.other_than(member);
    let (name, url) = (
        world.cluster[member].name.clone(),
        world.cluster[member].peer_url(),
    );
    let learner = format!("--learner={is_learner}");
    let add = ["member", "add", &name, "--peer-urls", &url, &learner];
    world.etcdctl(through, &add, Some("already exists"))?;
    // The new member takes the list from any other one. A sole member has no quorum by now.
    for other in world.serving() {
        retry(&format!("m{other} lists m{member}"), || {
            world.lists(other, &url)
        })?;
    }
    world.members.insert(member);
    world.hosts[member].initial_cluster = world.serving();
    world.hosts[member].initial_cluster.push(member);
    world.hosts[member].joins = true;
    world.start(member);
    if is_learner {
        let id = format!("{:x}", world.id(member)?);
        retry("the promotion", || {
            // A follower does not forward the identity of the caller.
            let promoted = world.try_etcdctl(world.leader()?, &["member", "promote", &id]);
            // The response may be lost.
            let has_learner = world
                .member_list()?
                .iter()
                .any(|m| m.is_learner && m.peer_ur_ls.contains(&url));
            if has_learner {
                promoted.and(Err("it is a learner".into()))
            } else {
                Ok(())
            }
        })?;
    }
    world.await_keys(member).map(drop)
}

pub fn remove(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.members.retain(|other| *other != member);
    step(format!("remove m{member}"), move |world| {
        remove_member(world, member)
    })
}

pub(super) fn remove_member(world: &mut World, member: usize) -> Outcome {
    let id = format!("{:x}", world.id(member)?);
    let remove = ["member", "remove", &id];
    world.etcdctl(world.other_than(member), &remove, Some("member not found"))?;
    world.members.remove(&member);
    if !world.cluster[member].is_started() {
        world.cluster[member].flags.clear();
        world.start(member);
    }
    let host = &mut world.cluster[member];
    retry(&format!("the removed m{member} exits"), || {
        host.exit_status().ok_or("it runs")
    })?;
    world.stop(member)
}

/// The command line of `quorate leave` on a host.
pub(super) fn leave_line(world: &World, host: usize) -> Vec<String> {
    let mut line = vec!["leave".to_owned()];
    // `--dir` provides the credentials.
    if !world.settings.is_managed() {
        line.extend(world.credentials(host));
    }
    line.extend(world.options(host));
    line
}

pub fn leave(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.members.retain(|other| *other != member);
    step(format!("let m{member} leave"), move |world| {
        let line = leave_line(world, member);
        // The second run finds nothing left to do.
        (0..2).try_for_each(|_| advice::insist(world, &line).map(drop))?;
        let has_data = world.cluster[member].data_dir().join("member").exists();
        require(
            !has_data,
            format!("the data of m{member} is still in place"),
        )?;
        world.stop(member)?;
        // Its supervisor starts it again, with the same options.
        world.start(member);
        Rule::NoNewCluster.check(rules::stays_out_of_service(world, member))?;
        world.kill(member);
        world.members.remove(&member);
        Ok(())
    })
}

pub fn rejoin(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(format!("rejoin m{member}"), move |world| {
        world.take_down(member)?;
        advice::rejoin(world, member, advice::REPLACE)
    })
}

pub fn change_addresses(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, forgets) = (model.victim(rng), one_in(rng, 2));
    let how = if forgets { "without" } else { "after" };
    step(
        format!("change the addresses of m{member}, {how} `member update`"),
        move |world| {
            world.take_down(member)?;
            let (id, through) = (format!("{:x}", world.id(member)?), world.other_than(member));
            world.cluster[member].change_ports();
            if !forgets {
                let url = world.cluster[member].peer_url();
                world.etcdctl(
                    through,
                    &["member", "update", &id, "--peer-urls", &url],
                    None,
                )?;
            }
            world.start(member);
            if forgets {
                advice::update_peer_url(world, member, through)?;
            }
            world.await_keys(member).map(drop)
        },
    )
}
