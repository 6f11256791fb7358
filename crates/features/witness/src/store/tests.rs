//! Runs the store against an S3 mock on loopback. The conformance suite has real servers.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

#[derive(Default)]
struct Bucket {
    object: Option<String>,
    version: u64,
    ignored_header: &'static str,
    access_key: &'static str,
    requests: usize,
    connections: usize,
    /// Connections up to this number get no response.
    dead: usize,
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

impl Bucket {
    fn respond(&mut self, head: &str, body: String) -> String {
        self.requests += 1;
        let condition = |name| header(head, name).filter(|_| name != self.ignored_header);
        let is_stale = condition("if-match").is_some_and(|tag| tag != self.version.to_string());
        let is_repeated = condition("if-none-match").is_some() && self.object.is_some();
        let (status, body) = match (head.starts_with("GET"), self.object.clone()) {
            _ if !head.contains(self.access_key) => (403, String::new()),
            (true, Some(object)) => (200, object),
            (true, None) => (404, String::new()),
            _ if is_stale || is_repeated => (412, String::new()),
            _ => {
                (self.object, self.version) = (Some(body), self.version + 1);
                (200, String::new())
            }
        };
        let (tag, length) = (self.version, body.len());
        format!(
            "HTTP/1.1 {status} -\r\netag: {tag}\r\nx-amz-version-id: {tag}\r\n\
             content-length: {length}\r\n\r\n{body}"
        )
    }
}

async fn serve(stream: TcpStream, bucket: Arc<Mutex<Bucket>>, number: usize) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while stream.read_line(&mut head).await.ok().filter(|n| *n > 0)? > 2 {}
        let mut body = vec![
            0;
            header(&head, "content-length")
                .unwrap_or("0")
                .parse()
                .ok()?
        ];
        stream.read_exact(&mut body).await.ok()?;
        if number > bucket.lock().unwrap().dead {
            let response = bucket
                .lock()
                .unwrap()
                .respond(&head, String::from_utf8(body).ok()?);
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
async fn a_dead_connection_or_a_renewed_key_does_not_fail_a_read() {
    let (mut store, bucket, file) = start().await;
    bucket.lock().unwrap().dead = 1;
    store.read().await.unwrap();
    assert_eq!(bucket.lock().unwrap().connections, 2);
    assert_eq!(bucket.lock().unwrap().requests, 3);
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
