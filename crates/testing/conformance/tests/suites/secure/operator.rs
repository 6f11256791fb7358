//! Random operations on a managed cluster. After each, every member has every acknowledged write,
//! accepts the current client certificate, and rejects the revoked ones.

use conformance::suite::{self, Dice};

use super::*;

#[derive(Clone, Copy, Debug)]
enum Action {
    Join,
    Leave,
    Kill,
    WipeAndRejoin,
    Recover,
    ReplaceCertificate,
    /// Begins or finishes a rotation, so that other actions happen during one.
    RotateCa,
}

use Action::*;

const ACTIONS: [Action; 8] = [
    Join,
    Leave,
    Kill,
    WipeAndRejoin,
    Recover,
    ReplaceCertificate,
    RotateCa,
    RotateCa,
];

struct World {
    dice: Dice,
    /// The first one is the subject of the next action.
    nodes: Vec<Member>,
    /// Machines that have left, with what remains in their directories.
    spare: Vec<Member>,
    client_dir: tempfile::TempDir,
    revoked: Vec<Identity>,
    written: Vec<String>,
    is_rotating: bool,
}

impl World {
    fn cert(&self, line: &str) {
        let mut command = self.nodes[0].quorate(&format!("cert {line} --dir m --out"));
        ok(command.arg(self.client_dir.path()));
    }

    fn act(&mut self, action: Action) {
        let needed = match action {
            WipeAndRejoin => 3,
            Leave | Recover => 2,
            _ => 1,
        };
        while self.nodes.len() < needed {
            self.act(Join);
        }
        let count = self.nodes.len();
        self.nodes.swap(0, self.dice.below(count as u64) as usize);
        println!(
            "{action:?} at {}, one of {count}",
            self.nodes[0].peer_socket()
        );
        match action {
            Join if count > 3 => self.act(Leave),
            Join => {
                let mut node = self
                    .spare
                    .pop()
                    .unwrap_or_else(|| Member::at(count as u8 + 1));
                node.join(&self.nodes[0]);
                self.nodes.push(node);
            }
            Leave => {
                let mut node = self.nodes.remove(0);
                node.ok("leave --dir m");
                assert_eq!(node.until_exit(), 0);
                self.spare.push(node);
            }
            Kill => {
                let killed = &mut self.nodes[..=self.dice.below(count as u64) as usize];
                killed.iter_mut().for_each(Member::respawn);
                killed.iter_mut().for_each(|node| drop(node.ready()));
            }
            WipeAndRejoin => {
                let line = format!("rejoin --endpoints https://{}", self.nodes[1].socket());
                self.nodes[0].kill();
                self.nodes[0].delete("m/data");
                self.nodes[0].rejoin(&line);
            }
            Recover => {
                self.nodes.iter_mut().for_each(Member::kill);
                let line = recovery::recover(&mut self.nodes[0]);
                self.nodes[1..]
                    .iter_mut()
                    .for_each(|node| node.rejoin(&line));
            }
            ReplaceCertificate => {
                self.revoked.push(Identity::client(self.client_dir.path()));
                self.nodes[0].ok("cert revoke shop --dir m");
                self.client_dir = tempfile::tempdir().expect("a directory");
                self.cert("issue shop");
            }
            RotateCa if self.is_rotating => {
                self.cert("renew shop");
                self.nodes[0].ok("cert rotate-ca --finish --dir m");
                self.is_rotating = false;
            }
            RotateCa => {
                self.nodes[0].ok("cert rotate-ca --dir m");
                self.is_rotating = true;
            }
        }
        self.check();
    }

    fn check(&mut self) {
        let client = Identity::client(self.client_dir.path());
        for node in &self.nodes {
            let key = format!("/shop/{:04}", self.written.len());
            // The action may have caused an election.
            wait::until(LIMIT, "a write", || client.put(node, &key).is_ok());
            self.written.push(key);
        }
        for node in &self.nodes {
            let keys = node.ctl("get /shop/ --prefix --keys-only");
            assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), self.written);
            assert_eq!(node.member_count(), self.nodes.len());
            wait::until(LIMIT, "revocations", || {
                self.revoked.iter().all(|old| old.is_locked_out(node))
            });
        }
    }
}

/// Takes each action `rounds` times, in a random order.
fn operate(seed: u64, rounds: usize) {
    println!("QUORATE_SEED={seed}");
    let mut world = World {
        dice: Dice(seed),
        nodes: cluster::<1>("").into(),
        spare: Vec::new(),
        client_dir: tempfile::tempdir().expect("a directory"),
        revoked: Vec::new(),
        written: Vec::new(),
        is_rotating: false,
    };
    world.cert("issue shop --readwrite /shop/");
    let mut actions = ACTIONS.repeat(rounds);
    actions.sort_by_cached_key(|_| world.dice.roll());
    actions.into_iter().for_each(|action| world.act(action));
    world.nodes[0].until_healthy();
}

#[test]
fn a_fixed_sequence_of_operations_loses_no_write() {
    operate(1, 1);
}

#[test]
#[ignore = "takes minutes, with fresh seeds"]
fn any_sequence_of_operations_loses_no_write() {
    for seed in (suite::seed()..).take(suite::number("QUORATE_SEEDS", 1) as usize) {
        operate(seed, 3);
    }
}
