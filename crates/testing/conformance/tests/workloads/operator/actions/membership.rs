//! The bootstrap, and actions that change the member list.

use conformance::suite::Dice;

use super::{Planned, step};
use crate::operator::advice;
use crate::operator::plan::{Model, Origin, one_in};
use crate::operator::world::{Addresses, DNS_USER, Outcome, ROOT_USER, World, require, retry};

/// Starts three members, and enables authentication.
pub fn bootstrap(world: &mut World) -> Outcome {
    let origin = world.settings.origin;
    let count = if origin == Origin::Grown { 1 } else { 3 };
    let founders: Vec<_> = (0..count).map(|_| world.new_host()).collect();
    for host in &mut world.hosts {
        host.initial_cluster.clone_from(&founders);
        host.runs_etcd = origin == Origin::Etcd;
    }
    world.members.extend(&founders);
    world.bring_up(&founders)?;
    // Ids depend on the ports, and some choices of a member on the order of ids. So m0 gets the lowest.
    let ids = founders.iter().map(|founder| world.id(*founder));
    let ids = ids.collect::<Outcome<Vec<_>>>()?;
    let mut hosts: Vec<_> = ids.into_iter().zip(world.hosts.drain(..)).collect();
    hosts.sort_by_key(|(id, _)| *id);
    world.hosts.extend(hosts.into_iter().map(|(_, host)| host));

    for line in [
        &format!("user add {ROOT_USER}"),
        "user grant-role root root",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user add app --no-password",
        "user grant-role app app",
        "user add guest --no-password",
        "role add dns",
        "role grant-permission dns read services/ --prefix",
        &format!("user add {DNS_USER}"),
        "user grant-role dns dns",
        "auth enable",
    ] {
        world.etcdctl(
            0,
            &line.split(' ').collect::<Vec<_>>(),
            Some("already exists"),
        )?;
    }
    world.write_round()?;
    (count..3).try_for_each(|_| add_member(world, true))
}

pub fn add(model: &mut Model, dice: &mut Dice) -> Planned {
    let (member, is_learner) = (model.created, one_in(dice, 2));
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
        world.hosts[member].name.clone(),
        world.hosts[member].peer_url(),
    );
    let learner = format!("--learner={is_learner}");
    let add = ["member", "add", &name, "--peer-urls", &url, &learner];
    world.etcdctl(through, &add, Some("already exists"))?;
    // The new member takes the list from any other one. A sole member has no quorum by now.
    for other in world.sound() {
        retry(&format!("m{other} lists m{member}"), || {
            world.lists(other, &url)
        })?;
    }
    world.members.insert(member);
    world.hosts[member].initial_cluster = world.members.iter().copied().collect();
    world.hosts[member].joins = true;
    world.start(member);
    if is_learner {
        let id = format!("{:x}", world.id(member)?);
        retry("the promotion", || {
            // A follower does not forward the identity of the caller.
            let promoted = world.try_etcdctl(world.leader()?, &["member", "promote", &id]);
            // The response may be lost.
            let has_learner = world.member_list()?.iter().any(|m| m.is_learner);
            if has_learner {
                promoted.and(Err("it is a learner".into()))
            } else {
                Ok(())
            }
        })?;
    }
    world.await_keys(member).map(drop)
}

pub fn remove(model: &mut Model, dice: &mut Dice) -> Planned {
    let member = model.victim(dice);
    model.members.retain(|other| *other != member);
    step(format!("remove m{member}"), move |world| {
        let id = format!("{:x}", world.id(member)?);
        let remove = ["member", "remove", &id];
        world.etcdctl(world.other_than(member), &remove, Some("member not found"))?;
        world.members.remove(&member);
        if !world.hosts[member].is_started() {
            world.hosts[member].flags.clear();
            world.start(member);
        }
        let host = &mut world.hosts[member];
        retry(&format!("the removed m{member} exits"), || {
            host.exit_status().ok_or("it runs")
        })?;
        world.stop(member)
    })
}

pub fn leave(model: &mut Model, dice: &mut Dice) -> Planned {
    let member = model.victim(dice);
    model.members.retain(|other| *other != member);
    step(format!("let m{member} leave"), move |world| {
        let line = [
            vec!["leave".into()],
            world.credentials(),
            world.options(member),
        ]
        .concat();
        // The second run finds nothing left to do.
        (0..2).try_for_each(|_| advice::insist(world, &line).map(drop))?;
        world.members.remove(&member);
        let has_data = world.hosts[member].data_dir().join("member").exists();
        require(
            !has_data,
            format!("the data of m{member} is still in place"),
        )?;
        world.stop(member)
    })
}

pub fn rejoin(model: &mut Model, dice: &mut Dice) -> Planned {
    let member = model.victim(dice);
    step(format!("rejoin m{member}"), move |world| {
        world.take_down(member)?;
        advice::rejoin(world, member, advice::REPLACE)
    })
}

pub fn change_addresses(model: &mut Model, dice: &mut Dice) -> Planned {
    let (member, forgets) = (model.victim(dice), one_in(dice, 2));
    let how = if forgets { "without" } else { "after" };
    step(
        format!("change the addresses of m{member}, {how} `member update`"),
        move |world| {
            world.take_down(member)?;
            let (id, through) = (format!("{:x}", world.id(member)?), world.other_than(member));
            world.hosts[member].at = Addresses::free();
            if !forgets {
                let url = world.hosts[member].peer_url();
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
