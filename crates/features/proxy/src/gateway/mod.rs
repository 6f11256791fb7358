//! The TCP gateway: copies bytes between clients and servers, whatever they speak.
//!
//! It never looks into TLS, so clients verify the servers and servers the clients. Each connection
//! goes to one server, chosen by [`servers::Servers`]. Source: upstream
//! `server/etcdmain/gateway.go`, `server/proxy/tcpproxy/userspace.go`.

mod health;
mod pages;
mod servers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use logging::{Level, LogConfig, LogRecord, Logger};
use machine::service_manager;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use transport::Socket;
use transport::dial::{connect_any, prepare};
use transport::dns::{self, Srv};
use transport::go_errors;
use transport::listen::{BindError, Listener, SocketOptions};
use transport::url::Url;

use pages::Guarded;
use servers::{Server, Servers};

/// Time limit for connecting to a server. etcd waits for the kernel, which takes minutes when a
/// host is gone.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Rest of a server that has failed, where no option says it.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Flags of `gateway start`.
#[derive(Clone, Debug)]
pub struct Options {
    pub listen_addr: String,
    pub discovery_srv: String,
    pub discovery_srv_name: String,
    pub insecure_discovery: bool,
    pub trusted_ca_file: Option<PathBuf>,
    pub endpoints: Vec<String>,
    pub retry_delay: Duration,
}

/// Runs the gateway until a signal ends the process.
pub fn run(options: Options) -> Result<!, String> {
    let log = Logger::open(&LogConfig::default());
    log.map_err(|why| format!("cannot open the log: {why}"))?
        .install();
    let command_line: Vec<String> = std::env::args().collect();
    logging::note(&LogRecord::new(Level::Info, "Running: ").with("args", command_line));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|why| format!("cannot start the event loop: {why}"))?
        .block_on(serve(options))
}

/// Serves for ever.
async fn serve(options: Options) -> Result<!, String> {
    let records = if options.discovery_srv.is_empty() {
        Vec::new()
    } else {
        let found = crate::srv::discover(
            &options.discovery_srv,
            &options.discovery_srv_name,
            options.insecure_discovery,
            options.trusted_ca_file.clone(),
        );
        let found = found.await?.into_iter();
        found.map(|endpoint| endpoint.record).collect()
    };
    let records = if records.is_empty() {
        options
            .endpoints
            .iter()
            .map(|text| record_of(text))
            .collect::<Result<_, _>>()?
    } else {
        records
    };
    check_addresses(&options.listen_addr, &records).await?;
    if records.is_empty() {
        return Err("no endpoints found".to_owned());
    }
    let url = Url::parse(&format!("http://{}", options.listen_addr))?;
    let gateway = Gateway::listen(&url, records, options.retry_delay).await;
    let gateway = gateway.map_err(|why| why.explain("listen-addr"))?;
    service_manager::tell_ready();
    gateway.serve().await
}

/// A gateway whose port is bound.
pub struct Gateway {
    listener: Listener,
    servers: watch::Sender<Arc<Servers>>,
    /// Each connection of [`Gateway::serve_programs`] holds a receiver.
    open: watch::Sender<()>,
}

impl Gateway {
    /// A gateway within another program. Its start does not depend on the names of the servers, whose
    /// resolver may be away.
    ///
    /// # Errors
    /// The address, which is from the flag `option`, can't be bound or is that of a server, or there
    /// is no server.
    pub async fn bind(option: &str, address: &str, servers: &[&str]) -> Result<Gateway, String> {
        let named = |why: String| format!("--{option}: {why}");
        if servers.is_empty() {
            return Err(named(
                "the gateway needs an endpoint with a host and a port".to_owned(),
            ));
        }
        let records = servers.iter().map(|server| record_of(server));
        let mut records = records.collect::<Result<Vec<_>, _>>().map_err(named)?;
        // Only a server with the same port can be the gateway itself.
        let port = address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        records.sort_by_key(|record| Some(record.port) != port);
        let same = records.partition_point(|record| Some(record.port) == port);
        check_addresses(address, &records[..same])
            .await
            .map_err(named)?;

        let url = Url::parse(&format!("http://{}", with_host(address))).map_err(named)?;
        let gateway = Gateway::listen(&url, records, RETRY_DELAY).await;
        gateway.map_err(|why| why.explain_with_option(option))
    }

    async fn listen(
        url: &Url,
        records: Vec<Srv>,
        retry_delay: Duration,
    ) -> Result<Gateway, BindError> {
        let listener = Listener::bind(url, SocketOptions::default()).await?;
        let servers: Vec<_> = records.into_iter().map(Server::new).collect();
        let addresses: Vec<_> = servers
            .iter()
            .map(|server| server.address.clone())
            .collect();
        let servers = watch::Sender::new(Arc::new(Servers::new(servers, retry_delay)));
        logging::note(
            &LogRecord::new(Level::Info, "ready to proxy client requests")
                .with("endpoints", addresses),
        );
        Ok(Gateway {
            listener,
            servers,
            open: watch::Sender::new(()),
        })
    }

    /// Replaces the servers of later connections, unless none is an address.
    pub fn set_servers(&self, servers: &[String]) {
        let records = servers.iter().flat_map(|server| record_of(server));
        let servers: Vec<_> = records.map(Server::new).collect();
        if !servers.is_empty() {
            (self.servers).send_replace(Arc::new(Servers::new(servers, RETRY_DELAY)));
        }
    }

    /// Carries connections for ever.
    async fn serve(&self) -> ! {
        loop {
            let accepted = self.listener.next().await;
            let servers = self.servers.borrow().clone();
            tokio::spawn(async move {
                if let Ok(Some((client, _))) = accepted.open().await {
                    let _ = client.tcp().map(prepare);
                    carry(client, &servers).await;
                }
            });
        }
    }

    /// Carries the connections of programs for ever, and refuses the requests of web pages.
    /// Connections beyond `connections_max` wait in the kernel's queue.
    pub async fn serve_programs(&self, connections_max: usize) -> ! {
        let room = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
        loop {
            let permit = room.clone().acquire_owned().await;
            let accepted = self.listener.next().await;
            let held = (permit, self.open.subscribe());
            let servers = self.servers.borrow().clone();
            tokio::spawn(async move {
                if let Ok(Some((client, _))) = accepted.open().await {
                    let _ = client.tcp().map(prepare);
                    let mut client = Guarded::new(client);
                    carry(&mut client, &servers).await;
                    client.finish().await;
                }
                drop(held);
            });
        }
    }

    /// Number of open connections of [`Gateway::serve_programs`].
    pub fn connections(&self) -> usize {
        self.open.receiver_count()
    }
}

/// Connects a client to a server, and copies until both have said all they have.
async fn carry(client: impl Socket, servers: &Servers) {
    for server in servers.turn() {
        match connect(&server.address).await {
            Ok(stream) => {
                servers.succeeded(server);
                health::copy(client, stream, || servers.suspect(server)).await;
                return;
            }
            Err(why) => servers.failed(server, &why),
        }
    }
}

pub(crate) async fn connect(address: &str) -> Result<TcpStream, String> {
    let failed = |why: &str| format!("dial tcp {address}: {why}");
    let dial = async {
        let found = dns::addresses(address).await;
        let found = found.map_err(|why| format!("dial tcp: {why}"))?;
        let stream = connect_any(&found).await;
        stream.map_err(|why| failed(&format!("connect: {}", go_errors::of_io(&why))))
    };
    let stream = tokio::time::timeout(CONNECT_MAX, dial).await;
    let stream = stream.map_err(|_| failed("i/o timeout"))??;
    prepare(&stream).map_err(|why| failed(&why.to_string()))?;
    Ok(stream)
}

/// An endpoint as people write it, with or without a scheme.
fn record_of(endpoint: &str) -> Result<Srv, String> {
    let rest = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest);
    let host_port = rest.split('/').next().unwrap_or_default();
    let url = Url::parse(&format!("http://{host_port}"));
    let wrong = || format!("error parsing endpoint {}", go::quote(host_port));
    let url = url.map_err(|_| wrong())?;
    Ok(Srv {
        priority: 0,
        weight: 0,
        target: url.hostname().to_owned(),
        port: url.port().ok_or_else(wrong)?,
    })
}

/// Refuses a gateway that would connect to itself.
async fn check_addresses(listen: &str, records: &[Srv]) -> Result<(), String> {
    let Some((_, port)) = listen.rsplit_once(':') else {
        return Err(format!("failed to validate listen address: {listen}"));
    };
    let own = match dns::addresses(&with_host(listen)).await {
        Ok(found) => found.iter().map(|address| address.ip()).collect::<Vec<_>>(),
        Err(_) => {
            return Err(format!(
                "failed to resolve listen host: {}",
                host_of(listen)
            ));
        }
    };
    for record in records {
        let Srv {
            target,
            port: there,
            ..
        } = record;
        let found = dns::lookup_host(target).await;
        let found = found.map_err(|_| format!("failed to resolve endpoint host: {target}"))?;
        if there.to_string() != port {
            continue;
        }
        let is_own = |ip| {
            own.contains(&ip)
                || own
                    .iter()
                    .any(|own| own.is_unspecified() && ip.is_loopback())
        };
        if let Some(address) = found.into_iter().find(|ip| is_own(*ip)) {
            return Err(format!(
                "SRV or endpoint ({target}:{there}->{address}:{there}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    Ok(())
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// `:23790` means all addresses.
fn with_host(address: &str) -> String {
    if address.starts_with(':') {
        format!("0.0.0.0{address}")
    } else {
        address.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_have_a_scheme() {
        for text in ["http://a.example:1", "a.example:1", "https://a.example:1/"] {
            let record = record_of(text).expect("an endpoint");
            assert_eq!((record.target.as_str(), record.port), ("a.example", 1));
        }
        let why = record_of("foo").expect_err("no port");
        assert_eq!(why, "error parsing endpoint \"foo\"");
    }

    #[tokio::test]
    async fn cve_2020_15114_a_gateway_to_itself_is_refused() {
        let records = [record_of("127.0.0.1:2379").expect("an endpoint")];
        for listen in ["127.0.0.1:2379", "0.0.0.0:2379", ":2379"] {
            let why = check_addresses(listen, &records).await.expect_err(listen);
            assert!(why.starts_with("SRV or endpoint (127.0.0.1:2379->127.0.0.1:2379)"));
        }
        assert_eq!(check_addresses("127.0.0.1:23790", &records).await, Ok(()));
    }
}
