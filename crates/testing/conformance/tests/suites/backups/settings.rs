//! Members whose settings differ or cannot be obeyed.

use std::fs;

use conformance::cluster::Member;
use conformance::process::run;

use super::*;

/// The base point of X25519, as a public key.
const KEY: &str = "age1pyqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq8r66x";

fn conf(member: &Member) -> String {
    fs::read_to_string(member.path("m/etcd.conf")).expect("etcd.conf")
}

#[test]
fn a_new_member_inherits_the_settings_and_never_uploads_without_the_key() {
    let repo = Repository::folder();
    let (mut one, mut two) = (Member::at(1), Member::at(2));
    fs::write(repo.path("key.pub"), KEY).unwrap();
    one.start(&format!(
        "init --set backup-url={}/ --set backup-recipients={} --set backup-keep-log=7d \
         --set quota-backend-bytes=4GiB --set max-txn-ops=200 \
         --set witness-credentials-file=/missing/secret",
        repo.url,
        repo.path("key.pub")
    ));
    let said = two.start(&format!("join {} --set max-txn-ops=300", one.token()));
    assert!(
        said.contains("copy the secret file /missing/secret"),
        "{said}"
    );
    let inherited = conf(&two);
    for part in [KEY, "LOG=\"168h0m0s", "BYTES=\"4294967296", "OPS=\"300"] {
        assert!(inherited.contains(part), "{part}: {inherited}");
    }
    let until_status = |part: &str| {
        wait::until(LIMIT, part, || {
            run(&mut one.quorate("status --dir m -w json"))
                .out
                .contains(part)
        })
    };
    one.until_healthy();
    until_status("ETCD_MAX_TXN_OPS=");

    let misspelled = inherited.replace("ETCD_BACKUP_RECIPIENTS", "ETCD_BACKUP_KEYS");
    two.write("m/etcd.conf", misspelled + "ETCD_LEADER_PRIORITY=1\n");
    let said = two.restart();
    assert!(said.contains("ETCD_BACKUP_KEYS"), "{said}");
    until_status("uploads are paused");
    until_status(&format!("ETCD_BACKUP_RECIPIENTS={KEY}"));
    one.ctl("put a b");
    two.write("m/etcd.conf", inherited);
    two.restart();
    one.until_healthy();
    let files = repo.files("");
    assert!(
        !files.is_empty() && files.iter().all(|file| text(file).contains(".age")),
        "{files:?}"
    );
}

#[test]
fn a_replacement_keeps_the_additions_of_a_surviving_configuration() {
    let [mut one, mut two] = [1, 2].map(Member::at);
    one.start("init --set max-txn-ops=200");
    two.start(&format!(
        "join {} --name m2 --read-replica --set max-txn-ops=300",
        one.token()
    ));
    two.kill();
    two.write(
        "m/etcd.conf",
        conf(&two) + "ETCD_METRICS=extensive\nETCD_FORCE_NEW_CLUSTER=true\n",
    );
    two.delete("m/data");
    two.delete("m/pki");
    let join = format!("join {} --replace", one.token());
    two.refuses(&format!("{join} m9"), "no member is named");
    two.start(&format!("{join} m2"));
    let conf = conf(&two);
    assert!(
        conf.contains("extensive") && conf.contains("OPS=\"200") && !conf.contains("FORCE"),
        "{conf}"
    );
}

#[test]
fn an_unsupported_bucket_setting_stops_only_a_new_cluster() {
    let repo = Repository::folder();
    let bucket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    bucket.set_nonblocking(true).unwrap();
    let endpoint = format!("http://{}", bucket.local_addr().unwrap());
    let data_dir = repo.path("data");
    let plain = || Launch::new(&repo.quorate).data_dir(data_dir.as_ref());
    drop(plain().start());
    for (name, is_paused) in [
        ("AWS_SERVER_SIDE_ENCRYPTION", true),
        ("AWS_STORAGE_CLASS", false),
    ] {
        let variables = [
            ("ETCD_BACKUP_URL", "s3://bucket/prod"),
            ("AWS_ENDPOINT_URL", &endpoint),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
            (name, "other"),
        ];
        let with_bucket = |launch: Launch| {
            variables.iter().fold(launch, |launch, (name, value)| {
                launch.environment(name, value)
            })
        };
        assert!(
            with_bucket(Launch::new(&repo.quorate))
                .run_to_end()
                .output
                .contains(name)
        );

        let server = with_bucket(plain()).start();
        until_status(&repo, &server, name);
        match is_paused {
            true => assert!(bucket.accept().is_err()),
            false => wait::until(LIMIT, "a request", || bucket.accept().is_ok()),
        }

        let lines = variables
            .map(|(name, value)| format!("{name}={value}\n"))
            .concat();
        fs::write(
            repo.path("etcd.conf"),
            format!("{lines}ETCD_DATA_DIR={data_dir}\n"),
        )
        .unwrap();
        let checked =
            run(Command::new(&repo.quorate.path).args(["check-config", &repo.path("etcd.conf")]));
        assert!(
            checked.code == 1 && checked.out.contains(name),
            "{checked:?}"
        );
    }
}
