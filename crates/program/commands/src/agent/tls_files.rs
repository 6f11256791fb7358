//! Reports the TLS files of an agent that has not enrolled, when they expire or become unusable.
//!
//! No member confirms anything to such an agent, so this never ends its lookups.

use std::time::Duration;

use client::TlsOptions;
use services::problems::{Kind, Problems};
use transport::tls::Connector;

use crate::admin::show_time;

const CHECK_EVERY: Duration = Duration::from_secs(10);

pub(super) async fn watch(tls: &TlsOptions, problems: &Problems) -> ! {
    let pair = tls.certificate.iter().flat_map(|(own, key)| [own, key]);
    // A pipe can be read only once.
    if !pair.chain(&tls.authorities).all(|path| path.is_file()) {
        std::future::pending::<!>().await;
    }

    let problem = problems.reporter(Kind::Certificate, "");
    // A bundle may contain expired CAs that nothing needs.
    let own = TlsOptions {
        authorities: None,
        ..tls.clone()
    };
    loop {
        let end = own.expiry().and_then(|end| u64::try_from(end).ok());
        if let Err(cause) = Connector::for_tool(tls) {
            let remedy = "correct them before the agent restarts";
            problem.report("the TLS files are unusable", &cause, remedy);
        } else if let Some(end) = end.filter(|end| *end < ca::now()) {
            let cause = format!("it was valid until {}", show_time(end));
            let remedy = "replace it, or correct this host's clock";
            problem.report("the certificate has expired", &cause, remedy);
        } else {
            problem.clear();
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
