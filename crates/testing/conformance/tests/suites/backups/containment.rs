//! Stores and panics that must not end the member. All addresses are those of mocks on loopback.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};

use super::*;

const PANICS: &str = "quorate_feature_panics_total{feature=\"backups\"}";

/// An HTTP server. `answer` gets the first line of each request, and returns status and body.
fn mock(answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let serve = move |stream: TcpStream| {
        let (mut request, mut head) = (BufReader::new(&stream), String::new());
        while request.read_line(&mut head)? > 2 {}
        let length =
            (head.lines()).find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        io::copy(&mut request.take(length.unwrap_or(0)), &mut io::sink())?;
        let (status, body) = answer(head.lines().next().unwrap_or_default());
        let length = body.len();
        let head = format!(
            "HTTP/1.1 {status} -\r\nconnection: close\r\netag: x\r\ncontent-length: {length}\r\n\r\n"
        );
        (&stream).write_all((head + &body).as_bytes())
    };
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| _ = serve(stream))
    });
    address
}

#[test]
fn credentials_that_make_no_valid_request_only_fail_the_backups() {
    let address = mock(|_| {
        let credentials = "<SessionToken>\n  first\n  second\n</SessionToken><SecretAccessKey>s</SecretAccessKey>\
            <AccessKeyId>k</AccessKeyId><Expiration>2999-01-01T00:00:00Z</Expiration>";
        let result = format!(
            "<AssumeRoleWithWebIdentityResult><Credentials>{credentials}</Credentials></AssumeRoleWithWebIdentityResult>"
        );
        (
            200,
            format!(
                "<AssumeRoleWithWebIdentityResponse>{result}</AssumeRoleWithWebIdentityResponse>"
            ),
        )
    });
    let (mut amazon, mut google) = (Repository::folder(), Repository::folder());
    fs::write(amazon.path("token"), "token").expect("a file");
    amazon.url = "s3://backups/prod".to_owned();
    amazon.variables.extend([
        ("AWS_ENDPOINT_URL", format!("http://{address}")),
        ("AWS_ENDPOINT_URL_STS", format!("http://{address}")),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backups".to_owned()),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", amazon.path("token")),
    ]);
    let key = serde_json::json!({
        "gcs_base_url": address.to_string(),
        "disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": "",
    });
    fs::write(google.path("key.json"), key.to_string()).expect("a file");
    google.url = "gs://backups/prod".to_owned();
    (google.variables).push(("GOOGLE_SERVICE_ACCOUNT", google.path("key.json")));

    for (repo, advice) in [
        (amazon, "failed to parse header value"),
        (google, "invalid format"),
    ] {
        let mut server = repo.launch().start();
        until_logged(&server, "backups are failing");
        ok(repo.ctl(&server).run(&["put", "a", "1"]));
        assert!(server.is_running());
        let answer = repo.run(&["list"]);
        assert!(
            answer.code == 1 && answer.err.contains(advice),
            "{answer:?}"
        );
    }
}

#[test]
fn backups_restart_after_a_panic_on_the_apply_thread() {
    let repo = Repository::folder();
    let launch = repo
        .launch()
        .environment("QUORATE_TEST_FAILPOINTS", &repo.path(""));
    let server = launch.start();
    put(&repo, &server, "a", "1");
    fs::write(repo.path("backups-failpoint"), "").expect("a file");
    ok(repo.ctl(&server).run(&["put", "b", "2"]));
    assert!(metric(server.socket(), PANICS) > 0);
    fs::remove_file(repo.path("backups-failpoint")).expect("it is there");
    put(&repo, &server, "c", "3");
    assert!(server.log().contains("an optional feature has panicked"));
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2 c 3");
}

/// A day's pieces of a busy cluster, a thousand on a page. Every hundredth covers those before it.
/// They are not the member's history, so it may delete only the last row: an abandoned part in the
/// next timeline.
fn page(line: &str, number: u64) -> String {
    const PAGES: u64 = 100;
    let pieces = (1_000 * number + 1..=1_000 * (number + 1)).map(|last| {
        let first = if last % 100 == 0 { last - 99 } else { last };
        format!("{line}/log-{last:012}-2-1-1-0-{first}-1-0-0-9-0.zst")
    });
    let part = line.replace("line0001", "line0002") + "/part-000000000001-1-00000-9-0.zst";
    let rows = pieces.chain((number + 1 == PAGES).then_some(part)).map(|key| {
        format!("<Contents><Key>{key}</Key><Size>9</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
    });
    let next = (number + 1 < PAGES).then(|| {
        format!(
            "<NextContinuationToken>{}</NextContinuationToken>",
            number + 1
        )
    });
    format!(
        "<ListBucketResult>{}</ListBucketResult>",
        rows.chain(next).collect::<String>()
    )
}

#[test]
fn a_bucket_that_refuses_deletions_is_listed_in_little_memory() {
    let (line, is_full) = (
        Arc::new(OnceLock::<String>::new()),
        Arc::new(OnceLock::new()),
    );
    let (seen, fills) = (line.clone(), is_full.clone());
    let address = mock(move |request| {
        match (
            request.split([' ', '/']).collect::<Vec<_>>().as_slice(),
            fills.get(),
        ) {
            (["PUT", _, _, line, ..], _) => {
                seen.get_or_init(|| (*line).to_owned());
                (200, String::new())
            }
            (["GET", ..], Some(())) => {
                let token = request
                    .split_once("continuation-token=")
                    .map(|(_, rest)| rest);
                let number = token.and_then(|rest| rest.split(['&', ' ']).next()?.parse().ok());
                (200, page(seen.get().expect("a line"), number.unwrap_or(0)))
            }
            (["GET", ..], None) => (200, "<ListBucketResult></ListBucketResult>".to_owned()),
            _ => (403, String::new()),
        }
    });
    let mut repo = bucket::bucket_at("http", address);
    repo.url = "s3://backups".to_owned();
    let flags = ["--memory-limit=134217728", "--backup-verify=false"];
    let mut server = repo.launch().flags(flags).start();
    wait::until(LIMIT, "an upload", || line.get().is_some());
    let before = server.peak_kib();
    server.kill();
    is_full.get_or_init(|| ());
    server.start_again().expect("it starts");
    wait::until(3 * LIMIT, "a refused deletion", || {
        server.log().contains("cannot delete old objects")
    });
    let grown_mib = server.peak_kib().saturating_sub(before) >> 10;
    assert!(grown_mib < 32, "{grown_mib} MiB");
    assert_eq!(metric(server.socket(), "quorate_backup_objects"), 100_001);
    put(&repo, &server, "a", "1");
}
