//! The response header of etcd 3.8, and the outputs that must not show its new field.

use conformance::cluster::{Cluster, admin};
use conformance::grpc::{self, Grpc, block_on};
use conformance::proxies::until;
use proto::etcdserverpb as pb;

use super::*;

const SUITE: &str = "response headers";

#[test]
fn a_follower_names_the_leader_in_its_headers() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 2);
    cluster.bootstrap(&[]);
    until("a follower names its leader", || {
        cluster.members.iter().find_map(|member| {
            let status = admin::status(member.socket()).ok()?;
            status.header.filter(|header| {
                header.leader_id == status.leader && ![0, header.member_id].contains(&status.leader)
            })
        })
    });
}

#[test]
fn grpc_has_the_leader_id_and_json_does_not() {
    let ours = need!(SUITE, programs::quorate());
    let server = Server::start(&ours);
    let id = admin::status(server.socket()).expect("a status").leader;
    let put = pb::PutRequest {
        key: "a".into(),
        ..Default::default()
    };
    block_on(async {
        let client = Grpc::connect(server.socket()).await.expect("a connection");
        for (path, request) in [
            (grpc::PUT, put.encode_to_vec()),
            (
                grpc::MOVE_LEADER,
                pb::MoveLeaderRequest { target_id: id }.encode_to_vec(),
            ),
            (grpc::SNAPSHOT, Vec::new()),
            ("/etcdserverpb.Maintenance/Defragment", Vec::new()),
        ] {
            let mut call = client.open(path).await.expect("a stream");
            call.send_bytes(request.into()).await.expect("sent");
            call.close_sending().expect("closed");
            // Every response has its header in the same field.
            let response: Option<pb::DefragmentResponse> = call.next().await.expect(path);
            let header = response.and_then(|response| response.header).expect(path);
            assert_eq!((header.leader_id, header.revision), (id, 2), "{path}");
        }
    });
    let ctl = Ctl::ours(&ours, server.address());
    let gateway = http(server.socket(), "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#);
    for json in [
        gateway.expect("a reply").body,
        ctl.run(&["get", "a", "-w", "json"]).out,
    ] {
        assert!(
            json.contains("raft_term") && !json.contains("leader"),
            "{json}"
        );
    }
    for (path, body) in [
        ("defragment", "{}"),
        ("snapshot", "{}"),
        ("transfer-leadership", &format!(r#"{{"targetID":"{id}"}}"#)),
    ] {
        let reply = http(
            server.socket(),
            "POST",
            &format!("/v3/maintenance/{path}"),
            body,
        )
        .expect(path);
        assert!(
            reply.status == 200 && !reply.body.contains("\"header\""),
            "{path}"
        );
    }
    let mut get = std::process::Command::new(&ours.path);
    get.args([
        "etcdctl",
        "get",
        "a",
        "-w",
        "protobuf",
        "--endpoints",
        &server.address(),
    ]);
    let range =
        pb::RangeResponse::decode(&get.output().expect("it runs").stdout[..]).expect("a message");
    let header = range.header.expect("a header");
    assert_eq!(
        (header.leader_id, header.member_id, range.count),
        (0, id, 1)
    );
    let fields = ctl.run(&["endpoint", "status", "-w", "fields"]).out;
    assert_eq!(fields.matches("\"RaftTerm\"").count(), 1, "{fields}");
}
