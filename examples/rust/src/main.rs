//! Registers a service while this program runs, or looks it up:
//!
//! ```sh
//! register web 10.0.0.7:80
//! register web
//! ```

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use etcd_client::{GetOptions, PutOptions};
use std::{env, fs, time::Duration};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(2);

async fn connect() -> Result<Client> {
    let endpoints = env::var("ETCDCTL_ENDPOINTS").unwrap_or("127.0.0.1:2379".into());
    let endpoints: Vec<_> = endpoints.split(',').collect();
    let mut options = ConnectOptions::new()
        .with_connect_timeout(TIMEOUT)
        .with_timeout(TIMEOUT);
    if let Ok(ca) = env::var("ETCDCTL_CACERT") {
        let cert = fs::read(env::var("ETCDCTL_CERT")?)?;
        let key = fs::read(env::var("ETCDCTL_KEY")?)?;
        let tls = TlsOptions::new()
            .ca_certificate(Certificate::from_pem(fs::read(ca)?))
            .identity(Identity::from_pem(cert, key));
        options = options.with_tls(tls);
    }
    Ok(Client::connect(endpoints, Some(options)).await?)
}

async fn look_up(client: &mut Client, prefix: &str) -> Result<()> {
    let all = GetOptions::new().with_prefix();
    for kv in client.get(prefix, Some(all)).await?.kvs() {
        println!("{}", kv.value_str()?);
    }
    Ok(())
}

async fn register(client: &mut Client, prefix: &str, address: &str) -> Result<()> {
    let lease = client.lease_grant(10, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    let key = format!("{prefix}{address}");
    client.put(key, address, Some(options)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    loop {
        keeper.keep_alive().await?;
        let renewal = timeout(TIMEOUT, renewals.message()).await??;
        if renewal.is_none_or(|renewal| renewal.ttl() <= 0) {
            return Err("the lease has ended".into());
        }
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let service = env::args().nth(1).ok_or("expected a service name")?;
    let prefix = format!("services/{service}/");
    let mut client = connect().await?;
    // A call can reach a member that is down, and the library does not retry.
    loop {
        let outcome = match env::args().nth(2) {
            Some(address) => register(&mut client, &prefix, &address).await,
            None => look_up(&mut client, &prefix).await,
        };
        match outcome {
            Ok(()) => return Ok(()),
            Err(error) => eprintln!("retrying: {error}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}
