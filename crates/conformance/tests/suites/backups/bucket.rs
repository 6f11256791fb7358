//! Backups in SeaweedFS, and in a bucket that does not answer. All addresses are on loopback.

use std::net::TcpListener;
use std::process::{Child, Stdio};

use conformance::need;
use conformance::server::{free_ports, http};
use rustix::process::Signal;

use super::*;

const SECRET: &str = "s3cr3t/of+the+test";

struct Weed(Child);

impl Drop for Weed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn bucket_at(address: SocketAddr) -> Place {
    let mut place = Place::folder();
    place.url = "s3://backups/a folder/prod".to_owned();
    place.variables.extend([
        ("AWS_ENDPOINT_URL", format!("http://{address}")),
        (
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            format!("http://{address}"),
        ),
        ("AWS_ACCESS_KEY_ID", "test".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
    ]);
    place
}

fn start(weed: &Program) -> (Weed, Place) {
    let ports: [u16; 8] = free_ports();
    let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let place = bucket_at(at(ports[0]));
    let users = serde_json::json!({ "identities": [{
        "name": "test",
        "credentials": [{ "accessKey": "test", "secretKey": SECRET }],
        "actions": ["Read", "List", "Write"],
    }] });
    std::fs::write(place.path("users.json"), users.to_string()).expect("a file");
    let names = ["s3", "filer", "master", "volume"].iter();
    let names = names.flat_map(|name| [format!("-{name}.port"), format!("-{name}.port.grpc")]);
    let child = Command::new(&weed.path)
        .args([
            "server",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-dir=.",
            "-master.telemetry=false",
        ])
        .args([
            "-master.volumeSizeLimitMB=16",
            "-volume.max=40",
            "-volume.minFreeSpace=0",
        ])
        .args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0"])
        .args(
            names
                .zip(ports)
                .map(|(name, port)| format!("{name}={port}")),
        )
        .current_dir(place.dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let weed = Weed(child.expect("it starts"));
    wait::until(2 * LIMIT, "SeaweedFS", || {
        let _ = http(at(ports[2]), "POST", "/buckets/backups/", "");
        http_get(at(ports[0]), "/").is_ok()
            && place.run(&["list"]).err.contains("no complete backup")
    });
    (weed, place)
}

#[test]
fn a_bucket_brings_back_everything_and_refuses_a_wrong_secret() {
    let (_weed, mut place) = start(&need!("SeaweedFS", programs::peer("seaweedfs", "weed")));
    restore::round_trip(&place);

    // Retention removes objects here too.
    let bases = |place: &Place| {
        let listed =
            conformance::snapshots::json(&place.run(&["list", "-w", "json", "--line", "4"]));
        listed["lines"][0]["bases"].as_array().map_or(0, Vec::len)
    };
    let flags = [
        "--backup-interval=1s",
        "--backup-keep-log=0s",
        "--backup-keep-daily=0",
        "--backup-keep-weekly=0",
    ];
    let mut server = place.boot(place.launch().flags(flags), &[]);
    wait::until(LIMIT, "three bases", || {
        put(&place, &server, "a", "1");
        metric(server.socket(), "quorate_backup_bases_total") >= 3
    });
    server.stop(Signal::TERM).expect("it stops");
    server.start_again().expect("it starts");
    wait::until(LIMIT, "two bases", || bases(&place) == 2);
    drop(server);
    place.ok(&["verify", "--line", "4"]);

    let file = place.path("credentials");
    std::fs::write(
        &file,
        format!("[default]\r\naws_secret_access_key = {SECRET}\r\n"),
    )
    .expect("a file");
    place
        .variables
        .push(("AWS_SECRET_ACCESS_KEY", "a-wrong-secret".to_owned()));
    assert!(
        !place
            .refuses(&["list"], "SignatureDoesNotMatch")
            .contains("a-wrong-secret")
    );
    place.ok(&["list", "--credentials-file", &file]);
    let server = place.launch().start();
    until_logged(&server, "SignatureDoesNotMatch");
    assert!(!server.log().contains("a-wrong-secret"));
}

#[test]
fn a_store_that_hangs_holds_up_neither_writes_nor_the_stop() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let place = bucket_at(silent.local_addr().expect("an address"));
    let mut server = place.launch().start();
    wait::until(LIMIT, "a growing age", || {
        ok(place.ctl(&server).run(&["put", "a", "1"]));
        seconds(server.socket(), "quorate_backup_restorable_age_seconds") > 1.0
    });
    assert_eq!(
        metric(server.socket(), "quorate_backup_restorable_revision"),
        0
    );
    server.stop(Signal::TERM).expect("it stops");
    assert!(server.log().contains("closed etcd server"));
}
