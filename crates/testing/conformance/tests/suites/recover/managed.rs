//! Recoveries and restores in clusters that `quorate init` has created.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use conformance::cluster::Member;
use conformance::process::run;

use super::*;

fn header(node: &Member, field: &str) -> u64 {
    let reply: serde_json::Value = node.ctl("get a -w json").parse().expect("JSON");
    reply["header"][field].as_u64().expect(field)
}

#[test]
fn one_command_on_each_host_returns_the_cluster_to_an_earlier_time() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(Member::at);
    let repository = one.path("backups").display().to_string();
    let set = format!("--set ETCD_BACKUP_URL={repository} --set ETCD_BACKUP_UPLOAD_INTERVAL=100ms");
    one.start(&format!("init {set}"));
    two.start(&format!("join {} --name two {set}", one.token()));
    three.start(&format!("join {} --name three {set}", one.token()));
    let put = |value: &str| {
        one.ctl(&format!("put a {value}"));
        let line = format!(
            "backup restore --dry-run --from {repository} --revision {}",
            header(&one, "revision")
        );
        wait::until(TIMEOUT, &line, || run(&mut one.quorate(&line)).code == 0);
    };
    put("good");
    let time = run(Command::new("date").args(["-u", "+%FT%T.%NZ"])).out;
    let at = format!("--at {} --yes --dir m", time.trim());
    put("undone");
    one.ok(&format!("backup undo --all-keys {at}"));
    assert_eq!(one.ctl("get a"), "a\ngood\n");
    put("bad");

    one.kill();
    let said = one.ok(&format!("recover {at}"));
    one.restart();
    for (node, name) in [(&mut two, "two"), (&mut three, "three")] {
        assert_eq!(node.until_exit(), 1);
        assert_eq!(printed_command(&said, name), "join --set-aside");
        node.start("join --set-aside");
        assert_eq!(node.ctl("get a"), "a\ngood\n");
    }
    assert_eq!(one.member_count(), 3);
    one.until_healthy();
}

#[test]
fn the_founder_finds_its_peers_without_a_stored_member_list() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(Member::at);
    one.start("init");
    two.join(&one);
    three.join(&one);
    one.ctl("put a b");
    wait::until(TIMEOUT, "the registration", || {
        std::fs::read_to_string(one.path("m/cluster.json"))
            .is_ok_and(|text| text.contains(&three.peer_url()))
    });
    one.kill();
    for file in one
        .path("m/data/member/store")
        .read_dir()
        .expect("a store")
        .flatten()
    {
        if file.file_name().to_string_lossy().contains("catalog") {
            std::fs::write(file.path(), [7; 8192]).expect("written");
        }
    }
    one.restart();
    assert!(
        one.log().contains("requesting a copy of the store"),
        "{}",
        one.log()
    );
    assert_eq!(one.ctl("get a"), "a\nb\n");
    one.kill();
    one.delete("m/data");
    one.fails("recover --dry-run --dir m", "a quorum is alive");
}

#[test]
fn rejoin_also_adds_a_member_after_a_recovery() {
    let [mut one, mut two] = [1, 2].map(Member::at);
    one.start("init");
    two.join(&one);
    one.ctl("put a b");
    one.kill();
    two.kill();
    one.ok("recover --yes --dir m");
    one.restart();

    two.rejoin(&format!(
        "rejoin --set-aside --endpoints=https://{}",
        one.socket()
    ));
    assert_eq!(two.ctl("get a"), "a\nb\n");
}

#[test]
fn a_recovered_read_replica_stays_a_voter() {
    let [mut one, mut two] = [1, 2].map(Member::at);
    one.start("init");
    two.start(&format!("join {} --read-replica", one.token()));
    one.kill();
    two.kill();
    two.ok("recover --yes --dir m");
    let said = two.start("join");
    assert!(
        said.contains("1 voter") && !said.contains("does not vote"),
        "{said}"
    );
}

#[test]
fn a_read_replica_gets_the_backup_options_and_a_recovery_continues_the_backups() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(Member::at);
    let repository = one.path("backups").display().to_string();
    one.start(&format!(
        "init --set ETCD_BACKUP_URL={repository} --set ETCD_BACKUP_KEEP_DAILY=30"
    ));
    let has_options = |member: &Member| {
        let conf = std::fs::read_to_string(member.path("m/etcd.conf")).expect("etcd.conf");
        conf.contains(&repository) && conf.contains(r#"ETCD_BACKUP_KEEP_DAILY="30""#)
    };

    // Such a replica passes on the voters' options, and not its own.
    let without = "--set ETCD_BACKUP_URL= --set ETCD_BACKUP_KEEP_DAILY=7";
    let said = two.start(&format!("join {} --read-replica {without}", one.token()));
    assert!(said.contains("a recovery from this member"), "{said}");
    three.start(&format!("join {} --read-replica", two.token()));
    assert!(has_options(&three));

    let advice = || {
        let report = run(&mut one.quorate("status -w json --command-timeout 10s --dir m")).out;
        let report: serde_json::Value = report.parse().expect("JSON");
        let mut findings = report["findings"].as_array().expect("findings").iter();
        let found = findings.find(|it| it["kind"] == "replica-backups-differ")?;
        Some(found["values"][2].as_str()?.replace(' ', "\n"))
    };
    let lines = wait::for_answer(TIMEOUT, "the finding", advice);
    let conf = std::fs::read_to_string(two.path("m/etcd.conf")).expect("etcd.conf");
    two.write("m/etcd.conf", format!("{conf}{lines}\n"));
    two.start("join");
    wait::until(TIMEOUT, "no finding", || advice().is_none());

    for member in [&mut one, &mut two, &mut three] {
        member.kill();
    }
    let said = three.ok("recover --yes --dir m");
    assert!(said.contains("backups: timeline 1 ends"), "{said}");
    three.start("join");
    three.ctl("put a recovered");
    let line = format!(
        "backup restore --dry-run --from {repository} --revision {}",
        header(&three, "revision")
    );
    wait::until(TIMEOUT, &line, || run(&mut three.quorate(&line)).code == 0);
}

/// An empty bucket that accepts only the key `exported`, without a session token.
fn empty_bucket() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) =
                if head.contains("Credential=exported/") && !head.contains("security-token") {
                    ("200 OK", "<ListBucketResult></ListBucketResult>")
                } else {
                    ("403 Forbidden", "")
                };
            let length = body.len();
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
            );
        }
    });
    url
}

#[test]
fn a_recovery_reads_the_members_bucket_with_exported_credentials() {
    let mut one = Member::at(1);
    one.start("init");
    one.kill();
    let bucket = empty_bucket();
    let conf = std::fs::read_to_string(one.path("m/etcd.conf")).expect("etcd.conf");
    let conf = format!(
        "{conf}ETCD_BACKUP_URL=s3://backups/a\nAWS_ENDPOINT_URL={bucket}\n\
         AWS_EC2_METADATA_SERVICE_ENDPOINT={bucket}\n"
    );

    let key = "AWS_ACCESS_KEY_ID=exported\nAWS_SECRET_ACCESS_KEY=secret\n";
    for (in_file, id, token) in [("", "exported", ""), (key, "other", "of-other")] {
        one.write("m/etcd.conf", format!("{conf}{in_file}"));
        let answer = run(one.quorate("recover --dry-run --dir m").envs([
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", token),
        ]));
        assert!(
            answer.out.contains("nothing to restore"),
            "{id}: {answer:?}"
        );
    }
}

#[test]
fn clusters_from_one_snapshot_have_different_ids_and_know_their_source() {
    let [mut one, two, three] = [1, 2, 3].map(Member::at);
    one.start("init");
    one.ctl("put a b");
    let file = one.path("snapshot.db").display().to_string();
    one.ctl(&format!("snapshot save {file}"));
    let ids = [two, three].map(|mut node| {
        node.ok(&format!(
            "etcdutl snapshot restore {file} --data-dir m/data"
        ));
        node.start("init --use-existing-data");
        assert_eq!(node.ctl("get a"), "a\nb\n");
        let ancestry =
            std::fs::read_to_string(node.path("m/data/member/ancestry")).expect("a marker");
        assert!(
            ancestry.contains(&header(&one, "member_id").to_string()),
            "{ancestry}"
        );
        header(&node, "cluster_id")
    });
    assert_ne!(ids[0], ids[1]);
}
