//! Actions for clusters from `quorate init`: tokens, certificates and the rotation of the CAs.

use conformance::suite::Rng;

use super::{Planned, disk, step};
use crate::operator::advice;
use crate::operator::plan::{Model, one_in};
use crate::operator::world::{Outcome, World, owned, require, retry};

/// Runs `quorate cert` on a member.
fn cert(world: &World, member: usize, arguments: &[&str]) -> Outcome {
    let line = [owned(&["cert"]), owned(arguments), world.options(member)].concat();
    advice::insist(world, &line).map(drop)
}

/// Runs `cert issue` or `cert renew`, with the directory from which the user's client reads.
pub fn write_certificate(world: &World, member: usize, verb: &str, user: &str) -> Outcome {
    let out = format!("--out={}", world.cluster.client_dir(member, user).display());
    cert(world, member, &[verb, user, &out])
}

/// A machine that has left returns with what remains in its directory. Otherwise a new one joins.
pub fn join(model: &mut Model, rng: &mut Rng) -> Planned {
    let through = model.victim(rng);
    let member = model.departed.pop().unwrap_or(model.created);
    let is_new = member == model.created;
    if is_new {
        model.created += 1;
    }
    model.members.push(member);
    let kind = if is_new { "new" } else { "former" };
    step(
        format!("join the {kind} m{member} with a token from m{through}"),
        move |world| {
            if is_new {
                world.new_host();
            }
            world.members.insert(member);
            world.cluster.join(member, through)
        },
    )
}

pub fn leave(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.members.retain(|other| *other != member);
    model.departed.push(member);
    step(format!("let the running m{member} leave"), move |world| {
        advice::insist(world, &[owned(&["leave"]), world.options(member)].concat())?;
        world.members.remove(&member);
        let status = world.cluster[member].until_exit();
        require(
            status == 0,
            format!("m{member} exited with status {status}"),
        )
    })
}

/// The certificates and the configuration survive, so the member rejoins by itself.
pub fn lose_data(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, reboots) = (model.victim(rng), one_in(rng, 2));
    let how = if reboots {
        "start the service"
    } else {
        "repeat its command"
    };
    step(
        format!("delete the data of m{member}, and {how}"),
        move |world| {
            let old = world.id(member)?;
            world.kill(member);
            disk::remove(&world.cluster.data_dir(member))?;
            if reboots {
                world.boot(member);
            } else {
                world.start(member);
            }
            world.await_keys(member)?;
            require(world.id(member)? != old, "it has kept its member ID")
        },
    )
}

/// The new machine takes the number of the lost one.
pub fn replace_machine(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, moves) = (model.victim(rng), one_in(rng, 2));
    let text =
        format!("lose the machine m{member}, and `join --replace` it (new address: {moves})");
    step(text, move |world| {
        world.kill(member);
        world.write_round()?;
        disk::remove(&world.cluster[member].path("m"))?;
        if moves {
            world.cluster[member].change_ports();
        }
        let token = world.cluster[world.other_than(member)].token();
        let line = format!("join {token} --replace {}", world.cluster[member].name);
        world.cluster.set_up(member, &line)
    })
}

pub fn set_aside(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(format!("`join --set-aside` on m{member}"), move |world| {
        let old = world.id(member)?;
        world.take_down(member)?;
        advice::rejoin(world, member, "quorate join --set-aside")?;
        require(world.id(member)? != old, "it has kept its member ID")
    })
}

pub fn change_address(model: &mut Model, rng: &mut Rng) -> Planned {
    let (member, host) = (model.victim(rng), 100 + rng.below(100) as u8);
    step(
        format!("`join --move` m{member} to 127.0.0.{host}"),
        move |world| {
            let old = world.id(member)?;
            world.stop(member)?;
            world.cluster[member].spawn_moved(host);
            world.await_keys(member)?;
            let id = retry("the cluster lists the new address", || world.id(member))?;
            require(id == old, "it has a new member ID")
        },
    )
}

pub fn replace_certificate(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("revoke and replace a certificate on m{member}"),
        move |world| {
            world.revoked.extend(world.cluster.identity(member, "app"));
            cert(world, member, &["revoke", "app"])?;
            disk::remove(&world.cluster.client_dir(member, "app"))?;
            write_certificate(world, member, "issue", "app")
        },
    )
}

/// Begins or finishes a rotation, so that other actions happen during one.
pub fn rotate_ca(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    model.is_rotating = !model.is_rotating;
    if model.is_rotating {
        return step(format!("begin a CA rotation on m{member}"), move |world| {
            cert(world, member, &["rotate-ca"])
        });
    }
    step(
        format!("finish the CA rotation on m{member}"),
        move |world| {
            // This begins again if a member was removed meanwhile.
            cert(world, member, &["rotate-ca"])?;
            // The clients restart, as the command advises.
            world.stop_load();
            for user in [&world.app, &world.guest] {
                user.disconnect();
            }
            for user in ["app", "guest"] {
                write_certificate(world, member, "renew", user)?;
            }
            world.start_load();
            retry("the clients use their new files", || {
                for user in [&world.root, &world.app, &world.guest] {
                    user.disconnect();
                }
                for user in ["app", "guest"] {
                    let identity = world.cluster.identity(member, user).ok_or("no TLS")?;
                    identity.status(world.cluster.address(member), "GET /version");
                }
                cert(world, member, &["rotate-ca", "--finish"])
            })
        },
    )
}
