//! Runs a member inside this program, registers a service with a lease, and watches it come and go.
//!
//! `cargo run --example embedded`

use quorate::messages::event::EventType;
use quorate::messages::{PutRequest, WatchCreateRequest};
use quorate::{Config, Server};

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir()?;
    let server = Server::start(Config::local(folder.path().join("data")))?;
    server.ready().await?;
    println!("etcdctl --endpoints={}", server.client_urls()[0]);

    let client = server.client();
    // All keys that begin with `services/`: the next byte after `/` is `0`.
    let services = WatchCreateRequest {
        key: "services/".into(),
        range_end: "services0".into(),
        ..Default::default()
    };
    let mut watch = client.watch(services).await?;

    let lease = client.grant(30).await?;
    let service = PutRequest {
        key: "services/web/1".into(),
        value: "10.0.0.7:80".into(),
        lease,
        ..Default::default()
    };
    client.call(service).await?;
    client.revoke(lease).await?;

    let mut seen = Vec::new();
    while seen.len() < 2 {
        let response = watch.next().await?.ok_or("the watch has ended")?;
        for event in response.events {
            seen.push(event.r#type());
            println!("{:?} {:?}", event.r#type(), event.kv.map(|kv| kv.key));
        }
    }
    assert_eq!(seen, [EventType::Put, EventType::Delete]);

    server.stop()?;
    Ok(())
}
