//! Turns a seed into steps. The steps depend only on the [`Model`], never on what processes do.

use std::collections::BTreeSet;
use std::ops::Range;

use conformance::suite::Dice;

use super::actions::{ACTIONS, Action, NOT_WITH_AUTO};
use super::world::{Outcome, World};

/// Number of random steps. More follow while a member is down or diverged.
const STEPS: u64 = 6;
/// Seeds that never use `auto`, `recover` or `leave`. The regression seeds of CI and of
/// `scripts/long-tests.sh` are among them, and keep the steps for which they were chosen.
const FROZEN: [Range<u64>; 2] = [0..2_500, 441_928_470..441_928_540];

/// How the first three members come to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// All are in `--initial-cluster`.
    Static,
    /// m0 starts alone and the others are added, as with kubeadm.
    Grown,
    /// Like `Static`, but they run etcd.
    Etcd,
    /// All have `--initial-cluster-state=auto`, and each start lists the current members.
    Auto,
}

/// The choices that hold for a whole run.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub origin: Origin,
    /// The cluster version stays at 3.5, so that members can be rolled back to etcd.
    pub stays_at_3_5: bool,
    /// `--corrupt-check-time=1s`.
    pub compares_often: bool,
    /// `--strict-reconfig-check`. It delays most membership changes by five seconds.
    pub is_strict: bool,
    /// Members keep little of their log, so that followers get snapshots.
    pub has_short_log: bool,
    /// Tools log in as root with a password. Otherwise their certificate names root.
    pub uses_password: bool,
}

/// What the operator knows between two steps. Members are numbered in order of creation.
#[derive(Debug)]
pub struct Model {
    pub settings: Settings,
    /// The seed is not in [`FROZEN`].
    pub has_all_actions: bool,
    pub members: Vec<usize>,
    pub created: usize,
    /// The members that run etcd.
    pub etcd: BTreeSet<usize>,
    pub down: Option<usize>,
    /// The member with a wrong value behind valid checksums.
    pub diverged: Option<usize>,
}

impl Model {
    pub fn is_auto(&self) -> bool {
        self.settings.origin == Origin::Auto
    }

    /// Whether the others have a quorum while one member is stopped.
    pub fn has_spare(&self) -> bool {
        self.members.len() >= 3
    }

    /// Whether all members run and have the right data.
    pub fn is_healthy(&self) -> bool {
        self.down.is_none() && self.diverged.is_none()
    }

    /// The members that run Quorate and have the right data.
    pub fn ours(&self) -> Vec<usize> {
        let is_ours =
            |member: &usize| !self.etcd.contains(member) && self.diverged != Some(*member);
        self.members.iter().copied().filter(is_ours).collect()
    }

    /// Whether [`Model::victim`] has a member to return.
    pub fn has_victim(&self) -> bool {
        self.has_spare() && !self.ours().is_empty()
    }

    /// A member of Quorate for an action that stops it and leaves it running: the one that is down,
    /// if there is one.
    pub fn victim(&mut self, dice: &mut Dice) -> usize {
        self.down.take().unwrap_or_else(|| pick(dice, &self.ours()))
    }
}

/// Carries out a step.
pub type Run = Box<dyn FnOnce(&mut World) -> Outcome>;

pub struct Step {
    pub action: &'static str,
    pub text: String,
    pub under_load: bool,
    /// The history is compacted before the checks.
    pub compacts: bool,
    pub run: Run,
}

pub struct Plan {
    pub settings: Settings,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn new(seed: u64) -> Plan {
        let dice = &mut dice_for(seed, 0, "settings");
        let origins = [Origin::Static, Origin::Grown];
        let origin = pick(dice, &[&origins[..], &origins, &[Origin::Etcd]].concat());
        let has_all_actions = !FROZEN.iter().any(|seeds| seeds.contains(&seed));
        let origin = if has_all_actions && seed % 4 == 3 {
            Origin::Auto
        } else {
            origin
        };
        let settings = Settings {
            origin,
            stays_at_3_5: one_in(dice, 2) || origin == Origin::Etcd,
            compares_often: one_in(dice, 2),
            is_strict: one_in(dice, 5),
            has_short_log: one_in(dice, 2),
            uses_password: one_in(dice, 2),
        };
        let mut model = Model {
            settings,
            has_all_actions,
            members: vec![0, 1, 2],
            created: 3,
            etcd: (0..3).filter(|_| origin == Origin::Etcd).collect(),
            down: None,
            diverged: None,
        };
        let mut steps = Vec::new();
        for number in 0.. {
            if number >= STEPS && model.is_healthy() {
                break;
            }
            // Each action draws its own lots, so a new one changes only the steps that it wins.
            let lowest_lot = |action: &&Action| {
                let mut dice = dice_for(seed, number, action.name);
                (0..action.weight).map(|_| dice.roll()).min()
            };
            let possible = ACTIONS.iter().filter(|action| {
                (action.applies)(&model)
                    && !(model.is_auto() && NOT_WITH_AUTO.contains(&action.name))
            });
            let action = possible.min_by_key(lowest_lot).expect("an action applies");
            let dice = &mut dice_for(seed, number, "arguments");
            let compacts = one_in(dice, 5);
            let (text, run) = (action.plan)(&mut model, dice);
            steps.push(Step {
                action: action.name,
                text,
                under_load: action.under_load,
                compacts,
                run,
            });
        }
        Plan { settings, steps }
    }
}

/// An independent generator for one purpose in one step.
fn dice_for(seed: u64, step: u64, purpose: &str) -> Dice {
    let parts = [step].into_iter().chain(purpose.bytes().map(u64::from));
    Dice(parts.fold(seed, |state, part| Dice(state).roll() ^ part))
}

pub fn pick<T: Copy>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.below(choices.len() as u64) as usize]
}

pub fn one_in(dice: &mut Dice, count: u64) -> bool {
    dice.below(count) == 0
}
