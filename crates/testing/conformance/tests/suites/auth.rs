//! Users, roles and permissions of the v3 API: real `etcdctl` gets etcd's answers, all members of a
//! cluster know the same users, and no password or token gets into a file.

use std::path::Path;
use std::time::{Duration, Instant};

use conformance::certs::CertSpec;
use conformance::cluster::{Cluster, Plan};
use conformance::ctl::Ctl;
use conformance::ctl::scenarios::{AUTH, Difference, in_our_words, play, show, without};
use conformance::grpc::{Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server};
use conformance::tls::World;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::v3lockpb;

/// Lines that may differ.
const DIFFERENCES: &[Difference] = &[(
    "role get root",
    "",
    "since 3.6 this role shows that it may do everything",
)];

#[test]
fn etcdctl_3_5_1_gets_the_answers_of_etcd_about_users() {
    compare_users("etcdctl 3.5.1 with users", "etcd-3.5.1");
}

#[test]
fn etcdctl_3_4_gets_the_answers_of_etcd_about_users() {
    compare_users("etcdctl 3.4 with users", "etcd-3.4");
}

fn compare_users(suite: &str, client: &str) {
    let etcdctl = need!(suite, programs::peer(client, "etcdctl"));
    // Older releases check less; see docs/internals/decisions/0009.
    let etcd = need!(suite, programs::etcd("etcd-late"));
    let quorate = need!(suite, programs::quorate());
    let on = |program: &Program| {
        let server = Server::start(program);
        play(&Ctl::new(&etcdctl, server.address()), &server, AUTH)
    };
    let (mut expected, actual) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| on(&etcd));
        let ours = on(&quorate);
        (theirs.join().expect("etcd answers"), ours)
    });
    for answer in &mut expected {
        answer.err = in_our_words(&answer.err);
    }
    let mut wrong = Vec::new();
    for ((step, expected), actual) in AUTH.iter().zip(&expected).zip(&actual) {
        if without(DIFFERENCES, step.0, expected) != without(DIFFERENCES, step.0, actual) {
            let (theirs, ours) = (show(expected), show(actual));
            wrong.push(format!(
                "{}\n  etcd:    {theirs}\n  quorate: {ours}",
                step.0
            ));
        }
    }
    let count = wrong.len();
    assert!(
        wrong.is_empty(),
        "{count} answers differ:\n{}",
        wrong.join("\n")
    );
}

/// Runs commands that must succeed.
fn insist(ctl: &Ctl, lines: &[&str]) {
    for line in lines {
        let answer = ctl.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(answer.code, 0, "{line}: {answer:?}");
    }
}

const SETUP: &[&str] = &[
    "user add root:top-secret-1",
    "user add ann:top-secret-2",
    "role add reader",
    "role grant-permission reader read a",
    "user grant-role ann reader",
    "put a 1",
    "auth enable",
];

/// A request for a watcher of one key.
fn create(key: &'static str) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            ..Default::default()
        })),
    }
}

/// A token of a user.
async fn log_in(grpc: &Grpc, name: &str, password: &str) -> String {
    let request = pb::AuthenticateRequest {
        name: name.into(),
        password: password.into(),
    };
    let answer = grpc.call("/etcdserverpb.Auth/Authenticate", &request).await;
    let answer: pb::AuthenticateResponse = answer.expect("a login");
    answer.token
}

async fn get(grpc: &Grpc, key: &'static str) -> Result<i64, String> {
    let request = pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let answer = grpc.call("/etcdserverpb.KV/Range", &request).await;
    answer
        .map(|answer: pb::RangeResponse| answer.count)
        .map_err(|why| why.message().to_owned())
}

#[test]
fn members_share_tokens_at_once_and_a_restart_keeps_users() {
    let suite = "users in a cluster";
    let quorate = need!(suite, programs::quorate());
    let mut cluster = Cluster::unstarted(&quorate, 3);
    cluster.bootstrap(&[]);
    let sockets: Vec<_> = cluster.members.iter().map(|one| one.socket()).collect();
    insist(&Ctl::ours(&quorate, sockets[0].to_string()), SETUP);
    block_on(async {
        let mut grpc = Vec::new();
        for socket in &sockets {
            grpc.push(Grpc::connect(*socket).await.expect("a connection"));
        }
        // Each member in turn issues a token, and the next one must know it at once.
        for round in 0..30 {
            let token = log_in(&grpc[round % 3], "ann", "top-secret-2").await;
            let other = grpc[(round + 1) % 3].clone().with_token(&token);
            assert_eq!(get(&other, "a").await, Ok(1), "round {round}");
        }
    });
    for member in 0..3 {
        cluster.kill(member);
    }
    for member in 0..3 {
        cluster.start_with(member, &[]);
    }
    for member in 0..3 {
        cluster.wait_ready(member).expect("ready");
    }
    block_on(async {
        for socket in &sockets {
            let grpc = Grpc::connect(*socket).await.expect("a connection");
            let denied = get(&grpc, "a").await.expect_err("no user");
            assert_eq!(denied, "etcdserver: user name is empty");
            let token = log_in(&grpc, "ann", "top-secret-2").await;
            let ann = grpc.with_token(&token);
            assert_eq!(get(&ann, "a").await, Ok(1));
            let denied = get(&ann, "b").await.expect_err("no permission");
            assert_eq!(denied, "etcdserver: permission denied");
        }
    });
}

#[test]
fn a_watch_ends_when_its_user_loses_the_permission() {
    let suite = "watches and permissions";
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    insist(&ctl, SETUP);
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let token = log_in(&grpc, "ann", "top-secret-2").await;
        let ann = grpc.with_token(&token);
        let mut watch = ann.open("/etcdserverpb.Watch/Watch").await.expect("open");
        watch.send(&create("secret")).await.expect("sent");
        let next = watch.next::<pb::WatchResponse>().await;
        let refused = next.expect("an answer").expect("a message");
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert!(refused.created && refused.canceled, "{refused:?}");
        assert_eq!((refused.watch_id, &*refused.cancel_reason), (-1, denied));
        watch.send(&create("a")).await.expect("sent");
        let next = watch.next::<pb::WatchResponse>().await;
        let created = next.expect("an answer").expect("a message");
        assert!(created.created && !created.canceled, "{created:?}");
        let revoke = "role revoke-permission reader a --user=root:top-secret-1";
        insist(&ctl, &[revoke]);
        let begun = Instant::now();
        let next = watch.next::<pb::WatchResponse>().await;
        let ended = next.expect("an answer").expect("a message");
        assert!(ended.canceled && !ended.created, "{ended:?}");
        assert_eq!(
            (ended.watch_id, &*ended.cancel_reason),
            (created.watch_id, denied)
        );
        let took = begun.elapsed();
        assert!(took < Duration::from_secs(1), "{took:?}");
    });
}

#[test]
fn a_watch_without_a_user_must_begin_again_when_authentication_is_enabled() {
    let suite = "watches before authentication";
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    // This one can log in as soon as there is a reason to.
    let follow = ctl.follow(&["watch", "a", "--rev=1", "--user=ann:top-secret-2"]);
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let mut watch = grpc.open("/etcdserverpb.Watch/Watch").await.expect("open");
        watch.send(&create("a")).await.expect("sent");
        let created = watch.next::<pb::WatchResponse>().await;
        assert!(created.expect("an answer").expect("a message").created);
        insist(&ctl, SETUP);
        let event = watch.next::<pb::WatchResponse>().await;
        assert_eq!(
            event.expect("an answer").expect("a message").events.len(),
            1
        );
        let ended = watch.next::<pb::WatchResponse>().await;
        assert_eq!(ended.expect_err("the end").code(), UNAVAILABLE);
    });
    insist(&ctl, &["put a 2 --user=root:top-secret-1"]);
    assert_eq!(follow.lines(6), ["PUT", "a", "1", "PUT", "a", "2"]);
}

/// The code with which clients try again.
const UNAVAILABLE: i32 = 14;

/// As in etcd since 3.6. Members of 3.5 want a user in any case.
#[test]
fn a_wrong_token_is_refused_even_where_none_is_needed() {
    let suite = "wrong tokens";
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let status = |grpc: Grpc| async move {
        let request = pb::AuthStatusRequest {};
        let answer = grpc.call("/etcdserverpb.Auth/AuthStatus", &request).await;
        let enabled = answer.map(|answer: pb::AuthStatusResponse| answer.enabled);
        enabled.map_err(|why| why.message().to_owned())
    };
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let wrong = grpc.clone().with_token("wrong.1");
        assert_eq!(status(wrong.clone()).await, Ok(false));
        insist(&Ctl::ours(&quorate, server.address()), SETUP);
        assert_eq!(status(grpc.clone()).await, Ok(true));
        let refused = Err("etcdserver: invalid auth token".to_owned());
        assert_eq!(status(wrong.clone()).await, refused);
        // A client with an old token can log in.
        log_in(&wrong, "root", "top-secret-1").await;
    });
}

/// Two clusters with the same key: the first has changed its users more often.
#[test]
fn a_signed_token_from_another_cluster_is_refused_if_it_is_newer() {
    let suite = "signed tokens";
    let quorate = need!(suite, programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let key = folder.path().join("key");
    std::fs::write(&key, "a secret of both clusters").expect("a file");
    let flag = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    );
    let start = |lines: &[&str]| {
        let server = Launch::new(&quorate).flags([&flag]).start();
        insist(&Ctl::ours(&quorate, server.address()), lines);
        server
    };
    let (first, second) = (start(SETUP), start(&["user add root:x", "auth enable"]));
    block_on(async {
        let first = Grpc::connect(first.socket()).await.expect("a connection");
        let second = Grpc::connect(second.socket()).await.expect("a connection");
        let token = log_in(&first, "root", "top-secret-1").await;
        assert_eq!(get(&first.with_token(&token), "a").await, Ok(1));
        let refused = get(&second.clone().with_token(&token), "a").await;
        assert_eq!(refused, Err("etcdserver: invalid auth token".to_owned()));
        let token = log_in(&second, "root", "x").await;
        assert_eq!(get(&second.with_token(&token), "a").await, Ok(0));
    });
}

#[test]
fn the_key_of_signed_tokens_changes_without_a_restart() {
    let quorate = need!("signed tokens", programs::quorate());
    let key = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&key, "the first secret").expect("written");
    let flag = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.path().display()
    );
    let server = Launch::new(&quorate).flags([flag]).start();
    insist(&Ctl::ours(&quorate, server.address()), SETUP);
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let old = grpc
            .clone()
            .with_token(&log_in(&grpc, "ann", "top-secret-2").await);
        assert_eq!(get(&old, "a").await, Ok(1));
        std::fs::write(&key, "the second secret").expect("written");
        let until = Instant::now() + Duration::from_secs(20);
        while get(&old, "a").await.is_ok() {
            assert!(Instant::now() < until, "the old key still counts");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(get(&old, "a").await, Err(INVALID_TOKEN.to_owned()));
        let token = log_in(&grpc, "ann", "top-secret-2").await;
        assert_eq!(get(&grpc.with_token(&token), "a").await, Ok(1));
    });
}

const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

#[test]
fn cve_2020_15115_a_token_works_during_a_flood_of_wrong_passwords_and_ends_with_its_user() {
    let quorate = need!("wrong passwords", programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    insist(&ctl, SETUP);
    let before = server.resident_kib().expect("it runs");
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let ann = grpc
            .clone()
            .with_token(&log_in(&grpc, "ann", "top-secret-2").await);
        // A right password is remembered, so root's next login waits for no guess.
        log_in(&grpc, "root", "top-secret-1").await;
        let attacker = Grpc::connect(server.socket()).await.expect("a connection");
        let mut guesses = tokio::task::JoinSet::new();
        for number in 0..10_000 {
            let attacker = attacker.clone();
            let request = pb::AuthenticateRequest {
                name: "root".into(),
                password: format!("guess-{number}"),
            };
            guesses.spawn(async move {
                let answer = attacker
                    .call("/etcdserverpb.Auth/Authenticate", &request)
                    .await;
                answer.map(|answer: pb::AuthenticateResponse| answer.token)
            });
            if number % 100 == 99 {
                assert_eq!(get(&ann, "a").await, Ok(1));
            }
        }
        let grown = server
            .resident_kib()
            .expect("it runs")
            .saturating_sub(before);
        assert!(grown < 64 << 10, "{grown} KiB more");
        let first = guesses.join_next().await.expect("a guess");
        first.expect("no panic").expect_err("a wrong password");
        guesses.shutdown().await;
        // The client sends its resets with this call.
        let _ = get(&attacker, "a").await;
        insist(&ctl, &["--user=root:top-secret-1 user delete ann"]);
        assert_eq!(get(&ann, "a").await, Err(INVALID_TOKEN.to_owned()));
    });
}

#[test]
fn cve_2018_16886_the_gateway_refuses_a_certificate_with_a_name() {
    let quorate = need!("certificates at the gateway", programs::quorate());
    let world = World::default();
    let server = Launch::new(&quorate).https().flags(world.closed()).start();
    let root = world.authority.issue(&CertSpec {
        common_name: "root",
        ..CertSpec::default()
    });
    world.folder.put_pair("root", &root);
    let get = |path| {
        world
            .with(&root)
            .get(server.socket(), path)
            .expect("an answer")
    };
    assert_eq!(get("/v3/text/a").status, 404);
    let ctl = Ctl::ours(&quorate, format!("https://{}", server.socket()));
    for line in [
        &["user", "add", "root:x"][..],
        &["auth", "enable"],
        &["put", "a", "1"],
    ] {
        let answer = ctl.run_flagged(&world.ctl_flags(Some("root")), line);
        assert_eq!(answer.code, 0, "{line:?}: {answer:?}");
    }
    for path in ["/v3/text/a", "/v3/kv/range"] {
        let reply = get(path);
        assert_eq!(reply.status, 400, "{path}");
        assert!(reply.body.contains("CommonName"), "{}", reply.body);
    }
}

/// Commands of `ann`, who may read `a`, write `w`, and do both below `k`: arguments, input, and
/// whether they are allowed. etcd's releases agree on these.
const DECISIONS: &[(&str, &str, bool)] = &[
    ("get a", "", true),
    ("put a 2", "", false),
    ("del a", "", false),
    ("put w 1", "", true),
    ("get w", "", false),
    ("put w 2 --prev-kv", "", false),
    ("del w --prev-kv", "", false),
    ("put k1 1 --prev-kv", "", true),
    ("del k m", "", false),
    ("del k --from-key", "", false),
    ("txn", "value(\"a\") = \"1\"\n\nput k2 1\n\n\n", true),
    ("txn", "value(\"w\") = \"1\"\n\nput k3 1\n\n\n", false),
    ("txn", "\nput k4 1\n\nput a 3\n\n", false),
    ("del k --prefix", "", true),
    ("role add other", "", false),
    ("user grant-role ann root", "", false),
];

/// Each member checks the permissions of each write itself, so equal hashes show equal decisions.
/// `QUORATE_REFERENCE` names another release.
#[test]
fn members_of_etcd_and_ours_in_one_cluster_allow_and_deny_the_same() {
    let suite = "users in a mixed cluster";
    let quorate = need!(suite, programs::quorate());
    let folders = std::env::var("QUORATE_REFERENCE").unwrap_or("etcd-3.4,etcd-3.5.1".into());
    for folder in folders.split(',') {
        let etcd = need!(suite, programs::etcd(folder));
        let plan = Plan::new(&[etcd]).flags(["--bcrypt-cost=4"]);
        let mut cluster = plan.start().expect("a cluster");
        let ours = cluster.add(&quorate, true, 0).expect("a learner");
        cluster.wait_in_step(ours, 0).expect("it catches up");
        cluster.promote(ours, 0).expect("a voter");
        let ctls = [0, ours].map(|member| Ctl::ours(&quorate, cluster.address(member).to_string()));
        insist(&ctls[0], &SETUP[..SETUP.len() - 1]);
        insist(
            &ctls[0],
            &[
                "role grant-permission reader write w",
                "role grant-permission reader readwrite k --prefix",
            ],
        );
        for (leader, admin) in ctls.iter().enumerate() {
            cluster.lead(leader).expect("it leads");
            insist(admin, &["auth enable"]);
            for (member, ctl) in ctls.iter().enumerate() {
                for (line, input, is_allowed) in DECISIONS {
                    let arguments = ["--user=ann:top-secret-2"]
                        .into_iter()
                        .chain(line.split(' '));
                    let answer = ctl.run_with(&arguments.collect::<Vec<_>>(), input);
                    assert_eq!(
                        (answer.code == 0, answer.err.contains("permission denied")),
                        (*is_allowed, !is_allowed),
                        "{folder}, member {member}: {line} {input:?}: {answer:?}"
                    );
                }
            }
            insist(admin, &["--user=root:top-secret-1 auth disable"]);
            cluster.compare_hashes(&[0, ours]).expect("the same data");
        }
    }
}

/// The client was refused when its turn came, and its key stayed: nobody else got the lock.
#[test]
fn a_client_may_wait_for_a_lock_for_longer_than_its_token_lasts() {
    let quorate = need!("locks and tokens", programs::quorate());
    let server = Launch::new(&quorate).flags(["--auth-token-ttl=1"]).start();
    insist(&Ctl::ours(&quorate, server.address()), SETUP);
    let lock = async |grpc: &Grpc| {
        let request = v3lockpb::LockRequest {
            name: "turn".into(),
            lease: 0,
        };
        let answer = grpc.call("/v3lockpb.Lock/Lock", &request).await;
        answer.map(|answer: v3lockpb::LockResponse| answer.key)
    };
    block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        let logged_in = async || {
            let token = log_in(&grpc, "root", "top-secret-1").await;
            grpc.clone().with_token(&token)
        };
        let key = lock(&logged_in().await).await.expect("the lock");
        let unlock = async {
            tokio::time::sleep(Duration::from_millis(2_500)).await;
            let request = v3lockpb::UnlockRequest { key };
            let unlocked = logged_in().await;
            let unlocked = unlocked.call("/v3lockpb.Lock/Unlock", &request).await;
            let _: v3lockpb::UnlockResponse = unlocked.expect("unlocked");
        };
        let waiting = logged_in().await;
        let (second, ()) = tokio::join!(lock(&waiting), unlock);
        second.expect("its turn");
        assert_eq!(
            get(&waiting, "a").await,
            Err("etcdserver: invalid auth token".to_owned())
        );
    });
}

/// Names of the files below a folder that contain one of the texts.
fn files_with(folder: &Path, texts: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files_with(&path, texts));
            continue;
        }
        let content = std::fs::read(&path).expect("a file");
        let holds = |text: &&str| {
            content
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        };
        found.extend(
            texts
                .iter()
                .filter(|text| holds(text))
                .map(|text| format!("{} has {text}", path.display())),
        );
    }
    found
}

#[test]
fn ghsa_528j_9r78_wffx_no_password_or_token_gets_into_a_file_or_the_log() {
    let suite = "secrets in files";
    let quorate = need!(suite, programs::quorate());
    let server = Launch::new(&quorate).flags(["--log-level=debug"]).start();
    let ctl = Ctl::ours(&quorate, server.address());
    insist(&ctl, SETUP);
    insist(&ctl, &["get a --user=ann:top-secret-2"]);
    let wrong = ctl.run(&["get", "a", "--user=ann:top-secret-4"]);
    assert_ne!(wrong.code, 0);
    let token = block_on(async {
        let grpc = Grpc::connect(server.socket()).await.expect("a connection");
        // A password that nobody needs.
        let request = pb::AuthUserAddRequest {
            name: "bob".into(),
            password: "top-secret-3".into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let root = log_in(&grpc, "root", "top-secret-1").await;
        let root = grpc.clone().with_token(&root);
        let added = root.call("/etcdserverpb.Auth/UserAdd", &request).await;
        added
            .map(|_: pb::AuthUserAddResponse| ())
            .expect("a new user");
        let token = log_in(&grpc, "ann", "top-secret-2").await;
        let ann = grpc.with_token(&token);
        assert_eq!(get(&ann, "a").await, Ok(1));
        token
    });
    let found = files_with(server.data_dir(), &["top-secret"]);
    assert!(found.is_empty(), "{found:?}");
    // The log of the cluster has the random part, as in etcd: the members need it.
    let log = server.log();
    for secret in ["top-secret", &token] {
        assert!(!log.contains(secret), "the log has {secret}");
    }
    assert!(log.contains("invalid authentication was requested"));
}

#[test]
fn a_narrower_grant_replaces_the_wider_one() {
    let quorate = need!("narrower grants", programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    insist(&ctl, SETUP);
    // The range has the same start as the role's first one.
    let grant = |kind: &str| {
        let line =
            format!("--user=root:top-secret-1 role grant-permission reader {kind} a --prefix");
        insist(&ctl, &[&line]);
    };
    let put = || ctl.run(&["--user=ann:top-secret-2", "put", "ab", "1"]).code;

    grant("readwrite");
    assert_eq!(put(), 0);
    grant("read");
    assert_ne!(put(), 0);
    insist(&ctl, &["--user=ann:top-secret-2 get ab"]);
}
