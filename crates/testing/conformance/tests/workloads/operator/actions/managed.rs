//! Actions for clusters from `quorate init`: tokens, certificates and the rotation of the CAs.

use conformance::suite::Rng;

use super::{Planned, disk, step};
use crate::operator::advice;
use crate::operator::plan::Model;
use crate::operator::world::{Outcome, World, owned, require};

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

/// The certificates and the configuration survive.
pub fn lose_data(model: &mut Model, rng: &mut Rng) -> Planned {
    let member = model.victim(rng);
    step(
        format!("delete the data of m{member}, and rejoin it"),
        move |world| {
            world.kill(member);
            disk::remove(&world.cluster.data_dir(member))?;
            let endpoints = world.endpoints(&[world.other_than(member)]);
            advice::rejoin(world, member, &format!("quorate rejoin {endpoints}"))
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
            for user in ["app", "guest"] {
                write_certificate(world, member, "renew", user)?;
            }
            cert(world, member, &["rotate-ca", "--finish"])
        },
    )
}
