//! Error responses, retries and imperfect listings.

use std::time::Duration;

use backup::StoreErrorKind::{Denied, Full, NotFound, Other, Retryable};

use super::*;
use crate::Backend as _;
use crate::bucket::Bucket;

const EMPTY: &str = "<ListBucketResult></ListBucketResult>";

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code></Error>")
}

fn refusing(status: &'static str, code: &'static str) -> (String, Arc<Mutex<String>>) {
    serve(move |_, head| match head.contains("comp=batch") {
        true => (
            "202 -\r\ncontent-type: multipart/mixed; boundary=b",
            format!(
                "--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\n\r\n{}\r\n--b--",
                error(code)
            ),
        ),
        false => (status, error(code)),
    })
}

fn object() -> Object {
    Object::of(TIMELINE, KIND, b"x", false)
}

/// The same repository in S3, Google and Azure.
fn clouds(endpoint: &str) -> [Archive; 3] {
    let google = r#"{"disable_oauth":true,"client_email":"","private_key":"","private_key_id":""}"#;
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
        ("GOOGLE_BASE_URL", endpoint),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", google),
        ("AZURE_STORAGE_ENDPOINT", endpoint),
        ("AZURE_STORAGE_ACCOUNT", "a"),
        ("AZURE_STORAGE_KEY", "a2V5"),
    ];
    ["s3", "gs", "az"]
        .map(|cloud| writer(&format!("{cloud}://b/r&d's"), &variables, false).unwrap())
}

#[test]
fn responses_are_classified_and_only_retryable_ones_are_retried() {
    for (status, code, kind) in [
        ("403 -", "AccessDenied", Denied),
        ("403 -", "RetentionPolicyNotMet", Denied),
        ("409 -", "BlobImmutableDueToLegalHold", Denied),
        ("400 -", "InvalidToken", Denied),
        ("404 -", "NoSuchBucket", NotFound),
        ("404 -", "ContainerNotFound", NotFound),
        ("403 -", "QuotaExceeded", Full),
        ("507 -", "", Full),
        ("400 -", "InvalidArgument", Other),
        ("501 -", "NotImplemented", Other),
        ("429 -", "", Retryable),
    ] {
        let (url, seen) = refusing(status, code);
        for archive in clouds(&url) {
            assert_eq!(
                archive.remove(&object()).unwrap_err().kind,
                kind,
                "{code} {}",
                archive.location()
            );
        }
        let attempts = seen.lock().unwrap().matches(" HTTP/1.1").count() / 3;
        assert_eq!(attempts, if kind == Retryable { 4 } else { 1 }, "{code}");
    }
}

#[test]
fn only_a_404_for_the_object_makes_it_missing() {
    let read = |archive: &Archive| archive.read(vec![object()]).next().unwrap().unwrap_err();
    let (url, _) = refusing("404 -", "");
    for archive in clouds(&url) {
        assert_eq!(read(&archive), Unreadable::Missing);
        assert_eq!(archive.list().unwrap_err().kind, NotFound);
        assert_eq!(archive.remove(&object()), Ok(()));
    }
    let sts = [
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ENDPOINT_URL_STS", &url),
        ("AWS_ROLE_ARN", "r"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "/dev/null"),
    ];
    assert!(matches!(
        read(&writer("s3://b", &sts, false).unwrap()),
        Unreadable::Store(_)
    ));
    let (url, _) = mock("404 -", "<Code>NoSuchBucket</Code>");
    assert!(matches!(read(&clouds(&url)[0]), Unreadable::Store(_)));
}

#[test]
fn a_read_survives_a_transient_400() {
    for code in [
        "RequestTimeout",
        "ThrottlingException",
        "KMS.ThrottlingException",
        "ExpiredToken",
    ] {
        let (url, _) = serve(move |number, _| {
            if number == 0 {
                ("400 -", error(code))
            } else {
                ("200 OK", "x".into())
            }
        });
        assert_eq!(
            reader(&url, &["s3://b"]).read(vec![object()]).next(),
            Some(Ok("x".into())),
            "{code}"
        );
    }
}

#[test]
fn a_command_outlasts_a_throttled_listing() {
    let (url, _) = mock_of(
        |number| {
            if number < 5 {
                "503 Slow Down"
            } else {
                "200 OK"
            }
        },
        EMPTY,
    );
    reader(&url, &["s3://b"]).list().unwrap();
}

#[test]
#[ignore = "waits 23 seconds"]
fn a_command_waits_for_a_slow_page() {
    let (url, _) = serve(|_, _| {
        std::thread::sleep(Duration::from_secs(23));
        ("200 OK", EMPTY.into())
    });
    reader(&url, &["s3://b"]).list().unwrap();
}

#[test]
fn the_timeout_is_configurable() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let variables = [
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
        ("AWS_TIMEOUT", "1s"),
    ];
    let error = writer("s3://b", &variables, false)
        .unwrap()
        .list()
        .unwrap_err();
    assert!(
        error.kind == Retryable && error.message.contains("within 1s"),
        "{error}"
    );
}

#[test]
fn uploads_carry_a_checksum_once_object_lock_asks_for_it() {
    const DEMAND: &str = "<Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is required</Message>";
    let (url, seen) = serve(|_, head| {
        match head.contains("x-amz-checksum-sha256: LXEWQrcmsEQBYnyp+6wy9chTD7GQPMTbAiWHF5IaSIE=") {
            true => ("200 OK", String::new()),
            false => ("400 -", DEMAND.into()),
        }
    });
    let [archive, ..] = clouds(&url);
    for _ in 0..2 {
        archive.put(TIMELINE, KIND, "x".into()).unwrap();
        // The failure rebuilds the client, which must keep the checksum.
        archive.remove(&object()).unwrap_err();
    }
    assert_eq!(seen.lock().unwrap().matches("PUT ").count(), 3);
}

#[test]
fn foreign_keys_do_not_fail_a_listing() {
    let (own, other) = (
        object().to_string(),
        Object::of(TIMELINE, KIND, b"y", false),
    );
    let (url, _) = serve(move |_, head| {
        let keys = [
            "",
            "/notes",
            "./x",
            "../x",
            "Icon\r",
            "Icon&#13;",
            &own,
            "a&#x0;",
            "a\x7f",
            "a/. ",
            "&lt;Key&gt;",
            &format!("{other}/"),
        ];
        let keys = keys.map(|key| format!("r&amp;d&#39;s/{key}"));
        let page = if head.contains("comp=list") {
            let facts = "<Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified><Content-Length>1</Content-Length><Content-Type/>";
            let rows = keys.map(|key| {
                format!("<Blob><Name>{key}</Name><Properties>{facts}</Properties></Blob>")
            });
            format!(
                "<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>",
                rows.concat()
            )
        } else {
            let facts = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
            let rows = keys.map(|key| format!("<Contents><Key>{key}</Key>{facts}</Contents>"));
            format!("<ListBucketResult>{}</ListBucketResult>", rows.concat())
        };
        ("200 OK", page)
    });
    for archive in clouds(&url) {
        let inventory = archive.list().unwrap();
        assert_eq!(
            Vec::from_iter(inventory.timelines[&TIMELINE].objects.keys()),
            [&object()]
        );
    }
}

#[test]
fn a_wrong_region_and_a_truncated_listing_are_named() {
    for (status, body, cause) in [
        (
            "301 -\r\nx-amz-bucket-region: eu-west-1",
            "",
            "AWS_REGION=eu-west-1",
        ),
        (
            "400 -\r\nx-amz-bucket-region: eu-west-2",
            "",
            "AWS_REGION=eu-west-2",
        ),
        (
            "200 OK",
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
            "ListObjectsV2",
        ),
    ] {
        let error = reader(&mock(status, body).0, &["s3://b"])
            .list()
            .unwrap_err();
        assert!(error.message.contains(cause), "{error}");
    }
}

#[test]
fn a_listing_skips_ahead_and_completes_if_the_server_ignores_that() {
    for (obeys, expected) in [(true, "145"), (false, "112345")] {
        let (url, _) = serve(move |_, head| {
            let digit = |name| head.split_once(name)?.1[..1].parse::<u8>().ok();
            let after =
                digit("continuation-token=").or(digit("start-after=p%2F").filter(|_| obeys));
            let key = after.unwrap_or(0) + 1;
            let mut page = format!(
                "<Contents><Key>p/{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            );
            page.extend(
                (key < 5).then(|| format!("<NextContinuationToken>{key}</NextContinuationToken>")),
            );
            (
                "200 OK",
                format!("<ListBucketResult>{page}</ListBucketResult>"),
            )
        });
        let variables = [
            ("AWS_ENDPOINT_URL", &*url),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
        ];
        let (boundary, mut names) = (contain::Boundary::new("backups"), String::new());
        let bucket = Bucket::open(
            Cloud::S3,
            "b",
            "p",
            &access(&variables, false),
            &boundary,
            true,
            Default::default(),
        )
        .unwrap();
        let listed = bucket.list(&mut |name, _| {
            names.push_str(name);
            Ok((name == "1").then(|| "3".to_owned()))
        });
        assert_eq!((listed, &*names), (Ok(()), expected));
    }
}
