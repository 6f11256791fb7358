//! Runs the store against an S3 mock on loopback. The conformance suite has real servers.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// How the mock handles writes that overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Concurrency {
    /// Checks the condition when it applies the write.
    #[default]
    Atomic,
    /// Checks the condition only before it reads the body.
    ChecksEarly,
    /// Holds a lock from the request's head to the response.
    Locks,
    /// Responds to the later write with this status.
    RejectsSecond(u16),
    /// Responds to both writes with 409.
    RejectsBoth,
}

#[derive(Default)]
struct Bucket {
    concurrency: Concurrency,
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of writes that began during another one.
    overlaps: usize,
    object: Option<String>,
    version: u64,
    ignored_header: &'static str,
    access_key: &'static str,
    requests: usize,
    connections: usize,
    /// Connections up to this number get no response.
    dead: usize,
    is_read_only: bool,
    /// Returns quoted ETags, but matches only unquoted ones.
    quotes_etags: bool,
    /// A whole header line, instead of the version's number.
    version_header: Option<&'static str>,
    /// If set, a write within a second of this one gets 429.
    last_write: Option<Instant>,
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

impl Bucket {
    /// Returns the error status if the request's condition does not hold.
    fn check(&self, head: &str) -> Option<u16> {
        let condition = |name| header(head, name).filter(|_| name != self.ignored_header);
        let is_stale = condition("if-match").is_some_and(|tag| tag != self.version.to_string());
        let is_repeated = condition("if-none-match").is_some() && self.object.is_some();
        (is_stale || is_repeated).then_some(412)
    }

    fn respond(&mut self, head: &str, body: String, rejection: Option<u16>) -> String {
        self.requests += 1;
        let (status, body) = match (head.starts_with("GET"), self.object.clone(), rejection) {
            _ if !head.contains(self.access_key) => (403, String::new()),
            (true, Some(object), _) => (200, object),
            (true, None, _) => (404, String::new()),
            _ if self.is_read_only => (403, String::new()),
            _ if self
                .last_write
                .is_some_and(|at| at.elapsed().as_secs() == 0) =>
            {
                (429, String::new())
            }
            (false, _, Some(status)) => (status, String::new()),
            _ => {
                (self.object, self.version) = (Some(body), self.version + 1);
                self.last_write = self.last_write.map(|_| Instant::now());
                (200, String::new())
            }
        };
        let (tag, length) = (self.version, body.len());
        let quote = if self.quotes_etags { "\"" } else { "" };
        let numbered = format!("x-amz-version-id: {tag}\r\n");
        let id = self.version_header.unwrap_or(&numbered);
        format!(
            "HTTP/1.1 {status} -\r\netag: {quote}{tag}{quote}\r\n{id}\
             content-length: {length}\r\n\r\n{body}"
        )
    }
}

async fn serve(stream: TcpStream, bucket: Arc<Mutex<Bucket>>, number: usize) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while stream.read_line(&mut head).await.ok().filter(|n| *n > 0)? > 2 {}
        let concurrency = bucket.lock().unwrap().concurrency;
        let write_lock = bucket.lock().unwrap().write_lock.clone();
        let guard = match concurrency {
            Concurrency::Locks => Some(write_lock.lock().await),
            _ => write_lock.try_lock().ok(),
        };
        let overlaps_before = bucket.lock().unwrap().overlaps;
        bucket.lock().unwrap().overlaps += usize::from(guard.is_none());
        let early_check = bucket.lock().unwrap().check(&head);
        let mut body = vec![
            0;
            header(&head, "content-length")
                .unwrap_or("0")
                .parse()
                .ok()?
        ];
        stream.read_exact(&mut body).await.ok()?;
        let is_overlapped = bucket.lock().unwrap().overlaps > overlaps_before;
        let rejection = match concurrency {
            Concurrency::ChecksEarly | Concurrency::Locks => early_check,
            Concurrency::RejectsSecond(status) if guard.is_none() => Some(status),
            Concurrency::RejectsBoth if is_overlapped => Some(409),
            _ => bucket.lock().unwrap().check(&head),
        };
        if number > bucket.lock().unwrap().dead {
            let response =
                bucket
                    .lock()
                    .unwrap()
                    .respond(&head, String::from_utf8(body).ok()?, rejection);
            stream.write_all(response.as_bytes()).await.ok()?;
        }
    }
}

/// A store with the new record of witness 7, its bucket and its credentials.
async fn start() -> (Store, Arc<Mutex<Bucket>>, tempfile::NamedTempFile) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let bucket = Arc::<Mutex<Bucket>>::default();
    let shared = bucket.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut bucket = shared.lock().unwrap();
            bucket.connections += 1;
            tokio::spawn(serve(stream, shared.clone(), bucket.connections));
        }
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "AWS_ACCESS_KEY_ID=first\nAWS_SECRET_ACCESS_KEY=s").unwrap();
    let access = Access {
        variables: vec![("AWS_ENDPOINT_URL".into(), endpoint)],
        file: Some(file.path().into()),
        uses_metadata: false,
    };
    let mut store = Store::open("s3://bucket/shop-17", &access).unwrap();
    assert_eq!(store.check_unused(1).await, Ok(None));
    store.write(&Record::new(7), None).await.unwrap();
    (store, bucket, file)
}

#[tokio::test]
async fn a_key_is_reusable_only_after_its_own_witness_retired_it() {
    let (mut store, bucket, _file) = start().await;
    let before = store.read().await.unwrap();
    assert_eq!(store.probe(7).await, Ok(1));
    assert_ne!(store.read().await.unwrap().modified, before.modified);
    assert!(store.probe(8).await.unwrap_err().contains("the same store"));
    assert_eq!(store.retire(8).await, Err(Error::Foreign));
    assert!(
        store
            .check_unused(1)
            .await
            .unwrap_err()
            .contains("unfinished")
    );
    assert_eq!(
        store.retire(7).await.unwrap(),
        store.retire(7).await.unwrap()
    );
    assert_eq!(store.check_unused(1).await, Ok(Some("3".into())));
    bucket.lock().unwrap().object = Some("a user's file".into());
    assert!(
        store
            .check_unused(1)
            .await
            .unwrap_err()
            .contains("other data")
    );
    bucket.lock().unwrap().object = Some("x".repeat(1 << 20));
    assert!(
        store
            .check_unused(1)
            .await
            .unwrap_err()
            .contains("larger than")
    );
}

#[tokio::test]
async fn the_probe_rejects_a_store_that_ignores_either_condition() {
    for name in ["if-match", "if-none-match"] {
        let (mut store, bucket, _file) = start().await;
        bucket.lock().unwrap().ignored_header = name;
        let why = store.probe(7).await.unwrap_err();
        assert!(why.to_lowercase().contains(name), "{why}");
    }
}

#[tokio::test]
async fn a_store_that_checks_conditions_before_it_reads_the_body_is_rejected() {
    let (mut store, bucket, _file) = start().await;
    bucket.lock().unwrap().concurrency = Concurrency::ChecksEarly;
    let why = store.probe(7).await.unwrap_err();
    assert!(why.contains("same condition (If-Match)"), "{why}");

    bucket.lock().unwrap().object = None;
    let created = store.write(&Record::new(7), None).await;
    let why = created.unwrap_err().to_string();
    assert!(why.contains("same condition (If-None-Match)"), "{why}");
    assert!(store.retire(7).await.unwrap().is_retired);
}

#[tokio::test]
async fn a_store_that_blocks_or_rejects_concurrent_writes_is_accepted() {
    let check = async |concurrency| {
        let (mut store, bucket, _file) = start().await;
        bucket.lock().unwrap().concurrency = concurrency;
        bucket.lock().unwrap().object = None;
        let created = store.write(&Record::new(7), None).await;
        assert_eq!(created, Ok(()), "{concurrency:?}");
        assert_eq!(store.probe(7).await, Ok(1), "{concurrency:?}");
    };
    tokio::join!(
        check(Concurrency::Locks),
        check(Concurrency::RejectsSecond(409)),
        check(Concurrency::RejectsSecond(503)),
        check(Concurrency::RejectsBoth),
    );
}

#[tokio::test]
async fn a_race_with_an_unknown_outcome_does_not_approve_the_store() {
    let (mut store, bucket, _file) = start().await;
    bucket.lock().unwrap().concurrency = Concurrency::RejectsSecond(500);
    assert!(store.probe(7).await.unwrap_err().contains("500"));
}

#[tokio::test]
async fn a_dead_connection_or_a_renewed_key_does_not_fail_a_read() {
    let (mut store, bucket, file) = start().await;
    // Creating the record took two connections and three requests.
    bucket.lock().unwrap().dead = 2;
    store.read().await.unwrap();
    assert_eq!(bucket.lock().unwrap().connections, 3);
    assert_eq!(bucket.lock().unwrap().requests, 4);
    bucket.lock().unwrap().access_key = "second";
    std::fs::write(&file, "AWS_ACCESS_KEY_ID=second\nAWS_SECRET_ACCESS_KEY=s").unwrap();
    store.read().await.unwrap();
}

#[tokio::test]
async fn a_hang_or_a_panic_becomes_an_error() {
    let (mut store, bucket, _file) = start().await;
    let panicked = store.bounded::<()>(async { panic!("secret") }).await;
    assert!(matches!(panicked, Err(Error::Unavailable(why)) if !why.contains("secret")));
    bucket.lock().unwrap().dead = usize::MAX;
    store.timeout = Duration::from_millis(20);
    assert!(matches!(store.read().await, Err(Error::Unavailable(_))));
}

#[tokio::test]
async fn a_test_write_changes_nothing_and_finds_a_read_only_store() {
    let (mut store, bucket, _file) = start().await;
    let before = store.read().await;
    assert_eq!(store.test_write().await, Ok(()));
    bucket.lock().unwrap().is_read_only = true;
    assert!(
        store
            .test_write()
            .await
            .unwrap_err()
            .to_string()
            .contains("403")
    );
    assert_eq!(store.read().await, before);
}

#[tokio::test]
async fn a_test_write_whose_condition_is_ignored_leaves_no_valid_record() {
    let (mut store, bucket, _file) = start().await;
    bucket.lock().unwrap().ignored_header = "if-match";
    assert!(store.test_write().await.is_err());
    assert!(matches!(store.read().await, Err(Error::Corrupt(_))));
}

#[tokio::test]
async fn versioning_is_noticed_but_enabling_it_keeps_the_stamp() {
    let (mut store, bucket, _file) = start().await;
    store.read().await.unwrap();
    assert!(store.keeps_versions());
    bucket.lock().unwrap().version_header = Some("");
    let before = store.read().await.unwrap();
    assert!(!store.keeps_versions());
    bucket.lock().unwrap().version_header = Some("x-amz-version-id: null\r\n");
    assert_eq!(store.read().await, Ok(before));
}

#[tokio::test]
async fn setup_works_with_one_write_per_second() {
    let (mut store, bucket, _file) = start().await;
    bucket.lock().unwrap().last_write = Some(Instant::now());
    assert_eq!(store.probe(7).await, Ok(1));
    bucket.lock().unwrap().last_write = Some(Instant::now());
    assert!(store.retire(7).await.unwrap().is_retired);
}

#[tokio::test]
async fn a_store_that_matches_only_unquoted_etags_works_and_is_tested_for_races() {
    let (store, bucket, _file) = start().await;
    let open = || Store::open("s3://bucket/shop-17", &store.access).unwrap();
    bucket.lock().unwrap().quotes_etags = true;
    assert_eq!(open().probe(7).await, Ok(1));
    let Stored {
        record, version, ..
    } = open().read().await.unwrap();
    assert_eq!(open().replace(&record, &version).await, Ok(()));
    assert_eq!(
        open().replace(&record, &version).await,
        Err(Error::Conflict)
    );

    bucket.lock().unwrap().concurrency = Concurrency::ChecksEarly;
    let why = open().probe(7).await.unwrap_err();
    assert!(why.contains("same condition (If-Match)"), "{why}");
}
