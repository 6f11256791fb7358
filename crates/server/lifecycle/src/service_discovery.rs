//! Runs service discovery inside a member. The DNS server and the catalog connect to the member as
//! clients, over socket pairs.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use client::Credentials;
use cluster::state::Consumer;
use config::Config;
use member::Member;
use member::notices::Topic;
use services::problems::Problems;
use services::{Environment, Limits, OptionError, Ports, Server, Settings, Source};
use tokio::sync::{Mutex, mpsc};
use transport::{Protocols, Transport};

use super::listeners::accept_local;

const REFUSED: &str = "DNS and the catalog may read no services; set --services-user on this \
    member and grant that user read access, or, with --client-cert-auth, set --services-publish";

/// The checked options. `None`: both are disabled.
pub(super) fn settings(config: &Config) -> Result<Option<Settings>, OptionError> {
    let settings = Settings::new(&config.services)?;
    credentials(config)?;
    if config.auth.services_publish && settings.listens() && !config.client_tls.client_cert_auth {
        let why = "requires --client-cert-auth; set --services-user instead";
        return Err(OptionError("services-publish", why.to_owned()));
    }
    Ok(settings.listens().then_some(settings))
}

fn credentials(config: &Config) -> Result<Credentials, OptionError> {
    let user = config.auth.services_user.as_str();
    let password = config.auth.services_password.as_str();
    let (name, password) = match (user, password) {
        ("", "") => return Ok(Credentials::None),
        ("", _) => {
            return Err(OptionError(
                "services-password",
                "requires --services-user".to_owned(),
            ));
        }
        (_, "") => user.split_once(':').ok_or_else(|| {
            OptionError(
                "services-user",
                "use NAME:PASSWORD, or set --services-password".to_owned(),
            )
        })?,
        both => both,
    };
    Ok(Credentials::User {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}

/// The running DNS and catalog server. Dropping it stops its thread.
pub(super) struct ServiceDiscovery {
    server: Server,
    connections: Mutex<mpsc::Receiver<UnixStream>>,
    /// The user of those connections, if it needs no login.
    user: Option<&'static str>,
}

impl ServiceDiscovery {
    pub(super) fn start(
        config: &Config,
        settings: Settings,
        ports: Ports,
        member: &Arc<Member>,
    ) -> Result<Self, String> {
        // When the queue is full, the connecting client waits.
        let (sender, connections) = mpsc::channel(4);
        let host = config.host_whitelist.first().filter(|host| *host != "*");
        let credentials = credentials(config).map_err(|why| why.to_string())?;
        let source = Source::local(
            sender,
            host.map_or("localhost", String::as_str),
            credentials,
        )?;

        let weak = Arc::downgrade(member);
        let is_wrong = move || {
            weak.upgrade()
                .is_none_or(|member| !member.allows(Consumer::Dns))
        };
        let weak = Arc::downgrade(member);
        let on_refusal = move |is_refused| match weak.upgrade() {
            Some(member) if is_refused => {
                member.notices().report(Topic::SERVICES_USER, REFUSED, "")
            }
            Some(member) => member.notices().clear(Topic::SERVICES_USER),
            None => {}
        };
        let memory = member.settings().memory.clone();
        let environment = Environment {
            limits: Limits::within(memory.limit()),
            current_limits: Box::new(move || Some(Limits::within(memory.limit()))),
            boundary: member.metrics.services.clone(),
            is_wrong: Box::new(is_wrong),
            on_refusal: Box::new(on_refusal),
            lockout: Box::new(|| None),
            problems: Problems::default(),
        };

        Ok(ServiceDiscovery {
            server: Server::start(settings, ports, source, environment)?,
            connections: connections.into(),
            // The server only reads, and only the keys of services and hosts.
            user: (config.auth.services_publish && config.auth.services_user.is_empty())
                .then_some(state::auth::ROOT),
        })
    }

    /// Accepts the server's connections to the member, and those of the catalog's clients. Never
    /// returns, because the member continues if the server exits.
    pub(super) async fn serve(&self, member: &Member, transport: &Transport) {
        let mut connections = self.connections.lock().await;
        tokio::select! {
            () = accept_local(&mut connections, self.user, Protocols::Both, transport) => {}
            _ = self.server.accept() => {}
        }
        member.notices().report(
            Topic::DNS,
            "the DNS and catalog thread has exited; restart this member",
            "",
        );
        std::future::pending().await
    }
}
