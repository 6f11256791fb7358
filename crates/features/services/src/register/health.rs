//! Makes a state of the results of checks, with thresholds against flapping.

/// Whether an instance passes. It fails until its first pass.
#[derive(Debug)]
pub(super) struct Health {
    passes_needed: u32,
    failures_needed: u32,
    has_passed: bool,
    failing: Option<String>,
    /// Results in a row that speak against the state.
    streak: u32,
}

impl Health {
    pub(super) fn new(passes_needed: u32, failures_needed: u32) -> Health {
        assert!(
            passes_needed > 0 && failures_needed > 0,
            "a threshold is at least 1"
        );
        let failing = Some(super::STARTING.to_owned());
        Health {
            passes_needed,
            failures_needed,
            has_passed: false,
            failing,
            streak: 0,
        }
    }

    pub(super) fn note(&mut self, result: Result<(), String>) {
        let needed = match (&self.failing, &result) {
            (Some(_), Ok(())) if self.has_passed => self.passes_needed,
            (None, Err(_)) => self.failures_needed,
            _ => 1,
        };
        self.streak += 1;
        if self.streak >= needed {
            self.has_passed |= result.is_ok();
            (self.failing, self.streak) = (result.err(), 0);
        }
    }

    pub(super) fn failing(&self) -> Option<&str> {
        self.failing.as_deref()
    }

    pub(super) fn is_starting(&self) -> bool {
        !self.has_passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_results_in_a_row_change_the_state_except_for_the_first_pass() {
        let results = "--+--+--+---+-+-++-";
        let expected = "--+++++++++------++";
        let mut health = Health::new(2, 3);
        let states = results.chars().map(|result| {
            health.note(if result == '+' {
                Ok(())
            } else {
                Err("no".to_owned())
            });
            if health.failing().is_none() { '+' } else { '-' }
        });
        assert_eq!(states.collect::<String>(), expected);
    }
}
