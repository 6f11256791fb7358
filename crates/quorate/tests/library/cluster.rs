//! Three members in one process.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use quorate::messages::{MemberListRequest, MemberRemoveRequest};
use quorate::{Config, ErrorKind, Server};

use super::{ready, soon, watch_of};
use crate::loopback;

/// The ports are free on a loopback address from which no connection of another test starts.
fn configs(folder: &Path, host: Ipv4Addr) -> [Config; 3] {
    let free = [(); 3].map(|()| TcpListener::bind((host, 0)).expect("a port"));
    let [a, b, c] = free.map(|port| format!("http://{}", port.local_addr().expect("bound")));
    let cluster = format!("a={a},b={b},c={c}");
    [("a", a), ("b", b), ("c", c)].map(|(name, url)| {
        Config::local(folder.join(name))
            .set("name", name)
            .set("listen-peer-urls", &url)
            .set("initial-advertise-peer-urls", &url)
            .set("initial-cluster", &cluster)
    })
}

async fn start_all(configs: &[Config; 3]) -> [Server; 3] {
    let servers = configs
        .clone()
        .map(|config| Server::start(config).expect("it starts"));
    for server in &servers {
        soon(server.ready()).await.expect("it is ready");
    }
    servers
}

#[tokio::test]
async fn three_members_share_their_keys_and_one_catches_up_after_a_stop() {
    let _exclusive = super::EXCLUSIVE.lock().await;
    let folder = tempfile::tempdir().expect("a folder");
    let configs = configs(folder.path(), loopback(71));
    let [a, b, c] = start_all(&configs).await;
    let revision = a.client().put("k", "1").await.expect("put");
    let found = b.client().get("k").await.expect("read").expect("the key");
    assert_eq!(
        (&found.value[..], found.mod_revision),
        (&b"1"[..], revision)
    );

    let mut watch = b.client().watch(watch_of("k")).await.expect("created");
    c.stop().expect("it stops");
    a.client().put("k", "2").await.expect("two are a quorum");
    let events = soon(watch.next())
        .await
        .expect("open")
        .expect("open")
        .events;
    assert_eq!(events[0].kv.as_ref().expect("a key").value, "2");

    let c = ready(configs[2].clone()).await;
    let found = c.client().get("k").await.expect("read").expect("the key");
    assert_eq!(found.value, "2");
}

#[tokio::test]
async fn a_removed_member_ends_and_says_so() {
    let _exclusive = super::EXCLUSIVE.lock().await;
    let folder = tempfile::tempdir().expect("a folder");
    let configs = configs(folder.path(), loopback(72));
    let configs = configs.map(|config| config.set("strict-reconfig-check", "false"));
    let [a, _b, c] = start_all(&configs).await;
    let list = a
        .client()
        .call(MemberListRequest { linearizable: true })
        .await;
    let members = list.expect("the members").members;
    let id = members
        .iter()
        .find(|member| member.name == "c")
        .expect("c")
        .id;
    a.client()
        .call(MemberRemoveRequest { id })
        .await
        .expect("removed");
    assert_eq!(soon(c.ended()).await.kind(), ErrorKind::Removed);
    let refused = c.client().get("k").await.expect_err("it has ended");
    assert_eq!(refused.kind(), ErrorKind::Stopped);
    assert_eq!(c.stop().expect_err("ended").kind(), ErrorKind::Removed);
}

#[tokio::test]
async fn a_member_without_a_quorum_is_not_ready_and_its_stop_ends_the_calls_that_wait() {
    let _exclusive = super::EXCLUSIVE.lock().await;
    let folder = tempfile::tempdir().expect("a folder");
    let [config, ..] = configs(folder.path(), loopback(73));
    let server = Server::start(config).expect("it starts");
    let client = server.client();
    let waiting = tokio::spawn(async move { client.put("k", "v").await });
    let moment = std::time::Duration::from_millis(200);
    assert!(tokio::time::timeout(moment, server.ready()).await.is_err());
    server.stop().expect("it stops");
    let ended = soon(waiting)
        .await
        .expect("no panic")
        .expect_err("no quorum");
    assert_eq!(ended.kind(), ErrorKind::Stopped);
}
