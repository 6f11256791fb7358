//! Parses feature gates, which enable the optional features of etcd 3.7 and 3.8.
//!
//! Source: upstream `server/features/etcd_features.go`, `pkg/featuregate`.

use go::parse_bool;

/// Maturity of a feature. The groups `AllAlpha` and `AllBeta` set all gates of one stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Off by default.
    Alpha,
    /// On by default.
    Beta,
}

/// A feature of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gate {
    /// Name in `--feature-gates`.
    pub name: &'static str,
    /// Stage, which also decides the default.
    pub stage: Stage,
    /// Effect on Quorate, or the reason why there is none.
    pub effect: Effect,
}

/// Effect of setting a [`Gate`] to another value than its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Same effect as in etcd.
    Works,
    /// On unless it is set to false, whatever the stage. The text has the difference to `true`.
    ByDefault(&'static str),
    /// No effect yet. The text names what is missing.
    NotYet(&'static str),
    /// Never an effect. The text gives the reason.
    None(&'static str),
}

impl Effect {
    /// Reason why the gate has no effect.
    pub(crate) fn missing(self) -> Option<&'static str> {
        match self {
            Effect::Works | Effect::ByDefault(_) => None,
            Effect::NotYet(why) | Effect::None(why) => Some(why),
        }
    }
}

/// All gates.
#[rustfmt::skip]
pub(crate) const GATES: &[Gate] = &[
    Gate { name: "StopGRPCServiceOnDefrag", stage: Stage::Alpha, effect: Effect::None("defragmentation does not stop service") },
    Gate { name: "InitialCorruptCheck", stage: Stage::Alpha, effect: Effect::ByDefault("runs after startup, unless a member runs etcd; `true` runs it before startup, as etcd does") },
    Gate { name: "CompactHashCheck", stage: Stage::Alpha, effect: Effect::ByDefault("skipped while any member runs etcd; `true` always runs it") },
    Gate { name: "TxnModeWriteWithSharedBuffer", stage: Stage::Beta, effect: Effect::None("there is no read buffer to share") },
    Gate { name: "LeaseCheckpoint", stage: Stage::Alpha, effect: Effect::ByDefault("skipped while any member runs etcd; `true` always runs it") },
    Gate { name: "LeaseCheckpointPersist", stage: Stage::Alpha, effect: Effect::None("remaining TTLs are always persisted in cluster version 3.6 and later") },
    Gate { name: "SetMemberLocalAddr", stage: Stage::Alpha, effect: Effect::Works },
    Gate { name: "FastLeaseKeepAlive", stage: Stage::Beta, effect: Effect::None("a keepalive waits only for entries that may revoke its lease") },
    Gate { name: "PriorityRequest", stage: Stage::Alpha, effect: Effect::NotYet("requests are queued fairly, and leases never wait behind writes") },
    Gate { name: "NonBlockingDefrag", stage: Stage::Beta, effect: Effect::None("defragmentation never blocks requests") },
];

/// State of all gates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    /// Explicit values of [`GATES`], by position.
    chosen: [Option<bool>; GATES.len()],
    all_alpha: Option<bool>,
    all_beta: Option<bool>,
}

impl FeatureGates {
    /// Applies `Name=bool,…` on top of earlier values, with upstream's error texts. A gate's own
    /// value overrides that of the groups `AllAlpha` and `AllBeta`, in any order.
    pub fn set(&mut self, text: &str) -> Result<(), String> {
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, value) = match part.split_once('=') {
                Some((name, value)) => (name.trim(), value.trim()),
                None => return Err(format!("missing bool value for {}", part.trim())),
            };
            let on = parse_bool(value)
                .map_err(|why| format!("invalid value of {name}={value}, err: {why}"))?;
            match (name, GATES.iter().position(|gate| gate.name == name)) {
                ("AllAlpha", _) => self.all_alpha = Some(on),
                ("AllBeta", _) => self.all_beta = Some(on),
                (_, Some(index)) => self.chosen[index] = Some(on),
                (_, None) => return Err(format!("unrecognized feature gate: {name}")),
            }
        }
        Ok(())
    }

    /// Whether a gate is on. Unknown gates are off.
    pub fn on(&self, name: &str) -> bool {
        GATES
            .iter()
            .position(|gate| gate.name == name)
            .is_some_and(|index| self.state(index))
    }

    /// The explicit value of a gate or of its group.
    pub fn given(&self, name: &str) -> Option<bool> {
        let index = GATES.iter().position(|gate| gate.name == name)?;
        let group = match GATES[index].stage {
            Stage::Alpha => self.all_alpha,
            Stage::Beta => self.all_beta,
        };
        self.chosen[index].or(group)
    }

    /// Name, stage and state of every gate and group.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> + '_ {
        let groups = [
            ("AllAlpha", "ALPHA", self.all_alpha.unwrap_or(false)),
            ("AllBeta", "BETA", self.all_beta.unwrap_or(false)),
        ];
        let gates = GATES.iter().enumerate().map(|(index, gate)| {
            let stage = match gate.stage {
                Stage::Alpha => "ALPHA",
                Stage::Beta => "BETA",
            };
            let is_on = match gate.effect {
                Effect::ByDefault(_) => self.given(gate.name) != Some(false),
                _ => self.state(index),
            };
            (gate.name, stage, is_on)
        });
        groups.into_iter().chain(gates)
    }

    /// Warnings about gates whose value was changed without effect.
    pub(crate) fn without_effect(&self) -> impl Iterator<Item = String> + '_ {
        GATES
            .iter()
            .enumerate()
            .filter(|(index, gate)| self.state(*index) != (gate.stage == Stage::Beta))
            .filter_map(|(index, gate)| {
                let (name, state) = (gate.name, self.state(index));
                let why = gate.effect.missing()?;
                Some(format!(
                    "--feature-gates={name}={state} has no effect: {why}"
                ))
            })
    }

    fn state(&self, index: usize) -> bool {
        let gate = GATES[index];
        self.given(gate.name).unwrap_or(gate.stage == Stage::Beta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> Result<FeatureGates, String> {
        let mut gates = FeatureGates::default();
        gates.set(text).map(|()| gates)
    }

    #[test]
    fn a_named_gate_wins_over_its_group_in_any_order() {
        for text in [
            "AllAlpha=true,LeaseCheckpoint=false",
            "LeaseCheckpoint=false,AllAlpha=true",
        ] {
            let gates = set(text).expect("valid");
            assert!(
                !gates.on("LeaseCheckpoint") && gates.on("PriorityRequest"),
                "{text}"
            );
        }
        assert!(
            !set("AllBeta=false")
                .expect("valid")
                .on("FastLeaseKeepAlive")
        );
        assert!(FeatureGates::default().on("FastLeaseKeepAlive"));
    }

    #[test]
    fn non_blocking_defragmentation_is_accepted_and_cannot_be_turned_off() {
        for (value, warnings) in [(true, 0), (false, 1)] {
            let gates = set(&format!("NonBlockingDefrag={value}")).expect("valid");
            assert_eq!(gates.without_effect().count(), warnings);
        }
    }

    #[test]
    fn errors_are_those_of_etcd() {
        assert_eq!(set("X=true"), Err("unrecognized feature gate: X".into()));
        assert_eq!(
            set("LeaseCheckpoint"),
            Err("missing bool value for LeaseCheckpoint".into())
        );
        assert_eq!(
            set("LeaseCheckpoint=maybe"),
            Err("invalid value of LeaseCheckpoint=maybe, err: strconv.ParseBool: parsing \"maybe\": invalid syntax".into())
        );
    }
}
