//! A watch that moves between members, compared with the transactions that were committed.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;

use super::*;

async fn send(stream: &mut grpc::Call, request: RequestUnion) {
    let request_union = Some(request);
    stream
        .send(&pb::WatchRequest { request_union })
        .await
        .unwrap();
}

/// Watches `w/` from the revision after the last of `seen`.
async fn resume(client: &Grpc, seen: &[KeyValue]) -> grpc::Call {
    let create = pb::WatchCreateRequest {
        key: "w/".into(),
        range_end: "w0".into(),
        start_revision: seen.last().map_or(1, |pair| pair.mod_revision + 1),
        ..Default::default()
    };
    let mut stream = client.open(grpc::WATCH).await.unwrap();
    send(&mut stream, RequestUnion::CreateRequest(create)).await;
    assert!(next(&mut stream).await.unwrap().created);
    stream
}

async fn next(stream: &mut grpc::Call) -> Result<pb::WatchResponse, Failure> {
    Ok(stream
        .next()
        .await?
        .expect("a watch ends only with an error"))
}

/// Creates two keys in each of ten revisions, and returns all keys so far.
async fn write(client: &Grpc, round: &str) -> Vec<KeyValue> {
    for number in 0..10 {
        let [first, second] = ["a", "b"].map(|half| format!("w/{round}/{number}{half}"));
        let put = |key| pb::RequestOp {
            request: Some(Request::RequestPut(grpc::put_request(key, ""))),
        };
        // The comparison, version = 0, makes it safe to repeat after an unknown outcome.
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: first.clone().into(),
                target_union: Some(pb::compare::TargetUnion::Version(0)),
                ..Default::default()
            }],
            success: vec![put(first), put(second)],
            failure: Vec::new(),
        };
        until("a transaction", async || {
            call(client, Method::Txn, txn.clone()).await.is_ok()
        })
        .await;
    }
    keys(client, "w").await
}

/// Receives until a progress notification covers `written`, and checks each response.
async fn follow(stream: &mut grpc::Call, seen: &mut Vec<KeyValue>, written: &[KeyValue]) {
    let deadline = Instant::now() + LIMIT;
    loop {
        assert!(Instant::now() < deadline, "no progress notification");

        // A member ignores the request while the watcher is behind.
        send(stream, RequestUnion::ProgressRequest(Default::default())).await;
        while let Ok(response) =
            tokio::time::timeout(Duration::from_millis(100), next(stream)).await
        {
            let response = response.unwrap();
            assert!(!response.canceled, "{response:?}");
            if response.events.is_empty() {
                let Some(missing) = written.get(seen.len()) else {
                    return;
                };
                assert!(response.header.unwrap().revision < missing.mod_revision);
            }

            assert_eq!(response.events.len() % 2, 0, "a revision was split");
            seen.extend(response.events.into_iter().map(|event| event.kv.unwrap()));
            assert!(written.starts_with(seen), "{seen:?}");
        }
    }
}

#[test]
fn a_watch_misses_and_repeats_nothing_across_a_partition_and_a_crash() {
    let mut cluster = with_network();
    block_on(async {
        let leader = connect(&cluster, 0).await;
        let writer = connect(&cluster, 1).await;
        let victim = connect(&cluster, VICTIM).await;
        let mut seen = Vec::new();
        let mut stream = resume(&victim.clone().wanting_leader(), &seen).await;
        follow(&mut stream, &mut seen, &write(&writer, "healthy").await).await;

        // A watch that requires a leader ends, and gets the missed events from another member.
        isolate(&cluster).await;
        let written = write(&writer, "partition").await;
        let end = loop {
            match next(&mut stream).await {
                Ok(progress) => assert_eq!(progress.events, []),
                Err(end) => break end,
            }
        };
        assert_eq!(end.message(), error::NO_LEADER.text);
        stream = resume(&leader, &seen).await;
        follow(&mut stream, &mut seen, &written).await;

        // That member crashes, and the watch resumes on one that is behind it.
        cluster.kill(0);
        stream = resume(&victim, &seen).await;
        heal(&cluster);
        follow(&mut stream, &mut seen, &write(&writer, "crash").await).await;
        assert_eq!(seen.len(), 60);

        // A watch that resumes after a compaction is canceled, and skips nothing silently.
        let revision = write(&writer, "compacted")
            .await
            .last()
            .unwrap()
            .mod_revision;
        let compact = pb::CompactionRequest {
            revision,
            physical: false,
        };
        call(&writer, Method::Compact, compact).await.unwrap();
        flush(&victim).await;
        let end = next(&mut resume(&victim, &seen).await).await.unwrap();
        assert!(end.canceled && end.events.is_empty());
        assert_eq!(end.compact_revision, revision);
    });
}
