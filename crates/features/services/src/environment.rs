//! The limits and callbacks that a member or an agent gives its DNS and catalog.

use contain::Boundary;

use crate::limits::Limits;
use crate::problems::Problems;

/// The process around a server.
pub struct Environment {
    /// The limits at the start.
    pub limits: Limits,
    /// The limits under the current memory limit, if that is known.
    pub current_limits: Box<dyn Fn() -> Option<Limits> + Send>,
    /// Contains the panics of DNS and the catalog.
    pub boundary: Boundary,
    /// Whether the source's data is wrong or outdated, so that nothing may be served. It must not block.
    pub is_wrong: Box<dyn Fn() -> bool + Send>,
    /// Called with whether the source refuses the credentials. It must not block.
    pub on_refusal: Box<dyn Fn(bool) + Send>,
    /// The evidence that the process has lost its access for good, while there is some. It must not block.
    pub lockout: Box<dyn Fn() -> Option<String> + Send>,
    pub problems: Problems,
}

impl Environment {
    /// For a process without a member. It learns of wrong data from the cluster's alarms.
    pub(crate) fn standalone() -> Environment {
        Environment {
            limits: Limits::of_process(),
            current_limits: Box::new(|| machine::memory::is_readable().then(Limits::of_process)),
            boundary: Boundary::new("services"),
            is_wrong: Box::new(|| false),
            on_refusal: Box::new(|_| {}),
            lockout: Box::new(|| None),
            problems: Problems::default(),
        }
    }

    /// Runs a task, and after each panic and its backoff a new one.
    pub(crate) async fn restarting<F: Future>(&self, mut task: impl FnMut() -> F) -> F::Output {
        loop {
            match self.boundary.run_async(task()).await {
                Ok(output) => return output,
                Err(_) => tokio::time::sleep(self.boundary.backoff()).await,
            }
        }
    }
}
