//! The enrollment of a simulated host, and its polls for a new certificate.

use crate::members::Members;
use anyhow::{Context, Error, Result, ensure};
use ca::protocol::{AgentRequest, AgentResponse, JOIN_PATH};
use client::TlsOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;
use transport::dial::Dialer;
use transport::http_client::{Client, Limits};
use transport::tls::{AGENT_PROTOCOL, Connector};
use transport::url::Url;

/// As the agent's.
const POLL_MAX: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 100;

pub(crate) struct Enrollment {
    pub name: String,
    /// With the key.
    pub certificate: PathBuf,
    authorities: PathBuf,
    public_key: String,
    interval: Duration,
}

impl Enrollment {
    pub(crate) async fn create(
        name: String,
        secret: &str,
        authorities: &Path,
        dir: &Path,
    ) -> Result<Enrollment> {
        let key = ca::Key::generate().map_err(|why| Error::msg(String::from(why)))?;
        let mut enrollment = Enrollment {
            certificate: dir.join(format!("{name}.pem")),
            name,
            authorities: authorities.to_owned(),
            public_key: key.public(),
            interval: Duration::ZERO,
        };
        // The members limit the rate of enrollments.
        let mut outcome = enrollment.post(Some(secret)).await;
        for _ in 0..ATTEMPTS {
            if outcome.is_ok() {
                break;
            }
            sleep(Duration::from_millis(500)).await;
            outcome = enrollment.post(Some(secret)).await;
        }
        let response = outcome?;
        enrollment.interval = Duration::from_millis(response.interval_ms);
        let chain = response.chain.context("no certificate")?;
        std::fs::write(&enrollment.certificate, key.pem() + &chain)?;
        Ok(enrollment)
    }

    pub(crate) async fn poll_forever(&self) -> ! {
        loop {
            let _ = self.post(None).await;
            sleep(self.interval * fastrand::u32(3_000..4_000) / 4_000).await;
        }
    }

    async fn post(&self, secret: Option<&str>) -> Result<AgentResponse> {
        let own = (self.certificate.clone(), self.certificate.clone());
        let connector = Connector::for_tool(&TlsOptions {
            certificate: secret.is_none().then_some(own),
            authorities: Some(self.authorities.clone()),
            protocols: vec![AGENT_PROTOCOL.to_vec()],
            ..TlsOptions::default()
        });
        let client = Client::new(Dialer::new(POLL_MAX, None, connector.map_err(Error::msg)?));
        let body = serde_json::to_vec(&AgentRequest {
            name: self.name.clone(),
            secret: secret.map(str::to_owned),
            public_key: Some(self.public_key.clone()),
        })?;
        let request = http::Request::post(JOIN_PATH).body(bytes::Bytes::from(body))?;
        let url = fastrand::choice(Members::urls()).context("no member")?;
        let url = Url::parse(&url).map_err(|why| Error::msg(why.to_string()))?;
        let limits = Limits {
            timeout: POLL_MAX,
            bytes_max: 1 << 20,
        };
        let response = client.fetch(&url, request, limits).await;
        let response = response.map_err(|why| Error::msg(why.to_string()))?;
        ensure!(response.status().is_success(), "{:?}", response.body());
        Ok(serde_json::from_slice(response.body())?)
    }
}
