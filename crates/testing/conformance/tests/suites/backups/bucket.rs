//! Backups in SeaweedFS over TLS, and in a bucket that does not answer. All addresses are on loopback.

mod append_only;

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;

use conformance::certs::{Authority, CertSpec};
use conformance::need;
use conformance::seaweedfs::SeaweedFs;
use conformance::server::{free_ports, http};
use rustix::process::Signal;

use super::*;

const SECRET: &str = "s3cr3t/of+the+test";

pub(super) fn bucket_at(scheme: &str, address: SocketAddr) -> Repository {
    with_bucket(Repository::folder(), scheme, address)
}

fn with_bucket(mut repo: Repository, scheme: &str, address: SocketAddr) -> Repository {
    repo.url = "s3://backups/a folder/prod".to_owned();
    repo.variables.extend([
        ("AWS_ENDPOINT_URL", format!("{scheme}://{address}")),
        (
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            format!("http://{address}"),
        ),
        ("AWS_ACCESS_KEY_ID", "test".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
    ]);
    repo
}

fn start(weed: &Program) -> (SeaweedFs, Repository) {
    let files = Repository::folder();
    let authority = Authority::new("bucket");
    let issued = authority.issue(&CertSpec {
        hosts: &["127.0.0.1", "far.invalid", "backups.virtual.invalid"],
        ..CertSpec::default()
    });
    let users = serde_json::json!({ "identities": [{
        "name": "test",
        "credentials": [{ "accessKey": "test", "secretKey": SECRET }],
        "actions": ["Read", "List", "Write"],
    }, {
        "name": "admin",
        "credentials": [{ "accessKey": "admin", "secretKey": SECRET }],
        "actions": ["Admin"],
    }] });
    for (name, content) in [
        ("users.json", users.to_string()),
        ("ca.pem", authority.pem()),
        ("s3.pem", issued.certificate),
        ("s3.key", issued.key),
    ] {
        std::fs::write(files.path(name), content).expect("a file");
    }
    let flags = [
        "-s3.domainName=virtual.invalid",
        "-s3.cert.file=s3.pem",
        "-s3.key.file=s3.key",
    ];
    let weed = SeaweedFs::spawn(weed, files.dir.path(), Ipv4Addr::LOCALHOST, &flags);
    let mut repo = with_bucket(files, "https", weed.s3());
    repo.variables.push(("AWS_CA_BUNDLE", repo.path("ca.pem")));
    wait::until(LIMIT, "SeaweedFS", || {
        let _ = http(weed.filer(), "PUT", "/buckets/backups/other.txt", "");
        TcpStream::connect(weed.s3()).is_ok()
            && repo.run(&["list"]).err.contains("no complete backup")
    });
    (weed, repo)
}

/// An HTTP proxy that leads each tunnel to `port`.
fn proxy_to(port: u16) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let tunnel = move |client: TcpStream| {
        let mut asked = BufReader::new(&client);
        while asked.read_line(&mut String::new())? > 2 {}
        let server = TcpStream::connect(("127.0.0.1", port))?;
        (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &server, &mut &client));
            io::copy(&mut asked, &mut &server)
        })
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || tunnel(client));
        }
    });
    address
}

#[test]
fn a_bucket_brings_back_everything_and_a_wrong_secret_can_be_replaced() {
    let (weed, mut repo) = start(&need!("SeaweedFS", programs::peer("seaweedfs", "weed")));
    restore::round_trip(&repo);

    // Retention removes objects here too.
    let bases = |repo: &Repository| {
        let listed =
            conformance::snapshots::json(&repo.run(&["list", "-w", "json", "--timeline", "4"]));
        listed["timelines"][0]["fullBackups"]
            .as_array()
            .map_or(0, Vec::len)
    };
    let flags = [
        "--backup-interval=1s",
        "--backup-keep-log=0s",
        "--backup-keep-daily=0",
        "--backup-keep-weekly=0",
    ];
    let mut server = repo.boot(repo.launch().flags(flags), &[]);
    wait::until(LIMIT, "three bases", || {
        put(&repo, &server, "a", "1");
        metric(server.socket(), "quorate_backup_bases_total") >= 3
    });
    server.stop(Signal::TERM).expect("it stops");
    server.start_again().expect("it starts");
    wait::until(LIMIT, "two bases", || bases(&repo) == 2);
    drop(server);
    repo.ok(&["verify", "--timeline", "4"]);

    let file = repo.path("credentials");
    std::fs::write(
        &file,
        format!("[default]\r\naws_secret_access_key = {SECRET}\r\n"),
    )
    .expect("a file");
    repo.variables
        .push(("AWS_SECRET_ACCESS_KEY", "a-wrong-secret".to_owned()));
    assert!(
        !repo
            .refuses(&["list"], "SignatureDoesNotMatch")
            .contains("a-wrong-secret")
    );
    repo.ok(&["list", "--credentials-file", &file]);

    // A running member takes renewed credentials. From here on, only a proxy knows the server's name.
    repo.variables.extend([
        ("AWS_ENDPOINT_URL", "https://far.invalid".to_owned()),
        ("HTTPS_PROXY", proxy_to(weed.s3().port()).to_string()),
        ("NO_PROXY", "near.invalid".to_owned()),
    ]);
    let renewed = repo.path("renewed");
    std::fs::write(&renewed, "AWS_SECRET_ACCESS_KEY=a-wrong-secret\n").expect("a file");
    repo.url = "s3://backups/renewed".to_owned();
    let server = repo
        .launch()
        .flags(["--backup-credentials-file", &renewed])
        .start();
    until_logged(&server, "SignatureDoesNotMatch");
    std::fs::write(&renewed, "AWS_ENDPOINT_URL=https://far.invalid:90000\n").expect("a file");
    let failures = || metric(server.socket(), "quorate_backup_failures_total");
    let before = failures();
    wait::until(LIMIT, "requests after the typo", || failures() > before + 2);
    std::fs::rename(&file, &renewed).expect("the new file");
    until_stored(server.socket());
    assert!(!server.log().contains("a-wrong-secret") && !server.log().contains(SECRET));

    // The certificate covers this endpoint only with the bucket in the host name.
    let profile = format!(
        "[default]\naws_secret_access_key = {SECRET}\t# ours\nendpoint_url = https://virtual.invalid\n\
         s3 =\n  addressing_style = virtual\n"
    );
    std::fs::write(&file, profile).expect("a file");
    repo.ok(&["verify", "--credentials-file", &file]);

    std::fs::write(repo.path("ca.pem"), Authority::new("other").pem()).expect("a file");
    repo.refuses(&["list"], "certificate signed by unknown authority");
}

#[test]
fn a_store_that_hangs_holds_up_neither_writes_nor_the_stop() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let repo = bucket_at("http", silent.local_addr().expect("an address"));
    let mut server = repo.launch().start();
    wait::until(LIMIT, "a growing age", || {
        ok(repo.ctl(&server).run(&["put", "a", "1"]));
        age(server.socket()) > 1.0
    });
    assert_eq!(
        metric(server.socket(), "quorate_backup_restorable_revision"),
        0
    );
    server.stop(Signal::TERM).expect("it stops");
    assert!(server.log().contains("closed etcd server"));
}

#[test]
fn check_config_finds_the_credentials_in_its_file_and_asks_no_server() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let repo = bucket_at("http", listener.local_addr().expect("an address"));
    let ([client, peer], file) = (free_ports(), repo.path("etcd.conf"));
    let mut lines = format!(
        "ETCD_BACKUP_URL=s3://bucket\nETCD_DATA_DIR={}\nETCD_LISTEN_PEER_URLS=http://127.0.0.1:{peer}\n\
         ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:{client}\nETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:{client}\n",
        repo.path("data")
    );
    let check = |lines: &str| {
        std::fs::write(&file, lines).expect("a file");
        let done = Command::new(&repo.quorate.path)
            .env_clear()
            .args(["check-config", &file])
            .output();
        CommandOutput::from(done.expect("the tool starts"))
    };
    assert!(format!("{:?}", check(&lines)).contains("no credentials found"));
    lines.extend(
        repo.variables
            .iter()
            .map(|(name, value)| format!("{name}={value}\n")),
    );
    assert!(!ok(check(&lines)).contains(SECRET));
    let credentials = repo.path("credentials");
    std::fs::write(&credentials, "AWS_SECRET_ACCESS_KEY=\"abc\n").expect("a file");
    for more in [
        &format!("ETCD_BACKUP_CREDENTIALS_FILE={credentials}\n"),
        "AWS_SECRET_ACCESS_KEY=abc\t# ours\n",
        "AWS_SECRET_ACCESS_KEY=\"abc\nAWS_REGION=a\n",
    ] {
        let answer = check(&format!("{lines}{more}"));
        assert!(
            answer.code != 0 && format!("{answer:?}").contains("quote"),
            "{answer:?}"
        );
    }
    listener.set_nonblocking(true).expect("a mode");
    assert!(listener.accept().is_err());
}
