//! The options of the local API: who may use it, and where.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::watch;
use transport::listen::{Listener, SocketOptions};
use transport::url::Url;

use crate::names::quoted;
use crate::problems::Reporter;

/// The interval at which a name without a user is looked up again.
const LOOK_UP_EVERY: Duration = Duration::from_secs(5);

/// The programs that may register through an agent.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Names or IDs, or `*`.
    users: Vec<String>,
    socket: PathBuf,
    pub(in crate::agent) has_consul: bool,
    pub(super) networks: Vec<IpNet>,
}

impl Access {
    /// The arguments are the values of `--allow-users`, `--listen-socket`, `--enable-consul-api` and
    /// `--allow-networks`.
    ///
    /// # Errors
    /// One of them is invalid.
    pub fn new(
        users: &[&str],
        socket: &str,
        has_consul: bool,
        networks: &[&str],
    ) -> Result<Access, String> {
        let filled = |texts: &[&str]| {
            let texts = texts.iter().map(|text| text.trim().to_owned());
            Vec::from_iter(texts.filter(|text| !text.is_empty()))
        };
        let network = |text: String| {
            let parsed = text
                .parse()
                .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            parsed.map_err(|_| {
                format!(
                    "--allow-networks: invalid network {}: expected a form such as 172.17.0.0/16",
                    quoted(&text)
                )
            })
        };
        let access = Access {
            users: filled(users),
            socket: socket.into(),
            has_consul,
            networks: filled(networks)
                .into_iter()
                .map(network)
                .collect::<Result<_, _>>()?,
        };
        if !access.networks.is_empty() && !has_consul {
            return Err("--allow-networks: it needs --enable-consul-api".to_owned());
        }
        if !access.users.is_empty() && socket.is_empty() {
            return Err("--allow-users: it needs --listen-socket".to_owned());
        }
        Ok(access)
    }

    pub(in crate::agent) fn admits_any(&self) -> bool {
        self.has_consul || !self.users.is_empty()
    }

    /// Any user may connect. The agent judges each request.
    pub(in crate::agent) async fn bind(&self) -> Result<Option<Listener>, String> {
        if self.users.is_empty() {
            return Ok(None);
        }
        let failed = |why: String| format!("--listen-socket: {why}");
        let path = std::path::absolute(&self.socket).map_err(|why| failed(why.to_string()))?;
        let url = Url::parse(&format!("unix://{}", path.display()))
            .map_err(|why| failed(why.to_string()))?;
        // Without the unit, nothing else creates the default directory. `bind` reports a failure.
        let _ = path.parent().map(std::fs::create_dir);
        let listener = Listener::bind(&url, SocketOptions::default()).await;
        let remedy = "Choose another path; after `join`, in AGENT_OPTIONS of agent.conf";
        let listener = listener.map_err(|why| failed(format!("{why}. {remedy}")))?;
        let opened = std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666));
        opened.map_err(|why| failed(why.to_string()))?;
        Ok(Some(listener))
    }

    /// The IDs of the users, or `None` for all, and the names that have none.
    pub(super) fn look_up(&self) -> (Option<BTreeSet<u32>>, Vec<String>) {
        let (mut ids, mut unknown) = (BTreeSet::new(), Vec::new());
        for name in &self.users {
            if name == "*" {
                return (None, Vec::new());
            }
            let named = || Some(machine::user::User::named(name)?.uid.as_raw());
            match name.parse().ok().or_else(named) {
                Some(id) => _ = ids.insert(id),
                None => unknown.push(name.clone()),
            }
        }
        (Some(ids), unknown)
    }

    /// A package may create its user after the agent has started.
    pub(super) async fn wait_for_users(
        &self,
        mut unknown: Vec<String>,
        users: &watch::Sender<Option<BTreeSet<u32>>>,
        problem: Reporter,
    ) -> ! {
        while !unknown.is_empty() {
            let cause = format!("this host has no user {}", unknown.join(", "));
            problem.report(
                "a user cannot register",
                &cause,
                "create it, or correct --allow-users",
            );
            tokio::time::sleep(LOOK_UP_EVERY).await;
            let own = self.clone();
            if let Ok((ids, rest)) = tokio::task::spawn_blocking(move || own.look_up()).await {
                users.send_replace(ids);
                unknown = rest;
            }
        }
        drop(problem);
        std::future::pending().await
    }
}
