//! Runs the agent's gateway within its share of the open files.

use std::time::Duration;

use proxy::gateway::Gateway;
use services::ConnectionLimits;
use services::problems::{Kind, Problems};

const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn serve(gateway: &Gateway, problems: &Problems) -> ! {
    let limit = ConnectionLimits::of_process().gateway;
    let problem = problems.reporter(Kind::Lookup, "the gateway");
    let report = async {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            if gateway.connections() >= limit {
                problem.report(
                    "new connections wait until others close",
                    &format!("all {limit} are in use"),
                    "close unused ones, or raise the agent's hard limit on open files",
                );
            } else {
                problem.clear();
            }
        }
    };
    tokio::select! {
        never = gateway.serve_programs(limit) => never,
        never = report => never,
    }
}
