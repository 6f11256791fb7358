//! Errors that promise that a request was not applied.

use super::*;

#[track_caller]
fn assert_fails<T>(outcome: Result<T, Failure>, expected: &RpcError) {
    let failure = outcome.map(drop).expect_err(expected.text);
    assert_eq!(failure.message(), expected.text);
}

fn is_timeout(why: &Failure) -> bool {
    why.code() == grpc::code::UNAVAILABLE || why.message() == error::CONTEXT_DEADLINE_EXCEEDED.text
}

/// Repeats a call in the background while it times out, because reconnecting can take that long.
fn insist(
    client: &Grpc,
    method: Method,
    request: impl Message + 'static,
) -> JoinHandle<Result<(), Failure>> {
    let client = client.clone();
    let deadline = Instant::now() + LIMIT;
    tokio::spawn(async move {
        loop {
            match client.call(method.info().path, &request).await {
                Err(why) if is_timeout(&why) && Instant::now() < deadline => {}
                outcome => return outcome,
            }
        }
    })
}

#[test]
fn a_write_that_is_rejected_during_a_fault_is_never_applied() {
    let plan = Plan::with(Parameters::plain(3)).network(Network::create().unwrap());
    let cluster = start(plan.disk(Disk::Ext4(256)));
    block_on(async {
        let victim = connect(&cluster, VICTIM).await.wanting_leader();

        let frozen = stall(&cluster).await;
        assert_fails(
            victim.put("rejected/stalled", "").await,
            &error::OUT_OF_SERVICE,
        );
        drop(frozen);
        flush(&victim).await;

        isolate(&cluster).await;
        assert_fails(victim.put("rejected/isolated", "").await, &error::NO_LEADER);
        heal(&cluster);
        flush(&victim).await;

        assert_eq!(keys(&victim, "rejected").await, []);
    });
}

#[test]
fn a_member_that_missed_auth_enable_commits_no_anonymous_request() {
    let cluster = with_network();
    let id = cluster.id(1).unwrap();
    cluster.etcdctl(0, "user add root --no-password");
    cluster.etcdctl(0, "user grant-role root root");
    block_on(async {
        let healthy = connect(&cluster, 0).await;
        let victim = connect(&cluster, VICTIM).await;
        isolate(&cluster).await;
        call(&healthy, Method::AuthEnable, ()).await.unwrap();

        // Requests that need no quorum still work.
        for method in [Method::Status, Method::MemberList, Method::HashKV] {
            call(&victim, method, ()).await.unwrap();
        }

        let update = pb::MemberUpdateRequest {
            id,
            peer_ur_ls: vec![cluster[1].peer_url()],
        };
        let compact = pb::CompactionRequest {
            revision: 1,
            physical: false,
        };
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: id,
            alarm: pb::AlarmType::Nospace as i32,
        };
        let calls = [
            insist(&victim, Method::MemberUpdate, update),
            insist(&victim, Method::Compact, compact),
            insist(&victim, Method::Alarm, alarm),
            insist(&victim, Method::Put, grpc::put_request("a", "")),
        ];
        call(&victim, Method::Status, ()).await.unwrap();

        heal(&cluster);
        for call in calls {
            assert_fails(call.await.unwrap(), &error::USER_EMPTY);
        }
    });
}
