//! Turns a seed into steps. The steps depend only on the [`Model`], never on what processes do.

use std::collections::BTreeSet;

use conformance::suite::Rng;

use super::actions::{ACTIONS, Action};
use super::settings::Settings;
use super::world::{Outcome, World};

/// Number of random steps. More follow while a member is down or diverged.
const STEPS: u64 = 6;
/// With `init`, a CA rotation alone takes two steps.
const MANAGED_STEPS: u64 = 8;

/// What the operator knows between two steps. Members are numbered in order of creation.
#[derive(Debug)]
pub struct Model {
    pub settings: Settings,
    /// The voters.
    pub members: Vec<usize>,
    pub created: usize,
    /// The members that run etcd.
    pub etcd: BTreeSet<usize>,
    pub down: Option<usize>,
    /// The member with a wrong value behind valid checksums.
    pub diverged: Option<usize>,
    pub has_witness: bool,
    /// The machines that have left a cluster from `init`.
    pub departed: Vec<usize>,
    /// A CA rotation has begun, and is not finished.
    pub is_rotating: bool,
    /// Volume snapshots were restored, so only the operator can choose a backup timeline.
    pub has_rolled_back: bool,
}

impl Model {
    pub fn new(settings: Settings) -> Model {
        let cluster = settings.cluster;
        Model {
            settings,
            members: (0..cluster.voters).collect(),
            created: cluster.voters + cluster.read_replicas,
            etcd: (0..cluster.etcd_members).collect(),
            has_witness: cluster.witness,
            departed: Vec::new(),
            is_rotating: false,
            has_rolled_back: false,
            down: None,
            diverged: None,
        }
    }

    /// Whether the action can be the next step.
    pub fn permits(&self, action: &Action) -> bool {
        let mut excluded = action.not_with.iter();
        (action.applies)(self) && !excluded.any(|feature| feature.is_in(&self.settings))
    }

    /// Whether the others have a quorum while one member is stopped.
    pub fn has_spare(&self) -> bool {
        self.members.len() >= 3 || self.has_witness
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

    /// Those of [`Model::ours`] that are not down.
    pub fn running(&self) -> Vec<usize> {
        let mut running = self.ours();
        running.retain(|member| self.down != Some(*member));
        running
    }

    /// The voters except one.
    pub fn others(&self, member: usize) -> Vec<usize> {
        let mut others = self.members.clone();
        others.retain(|other| *other != member);
        others
    }

    /// Whether [`Model::victim`] has a member to return.
    pub fn has_victim(&self) -> bool {
        self.has_spare() && !self.ours().is_empty()
    }

    /// A member of Quorate for an action that stops it and leaves it running: the one that is down,
    /// if there is one.
    pub fn victim(&mut self, rng: &mut Rng) -> usize {
        self.down.take().unwrap_or_else(|| pick(rng, &self.ours()))
    }
}

/// Carries out a step.
pub type Run = Box<dyn FnOnce(&mut World) -> Outcome + Send>;

pub struct Step {
    pub action: &'static str,
    pub text: String,
    /// The random state from which the action has drawn its arguments.
    pub arguments: u64,
    pub under_load: bool,
    /// The history is compacted before the checks.
    pub compacts: bool,
    /// The member that is killed after the checks, if `status` says that one may fail.
    pub victim: Option<usize>,
    pub run: Run,
}

impl Step {
    /// Plans an action, and applies it to the model.
    pub fn new(action: &Action, model: &mut Model, arguments: u64) -> Step {
        let (text, run) = (action.plan)(model, &mut Rng(arguments));
        Step {
            action: action.name,
            text,
            arguments,
            under_load: action.under_load,
            compacts: false,
            victim: None,
            run,
        }
    }
}

pub struct Plan {
    pub settings: Settings,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn new(seed: u64) -> Plan {
        let settings = Settings::new(seed);
        let count = if settings.is_managed() {
            MANAGED_STEPS
        } else {
            STEPS
        };
        let mut model = Model::new(settings);
        let mut steps = Vec::new();
        for number in 0.. {
            if number >= count && model.is_healthy() {
                break;
            }
            // Each action draws its own lots, so a new one changes only the steps that it wins.
            let lowest_lot = |action: &&Action| {
                let mut rng = dice_for(seed, number, action.name);
                (0..action.weight).map(|_| rng.next_u64()).min()
            };
            let possible = ACTIONS.iter().filter(|action| model.permits(action));
            let action = possible.min_by_key(lowest_lot).expect("an action applies");
            let rng = &mut dice_for(seed, number, "arguments");
            let compacts = one_in(rng, 5);
            let step = Step::new(action, &mut model, rng.0);

            // A kill after every step would leave no process that has seen several steps.
            let rng = &mut dice_for(seed, number, "victim");
            let is_due = one_in(rng, 3) || number + 1 == count;
            let running = model.running();
            // `status` cannot know of a divergence before the verdict.
            let kills = is_due && model.diverged.is_none() && !running.is_empty();
            steps.push(Step {
                victim: kills.then(|| pick(rng, &running)),
                compacts,
                ..step
            });
        }
        Plan { settings, steps }
    }
}

/// An independent generator for one purpose in one step.
pub fn dice_for(seed: u64, step: u64, purpose: &str) -> Rng {
    let parts = [step].into_iter().chain(purpose.bytes().map(u64::from));
    Rng(parts.fold(seed, |state, part| Rng(state).next_u64() ^ part))
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

pub fn one_in(rng: &mut Rng, count: u64) -> bool {
    rng.below(count) == 0
}
