//! Registers a service while this program runs, or looks it up:
//!
//! ```sh
//! register web 10.0.0.7:80
//! register web
//! ```

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use etcd_client::{GetOptions, PutOptions};
use std::{env, fs, time::Duration};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(2);

async fn connect(endpoint: &str) -> Result<Client> {
    let mut options = ConnectOptions::new()
        .with_connect_timeout(TIMEOUT)
        .with_timeout(TIMEOUT);
    if let Ok(ca) = env::var("ETCDCTL_CACERT") {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(fs::read(ca)?));
        if let Ok(cert) = env::var("ETCDCTL_CERT") {
            let key = fs::read(env::var("ETCDCTL_KEY")?)?;
            tls = tls.identity(Identity::from_pem(fs::read(cert)?, key));
        }
        options = options.with_tls(tls);
    }
    if let Ok(user) = env::var("ETCDCTL_USER") {
        let (name, password) = user.split_once(':').unwrap_or((&user, ""));
        let password = env::var("ETCDCTL_PASSWORD").unwrap_or(password.into());
        options = options.with_user(name, password);
    }
    Ok(timeout(TIMEOUT, Client::connect([endpoint], Some(options))).await??)
}

/// Tries the members in turn. Each attempt logs in again, which replaces an expired token.
async fn retry(mut call: impl AsyncFnMut(&mut Client) -> Result<()>) {
    let endpoints = env::var("ETCDCTL_ENDPOINTS").unwrap_or("127.0.0.1:2379".into());
    let mut pause = Duration::from_millis(100);
    for endpoint in endpoints.split(',').cycle() {
        match async { call(&mut connect(endpoint).await?).await }.await {
            Ok(()) => return,
            Err(error) => eprintln!("retrying: {error}"),
        }
        sleep(pause).await;
        pause = (2 * pause).min(Duration::from_secs(1));
    }
}

async fn look_up(client: &mut Client, prefix: &str) -> Result<()> {
    let all = GetOptions::new().with_prefix();
    for kv in client.get(prefix, Some(all)).await?.kvs() {
        println!("{}", kv.value_str()?);
    }
    Ok(())
}

async fn register(client: &mut Client, prefix: &str, address: &str, lease: i64) -> Result<()> {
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
    let Some(address) = env::args().nth(2) else {
        let lookup = retry(async |client| look_up(client, &prefix).await);
        let outcome = timeout(Duration::from_secs(15), lookup).await;
        return outcome.map_err(|_| "the lookup failed".into());
    };

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut lease = 0;
    let registration = retry(async |client| {
        lease = client.lease_grant(10, None).await?.id();
        register(client, &prefix, &address, lease).await
    });
    tokio::select! {
        () = registration => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }

    // If this fails, the lease expires by itself.
    let revocation = retry(async |client| Ok(client.lease_revoke(lease).await.map(drop)?));
    let _ = timeout(Duration::from_secs(3), revocation).await;
    Ok(())
}
