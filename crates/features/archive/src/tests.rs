//! Requests go only to mocks on loopback. The conformance suite has a real server for S3, and Debian's age.

mod directory;
mod errors;
mod settings;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use backup::{Kind, Object, Store as _, Timeline, Unreadable};

use crate::credentials::Settings;
use crate::failure::reason;
use crate::location::Cloud;
use crate::{Access, Archive, Identity, Listing, Location, Recipient, age};

const TIMELINE: Timeline = Timeline {
    number: 1,
    cluster_id: 7,
};
const KIND: Kind = Kind::RestoreTest {
    index: 1,
    time_ms: 2,
};

/// The public and the secret key of these bytes.
fn pair(byte: u8) -> (String, String) {
    let encode = |kind, bytes: &[u8]| {
        bech32::encode::<bech32::Bech32>(bech32::Hrp::parse(kind).unwrap(), bytes).unwrap()
    };
    let secret = encode("age-secret-key-", &[byte; 32]).to_uppercase();
    (
        encode("age", &Identity::parse(&secret).unwrap().recipient.0),
        secret,
    )
}

/// A server that gives one answer to all, and keeps the heads of the requests.
fn mock(status: &'static str, body: &'static str) -> (String, Arc<Mutex<String>>) {
    mock_of(move |_| status, body)
}

/// The same with a status for each request, by its number.
fn mock_of(
    status: impl Fn(usize) -> &'static str + Send + 'static,
    body: &'static str,
) -> (String, Arc<Mutex<String>>) {
    serve(move |number, _| (status(number), body.to_owned()))
}

/// The same with a response for each request, by its number and head.
fn serve(
    respond: impl Fn(usize, &str) -> (&'static str, String) + Send + 'static,
) -> (String, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, seen) = (
        format!("http://{}", listener.local_addr().unwrap()),
        Arc::default(),
    );
    let heads: Arc<Mutex<String>> = Arc::clone(&seen);
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let (mut stream, mut head) = (BufReader::new(stream.unwrap()), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let length = length.map_or(0, |length| length.parse().unwrap());
            stream.read_exact(&mut vec![0; length]).unwrap();
            heads.lock().unwrap().push_str(&head);
            let (status, body) = respond(number, &head);
            let length = body.len();
            let answer = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\netag: x\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    });
    (url, seen)
}

fn access(variables: &[(&str, &str)], uses_metadata: bool) -> Access {
    Access {
        variables: variables
            .iter()
            .map(|(n, v)| ((*n).into(), (*v).into()))
            .collect(),
        file: None,
        uses_metadata,
    }
}

fn writer(url: &str, variables: &[(&str, &str)], uses_metadata: bool) -> Result<Archive, String> {
    let access = access(variables, uses_metadata);
    Archive::writer(Location::parse(url)?, &access, Vec::new())
}

#[test]
fn urls_are_read_as_people_write_them_and_errors_repeat_no_secret() {
    for (text, shown) in [
        (" S3://bucket//a/b/\r", "s3://bucket/a/b"),
        ("gs://bucket", "gs://bucket/"),
        ("az://box/p", "az://box/p"),
        ("file:///mnt/my%20backup", "file:///mnt/my backup"),
        ("file:/mnt/b", "file:///mnt/b"),
        ("/mnt/a:b", "file:///mnt/a:b"),
    ] {
        assert_eq!(Location::parse(text).unwrap().to_string(), shown);
    }
    for text in [
        "s3://id:secret@bucket",
        "s3://b?secret",
        "https://secret/b",
        "file://secret",
        "s3:secret",
        "s3://b/../secret",
        "",
    ] {
        assert!(
            !Location::parse(text).unwrap_err().contains("secret"),
            "{text}"
        );
    }
}

#[test]
fn credentials_files_are_read_as_people_save_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let plain = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b+c=\n";
    let utf16 = [0xfeff]
        .into_iter()
        .chain(plain.encode_utf16())
        .flat_map(u16::to_le_bytes);
    for bytes in [
        plain.into(),
        plain.replace('\n', "\r").into(),
        utf16.collect::<Vec<u8>>(),
        "\u{feff}# keys\r\nexport AWS_ACCESS_KEY_ID=\"id\" # ours\r\nAWS_SECRET_ACCESS_KEY='a/b+c='".into(),
        "[default]\naws_access_key_id = id\naws_secret_access_key = a/b+c=\n[b]\naws_access_key_id = b".into(),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let access = Access {
            variables: vec![("AWS_SESSION_TOKEN".into(), "of another key".into())],
            file: Some(file.path().into()),
            uses_metadata: false,
        };
        let values: Vec<_> = Settings::read(Cloud::S3, &access, Default::default()).unwrap().0.into_values().collect();
        assert_eq!(values, ["id", "a/b+c="]);
    }
}

#[test]
fn a_credentials_file_may_name_the_proxy() {
    let access = access(&[("HTTPS_PROXY", "a:1"), ("NO_PROXY", "b")], false);
    let mut settings = Settings::read(Cloud::Azure, &access, Default::default()).unwrap();
    settings
        .add(Cloud::Azure, "export HTTPS_PROXY='c:1'")
        .unwrap();
    assert_eq!(
        ["https_proxy", "no_proxy"].map(|name| settings.get(name)),
        [Some("c:1"), Some("b")]
    );
}

#[test]
fn a_credentials_file_that_is_no_use_is_named_with_what_it_lacks() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let access = Access {
        file: Some(file.path().to_owned()),
        ..Access::default()
    };
    for (line, cause) in [
        (
            "AZURE_STORAGE_ACCOUNT_KEY c2VjcmV0IQ==",
            "line 2 is not NAME=VALUE",
        ),
        (
            "AZURE_STORAGE_ACCOUNT_KEY:c2VjcmV0IQ==",
            "line 2 is not NAME=VALUE",
        ),
        (
            "c2VjcmV0IQ==",
            "has no credentials; expected AZURE_STORAGE_ACCOUNT_NAME and",
        ),
        (
            "AZURE_STORAGE_ACCOUNT_KEY=c2VjcmV0I",
            "; check AZURE_STORAGE_ACCOUNT_NAME and",
        ),
    ] {
        std::fs::write(&file, format!("AZURE_STORAGE_ACCOUNT_NAME=ours\n{line}\n")).unwrap();
        let location = Location::parse("az://container").unwrap();
        let why = Archive::writer(location, &access, Vec::new())
            .err()
            .unwrap();
        assert!(why.contains(cause) && !why.contains("c2VjcmV0I"), "{why}");
    }
}

#[test]
fn the_metadata_address_is_asked_only_if_that_is_allowed() {
    let ((bucket, _), (metadata, asked)) = (mock("403 Forbidden", ""), mock("404 Not Found", ""));
    let variables = [
        ("AWS_ENDPOINT_URL", &*bucket),
        ("AZURE_STORAGE_ENDPOINT", &bucket),
        ("AZURE_STORAGE_ACCOUNT", "account"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata),
        ("AZURE_MSI_ENDPOINT", &metadata),
    ];
    for url in ["s3://b", "gs://b", "az://b"] {
        let why = writer(url, &variables, false).err().unwrap();
        assert!(why.contains("ETCD_BACKUP_USE_METADATA"), "{why}");
    }
    // With these the library ignores the key.
    let more = [
        ("AZURE_STORAGE_KEY", "a2V5"),
        ("AZURE_CREDENTIAL_TYPE", "managed_identity"),
    ];
    let archive = writer("az://b", &[&variables[..], &more].concat(), false).unwrap();
    assert!(archive.list().unwrap_err().message.contains("not allowed"));
    assert_eq!(*asked.lock().unwrap(), "");

    assert!(writer("s3://b", &variables, true).unwrap().list().is_err());
    assert!(asked.lock().unwrap().starts_with("PUT /latest/api/token"));
}

#[test]
fn a_setting_that_makes_no_request_is_refused_by_its_name() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (path, long) = (file.path().to_str().unwrap(), "secret".repeat(12_000));
    std::fs::write(path, format!("{long}\n")).unwrap();
    for (url, name, value) in [
        ("s3://b", "AWS_ENDPOINT_URL", "minio:9000"),
        ("s3://b", "AWS_ENDPOINT_URL", "http://127.0.0.1:90000"),
        ("s3://b", "AWS_ENDPOINT_URL", "http://127.0.0.1:9OOO"),
        ("s3://b", "AWS_ENDPOINT_URL", "http://al:secret@127.0.0.1"),
        ("s3://b", "AWS_ENDPOINT_URL_S3", "http://127.0.0.256:9000"),
        ("s3://b", "AWS_ENDPOINT", "http://127.0.0.1.9000"),
        ("s3://b", "AWS_ENDPOINT_URL_STS", "sts.invalid"),
        ("s3://b", "AWS_REGION", "<region>"),
        ("s3://b", "AWS_REGION", "${REGION}"),
        ("s3://b", "AWS_DEFAULT_REGION", "\"us-east-1\""),
        ("s3://b", "AWS_SESSION_TOKEN", "secret\nsecret"),
        ("s3://b", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/a b"),
        ("s3://b", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
        ("s3://b", "AWS_WEB_IDENTITY_TOKEN_FILE", path),
        ("gs://b", "GOOGLE_BASE_URL", "https://<host>"),
        ("az://b", "AZURE_STORAGE_ACCOUNT_NAME", "{account}"),
        ("az://b", "AZURE_TENANT_ID", "<tenant id>"),
        ("az://b", "AZURE_AUTHORITY_HOST", "login.invalid"),
        ("az://b", "AZURE_STORAGE_SAS_TOKEN", &long),
    ] {
        let why = writer(url, &[(name, value)], false).err().unwrap();
        assert!(
            why.contains(&format!(": {name} ")) && !why.contains("secret"),
            "{name}: {why}"
        );
    }
    assert!(Location::parse(&format!("s3://b/{long}")).is_err());
    let usual = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "a key"),
        ("AWS_ENDPOINT_URL", "HTTP://My_Minio.invalid:9000/"),
        ("AWS_ENDPOINT_URL_STS", "https://[::1]"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_OTHER_ENDPOINT", "of another program"),
    ];
    assert_eq!(writer("s3://my_b.1", &usual, false).err(), None);
}

#[test]
fn any_sign_in_a_setting_or_a_folder_ends_in_an_error() {
    let (server, _) = mock("403 Forbidden", "");
    let google = r#"{"disable_oauth":true,"client_email":"","private_key":"","private_key_id":""}"#;
    let mut answered = 0;
    for sign in ('\0'..='\x7f')
        .filter(|c| !c.is_alphanumeric())
        .chain(['é'])
    {
        let word = format!("a{sign}b");
        for [path, folder, name] in [[&word, "p", "n"], ["", &word, "n"], ["", "p", &word]] {
            let endpoint = format!("{server}/{path}");
            let variables = [
                ("AWS_ENDPOINT_URL", &*endpoint),
                ("AWS_ACCESS_KEY_ID", name),
                ("AWS_SECRET_ACCESS_KEY", name),
                ("GOOGLE_BASE_URL", &endpoint),
                ("GOOGLE_SERVICE_ACCOUNT_KEY", google),
                ("AZURE_STORAGE_ENDPOINT", &endpoint),
                ("AZURE_STORAGE_ACCOUNT", name),
                ("AZURE_STORAGE_KEY", "a2V5"),
            ];
            for cloud in ["s3", "gs", "az"] {
                let opened = Location::parse(&format!("{cloud}://b/{folder}"))
                    .and_then(|at| Archive::writer(at, &access(&variables, false), Vec::new()));
                if let Ok(archive) = opened {
                    assert!(archive.list().is_err());
                    let why = archive.put(TIMELINE, KIND, "x".into()).unwrap_err().message;
                    answered += u32::from(why.contains("403"));
                }
            }
        }
    }
    assert!(answered > 100, "{answered}");
}

#[test]
fn the_metadata_address_may_end_a_line_but_not_send_a_page() {
    let (bucket, _) = mock("403 Forbidden", "");
    let list = |answer| {
        let (metadata, asked) = mock("200 OK", answer);
        let variables = [
            ("AWS_ENDPOINT_URL", &*bucket),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata),
        ];
        let why = writer("s3://b", &variables, true)
            .unwrap()
            .list()
            .unwrap_err()
            .message;
        (why, asked.lock().unwrap().clone())
    };
    assert!(list("role\n").1.contains("/security-credentials/role HTTP"));
    assert!(list("<html>\n</html>").0.contains("a token and one role"));
}

#[test]
fn each_cloud_gets_its_request_and_no_error_shows_a_credential() {
    let echo = "<Error><Code>Denied</Code><Message>token-secret is old</Message><Request>other-secret</Request></Error>";
    let (url, seen) = mock("403 Forbidden", echo);
    let google = format!(
        r#"{{"gcs_base_url":"{url}","disable_oauth":true,"client_email":"","private_key":"","private_key_id":""}}"#
    );
    let variables = [
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key-secret"),
        ("AWS_SESSION_TOKEN", "token-secret"),
        ("GOOGLE_BASE_URL", &url),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", &google),
        ("GOOGLE_UNUSED_TOKEN", "token-secret"),
        ("AZURE_STORAGE_ENDPOINT", &url),
        ("AZURE_STORAGE_ACCOUNT", "account"),
        ("AZURE_STORAGE_SAS_TOKEN", "sig=sas-secret"),
        ("AZURE_UNUSED_TOKEN", "token-secret"),
    ];
    for (url, sign) in [
        ("s3://b/p", "AWS4-HMAC-SHA256"),
        ("gs://b/p", "PUT /b/p%2Fv1"),
        ("az://b/p", "sig=sas-secret"),
    ] {
        let why = writer(url, &variables, false)
            .unwrap()
            .put(TIMELINE, KIND, "x".into())
            .unwrap_err()
            .message;
        assert!(
            why.contains("403") && why.contains("Denied") && !why.contains("secret"),
            "{why}"
        );
        let head = std::mem::take(&mut *seen.lock().unwrap());
        assert!(
            head.starts_with("PUT /b/p") && head.contains(sign),
            "{head}"
        );
    }
}

#[test]
fn a_proxy_is_asked_only_for_tunnels_and_no_error_shows_its_password() {
    let (proxy, asked) = mock("407 Who", "");
    let (plain, _) = mock("403 Forbidden", "");
    let failure = |endpoint: &str, proxy: &str| {
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
            ("HTTPS_PROXY", ""),
            ("https_proxy", proxy),
        ];
        let why = writer("s3://b", &variables, false)
            .unwrap()
            .list()
            .unwrap_err()
            .message;
        assert!(!why.contains("secret"), "{why}");
        why
    };
    let with_user = proxy.replace("http://", "HTTP://al:secret@");
    assert!(failure(&plain, &with_user).contains("403"));
    assert!(failure("https://far.invalid", "al:secret").contains("HTTPS_PROXY must look like"));
    assert_eq!(*asked.lock().unwrap(), "");
    assert!(failure("https://far.invalid", &with_user).contains("407 Who"));
    let head = asked.lock().unwrap();
    assert!(head.starts_with("CONNECT far.invalid:443 ") && head.contains("Basic YWw6c2VjcmV0"));
}

/// A tool's copies, with a bucket at `endpoint`.
fn reader(endpoint: &str, backends: &[&str]) -> Archive {
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
    ];
    let backends = backends
        .iter()
        .map(|backend| Location::parse(backend).unwrap());
    Archive::reader(backends.collect(), &access(&variables, false), Vec::new()).unwrap()
}

#[test]
fn an_answer_that_is_no_listing_or_has_no_end_is_an_error() {
    let endless =
        "<ListBucketResult><NextContinuationToken>next</NextContinuationToken></ListBucketResult>";
    let moved = "307 Moved\r\nlocation: https://far.invalid/b?secret";
    for (status, body, cause) in [
        (
            "200 OK",
            "<html><body>Log in</body></html>",
            "other than a listing",
        ),
        ("200 OK", "", "other than a listing"),
        (moved, "", "a redirect to https://far.invalid:443;"),
        ("200 OK", endless, "pagination does not advance"),
    ] {
        let (url, seen) = mock(status, body);
        let why = reader(&url, &["s3://b/p"]).list().unwrap_err().message;
        assert!(why.contains(cause), "{why}");
        let seen = seen.lock().unwrap();
        assert!(seen.contains("prefix=p%2F"), "{seen}");
        assert_eq!(seen.contains("continuation-token=next"), body == endless);
    }
}

#[test]
fn a_read_outlasts_a_short_outage() {
    let (url, _) = mock_of(|number| if number < 4 { "503 Busy" } else { "200 OK" }, "x");
    let (tool, object) = (
        reader(&url, &["s3://b"]),
        Object::of(TIMELINE, KIND, b"x", false),
    );
    assert_eq!(tool.read(vec![object]).next(), Some(Ok("x".into())));
}

#[test]
fn a_copy_that_fails_a_read_is_named_and_asked_last() {
    for (status, cause) in [("403 Forbidden", "can't be read"), ("200 OK", "is corrupt")] {
        let ((url, seen), dir) = (mock(status, "y"), tempfile::tempdir().unwrap());
        let backends = ["s3://b", dir.path().to_str().unwrap()];
        let member = writer(backends[1], &[], false).unwrap();
        member.put(TIMELINE, KIND, "x".into()).unwrap();
        let (tool, object) = (
            reader(&url, &backends),
            Object::of(TIMELINE, KIND, b"x", false),
        );
        for _ in 0..3 {
            assert_eq!(tool.read(vec![object]).next(), Some(Ok("x".into())));
        }
        assert_eq!(seen.lock().unwrap().matches("GET ").count(), 1);
        let said = tool.bypassed().concat();
        assert!(
            said.starts_with(&format!("s3://b/: {object} {cause}")),
            "{said}"
        );
    }
}

#[test]
fn each_copy_is_listed_once_and_one_that_fails_is_named() {
    let empty = "<ListBucketResult></ListBucketResult>";
    let ((url, seen), dir) = (mock("200 OK", empty), tempfile::tempdir().unwrap());
    let backends = ["s3://b", dir.path().to_str().unwrap(), "/dev/null"];
    let member = writer(backends[1], &[], false).unwrap();
    member.put(TIMELINE, KIND, "x".into()).unwrap();
    let Listing { all, copies } = reader(&url, &backends).listing(backup::Scope::All).unwrap();
    let timelines = copies
        .iter()
        .map(|(_, own)| Some(own.as_ref().ok()?.timelines.len()));
    assert_eq!(timelines.collect::<Vec<_>>(), [Some(0), Some(1), None]);
    assert_eq!(all.timelines[&TIMELINE].objects.len(), 1);
    assert_eq!(seen.lock().unwrap().matches("GET ").count(), 1);
}

#[test]
fn a_member_reads_only_the_full_backup_that_it_proves() {
    let (dir, (public, secret)) = (tempfile::tempdir().unwrap(), pair(1));
    let (backend, access) = (
        Location::Directory(dir.path().join("new")),
        Access::default(),
    );
    let member = Archive::writer(
        backend.clone(),
        &access,
        Recipient::read_all(&public).unwrap(),
    )
    .unwrap();
    member.keep_readable(true);
    for kind in [
        Kind::Part {
            index: 1,
            id: 1,
            number: 0,
        },
        KIND,
    ] {
        member.put(TIMELINE, kind, "content".into()).unwrap();
    }
    let objects: Vec<Object> = member.list().unwrap().timelines[&TIMELINE]
        .objects
        .keys()
        .copied()
        .collect();
    let opened = |archive: &Archive| -> Vec<bool> {
        archive
            .read(objects.clone())
            .map(|read| read == Ok("content".into()))
            .collect()
    };
    assert_eq!(opened(&member), [true, false]);
    member.keep_readable(false);
    assert_eq!(opened(&member), [false, false]);
    let tool = Archive::reader(
        vec![backend],
        &access,
        vec![Identity::parse(&secret).unwrap()],
    );
    assert_eq!(opened(&tool.unwrap()), [true, true]);
}

#[test]
fn only_a_public_key_turns_encryption_on() {
    let (public, secret) = pair(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "# none\n").unwrap();
    for list in [
        &secret,
        &public[1..],
        &format!("{}qq", &public[..60]),
        ",",
        file.path().to_str().unwrap(),
    ] {
        assert!(
            !Recipient::read_all(list)
                .unwrap_err()
                .contains(&secret[20..]),
            "{list}"
        );
    }
    std::fs::write(&file, format!("# ours\r\n{public}\r\n")).unwrap();
    let list = format!("{}, {}", pair(2).0, file.path().display());
    assert_eq!(Recipient::read_all(&list).unwrap().len(), 2);
}

#[test]
fn key_and_variable_files_may_have_any_line_ends() {
    let (public, secret) = pair(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path();
    for end in ["\n", "\r\n", "\r"] {
        let write = |line: &str| std::fs::write(path, ["# ours", line, ""].join(end)).unwrap();

        write(&public);
        assert_eq!(
            Recipient::read_all(path.to_str().unwrap()).unwrap().len(),
            1
        );
        write(&secret);
        assert_eq!(Identity::read_all(path).unwrap().len(), 1);

        write("A=1");
        assert_eq!(crate::read_variables(path, ["A"]), Ok([Some("1".into())]));
        assert!(
            crate::read_variables(path, ["B"])
                .unwrap_err()
                .contains("line 2 ")
        );
    }
}

#[test]
fn files_of_every_length_open_whole_or_not_at_all() {
    let keys = [Identity::generate(), Identity::generate()];
    for length in [0, 1, 65_535, 65_536, 65_537, 131_072] {
        let plain = vec![7; length];
        let file = age::encrypt(&plain, &[keys[1].recipient]);
        assert_eq!(age::decrypt(&file, keys.iter()), Ok(plain));
        assert_eq!(
            age::decrypt(&file, keys[..1].iter()),
            Err(Unreadable::Locked)
        );
        for cut in [1, 16, 17, 65_552] {
            assert!(age::decrypt(&file[..file.len().saturating_sub(cut)], keys.iter()).is_err());
        }
    }
}

#[test]
fn changed_files_of_age_never_give_other_content() {
    let key = [Identity::parse(&pair(1).1).unwrap()];
    let sample = age::encrypt(b"content", &[key[0].recipient]);
    fuzz::target("backup-age", &[&sample], |bytes| {
        assert!(
            age::decrypt(bytes, key.iter())
                .ok()
                .is_none_or(|plain| plain == b"content")
        );
    });
}

#[test]
fn changed_settings_never_panic() {
    let samples: [&[u8]; 6] = [
        b"[default]\ns3 =\n  addressing_style = \"virtual\"\t; a\n",
        b"<ListBucketResult><Contents><Key>a/&#xD;</Key></Contents>",
        b"s3://bucket/a/b",
        b"file:///a%20b",
        b"[default]\nexport aws_token = 'a' # b\n",
        b"<Code>a</Code><Message>b\n</Message>",
    ];
    fuzz::target("backup-settings", &samples, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        assert!(
            Location::parse(&text)
                .ok()
                .is_none_or(|backend| !backend.to_string().contains('\n'))
        );
        let _ = Settings::default().add(Cloud::S3, &text);
        assert!(crate::page::sanitize(bytes).unwrap_or_default().len() <= text.len());
        assert!(!reason(bytes).contains('\n'));
    });
}
