//! The files of an agent that `quorate join` has enrolled, and its poll. `docs/internals/formats/pki.md` lists
//! them.
//!
//! Every change is one rename. The key shares a file with its certificate, so each renewal has a new
//! one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ca::protocol::{AgentRequest, AgentResponse};
use ca::{Issued, Key, write_file};
use client::{Endpoint, TlsOptions};
use serde::{Deserialize, Serialize};
use transport::tls::{AGENT_PROTOCOL, Connector};

use super::evidence::Clocks;
use crate::local::contact::{self, Failure};

/// The service's `--data-dir`.
pub(crate) const SERVICE_DIR: &str = "/var/lib/quorate-agent";
pub(crate) const CA: &str = "ca.crt";
pub(crate) const CERTIFICATE: &str = "agent.pem";
pub(crate) const ENDPOINTS: &str = "endpoints";
/// A renewed certificate during its test.
const CANDIDATE: &str = "agent.pem.new";
const STATE: &str = "agent.json";
const VERSION: u32 = 1;

/// An agent's identity, in its data directory.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Enrollment {
    version: u32,
    /// Of the host.
    pub(crate) name: String,
    /// Fingerprint of the token's secret.
    pub(crate) token: String,
    /// `None`: release 0.5.0 has enrolled it, or it has no machine ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    machine: Option<Machine>,
    #[serde(skip)]
    dir: PathBuf,
}

/// The marks by which a machine differs from a copy of its disk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Machine {
    /// Fingerprint of its machine ID.
    id: String,
    hostname: String,
}

impl Machine {
    fn this() -> Option<Machine> {
        Some(Machine {
            id: ca::fingerprint(format!("quorate {}", machine::host::machine_id()?)),
            hostname: machine::host::name().to_lowercase(),
        })
    }
}

impl Enrollment {
    pub(crate) fn new(dir: &Path, name: String, token: String) -> Enrollment {
        Enrollment {
            version: VERSION,
            name,
            token,
            machine: Machine::this(),
            dir: dir.to_owned(),
        }
    }

    /// Whether another machine has enrolled. Either mark can also change on the same machine, so
    /// both must differ.
    pub(crate) fn is_copy(&self) -> bool {
        let both = self.machine.as_ref().zip(Machine::this());
        both.is_some_and(|(own, this)| own.id != this.id && own.hostname != this.hostname)
    }

    /// Notes the marks of this machine if they are missing, or if it was renamed.
    pub(crate) fn follow_machine(&mut self) -> Result<(), String> {
        let Some(this) = Machine::this() else {
            return Ok(());
        };
        if (self.machine.as_ref()).is_none_or(|own| own.id == this.id && *own != this) {
            self.claim()?;
        }
        Ok(())
    }

    /// Declares that this machine is the one that has enrolled.
    pub(crate) fn claim(&mut self) -> Result<(), String> {
        self.machine = Machine::this();
        self.commit()
    }

    /// The advice for a machine that [`Enrollment::is_copy`].
    pub(crate) fn remedy_for_copy(&self) -> String {
        format!(
            "run `quorate join TOKEN` to give it an identity of its own. If it is the same machine, \
             run `quorate join --name {}`",
            self.name
        )
    }

    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(STATE).exists()
    }

    /// `None`: no agent is enrolled in `dir`.
    pub(crate) fn load(dir: &Path) -> Result<Option<Enrollment>, String> {
        let path = dir.join(STATE);
        let bytes = match machine::text_file::read(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|why| cli::path_error("open", &path, &why))?,
        };
        match serde_json::from_slice::<Enrollment>(&bytes) {
            Ok(found) if found.version == VERSION => Ok(Some(Enrollment {
                dir: dir.to_owned(),
                ..found
            })),
            _ => Err(format!(
                "{} is corrupt or of a later release; run `quorate join` with a token",
                path.display()
            )),
        }
    }

    /// The enrollment whose certificate these options use.
    pub(crate) fn of(options: &client::Options) -> Result<Option<Enrollment>, String> {
        let files = options
            .tls
            .as_ref()
            .and_then(|tls| tls.certificate.as_ref());
        let own = files.filter(|(certificate, _)| certificate.ends_with(CERTIFICATE));
        let dir = own.and_then(|(certificate, _)| certificate.parent());
        dir.map_or(Ok(None), Enrollment::load)
    }

    pub(crate) fn is_in(&self, dir: &Path) -> bool {
        matches!((dir.canonicalize(), self.dir.canonicalize()), (Ok(a), Ok(b)) if a == b)
    }

    /// The last step of an enrollment.
    pub(crate) fn commit(&self) -> Result<(), String> {
        let json = serde_json::to_vec(self).expect("texts");
        Ok(write_file(&self.dir.join(STATE), json, 0o600)?)
    }

    pub(crate) fn certificate(&self) -> Option<Issued> {
        let bytes = machine::text_file::read(self.dir.join(CERTIFICATE)).ok()?;
        Issued::read(str::from_utf8(&bytes).ok()?)
    }

    pub(crate) fn endpoints(&self) -> Result<Vec<String>, String> {
        let path = self.dir.join(ENDPOINTS);
        let endpoints = client::endpoints_file::read(&path);
        let endpoints = endpoints.map_err(|why| cli::path_error("read", &path, &why))?;
        Ok(endpoints.iter().map(Endpoint::to_string).collect())
    }

    /// Asks one member for news, and with a `key` for a certificate if one is due.
    pub(crate) async fn poll(
        &self,
        url: &str,
        key: Option<&Key>,
    ) -> Result<AgentResponse, Failure> {
        self.poll_with(CERTIFICATE, url, key).await
    }

    /// Whether a member accepts the certificate that [`Enrollment::store`] has set aside.
    pub(crate) async fn test_candidate(&self, url: &str) -> Result<(), Failure> {
        self.poll_with(CANDIDATE, url, None).await.map(drop)
    }

    /// Replaces the certificate with the one that was set aside, or else deletes that.
    pub(crate) fn settle_candidate(&self, is_accepted: bool) -> Result<(), String> {
        let candidate = self.dir.join(CANDIDATE);
        let outcome = match is_accepted {
            true => machine::atomic_file::rename(&candidate, &self.dir.join(CERTIFICATE))
                .map_err(Into::into),
            false => std::fs::remove_file(&candidate),
        };
        outcome.map_err(|why| cli::path_error("move", &candidate, &why))
    }

    async fn poll_with(
        &self,
        certificate: &str,
        url: &str,
        key: Option<&Key>,
    ) -> Result<AgentResponse, Failure> {
        let own = self.dir.join(certificate);
        let connector = Connector::for_tool(&TlsOptions {
            certificate: Some((own.clone(), own)),
            authorities: Some(self.dir.join(CA)),
            protocols: vec![AGENT_PROTOCOL.to_vec()],
            ..TlsOptions::default()
        });
        let request = AgentRequest {
            name: self.name.clone(),
            secret: None,
            public_key: key.map(Key::public),
        };
        let client = contact::client(connector.map_err(Failure::Refused)?);
        match contact::post(&client, url, &request).await {
            Err(Failure::Unreachable(why)) if self.has_expired() || why.contains("certificate") => {
                let explained = self.clocks(url).await.and_then(Clocks::explain);
                Err(explained.unwrap_or(Failure::Unreachable(why)))
            }
            outcome => outcome,
        }
    }

    /// By this host's clock, which may be wrong.
    pub(crate) fn has_expired(&self) -> bool {
        (self.certificate()).is_some_and(|own| own.not_after < ca::now())
    }

    /// Asks a member for its time, which needs no certificate. A wrong clock can prevent the
    /// verification of the member, so the second attempt goes without it.
    async fn clocks(&self, url: &str) -> Option<Clocks> {
        let expiry = self.certificate()?.not_after;
        for is_verified in [true, false] {
            let connector = Connector::for_tool(&TlsOptions {
                authorities: Some(self.dir.join(CA)),
                skips_verification: !is_verified,
                protocols: vec![AGENT_PROTOCOL.to_vec()],
                ..TlsOptions::default()
            });
            if let Ok(hello) = contact::hello(&contact::client(connector.ok()?), url).await {
                return Some(Clocks {
                    expiry,
                    host: ca::now(),
                    member: hello.time,
                    is_verified,
                });
            }
        }
        None
    }

    /// Fails unless the response has valid CAs, and any certificate in it is for `key`.
    pub(crate) fn check(response: &AgentResponse, key: &Key) -> Result<(), String> {
        let is_for_key = |chain: &String| Issued::read(chain).is_some_and(|new| new.is_for(key));
        if Issued::read(&response.trusted).is_none() || !response.chain.iter().all(is_for_key) {
            return Err("the member has sent an invalid certificate".to_owned());
        }
        Ok(())
    }

    /// Writes what has changed. The CAs come first, because the new certificate may need them. That
    /// is only set aside until [`Enrollment::settle_candidate`].
    pub(crate) fn store(&self, response: &AgentResponse, key: &Key) -> Result<(), String> {
        Enrollment::check(response, key)?;
        write_file(&self.dir.join(CA), &response.trusted, 0o644)?;
        if let Some(chain) = &response.chain {
            write_file(&self.dir.join(CANDIDATE), key.pem() + chain, 0o600)?;
        }

        let mut endpoints = response.endpoints.clone();
        endpoints.retain(|url| !url.contains(char::is_whitespace) && Endpoint::parse(url).is_ok());
        endpoints.sort();
        if !endpoints.is_empty() {
            write_file(
                &self.dir.join(ENDPOINTS),
                endpoints.join("\n") + "\n",
                0o644,
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enrollment_of_version_1_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let stored = include_bytes!("../../../fixtures/agent-1.json");
        std::fs::write(dir.path().join("agent.json"), stored).unwrap();

        let enrollment = Enrollment::load(dir.path()).unwrap().unwrap();
        assert_eq!(enrollment.name, "app1");
        assert_eq!(enrollment.token, ca::fingerprint("secret"));
        assert!(!enrollment.is_copy());
    }
}
