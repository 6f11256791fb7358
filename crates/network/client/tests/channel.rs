//! Calls to small servers that answer as each test says.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::watch::Watch;
use client::{Channel, Credentials, Endpoint, Error, Options, Relay};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::methods::Method;
use proto::mvccpb::{Event, KeyValue};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::time::Instant;
use transport::grpc::compression::Encoding;
use transport::grpc::frame::{self, Messages};
use transport::grpc::metadata::Metadata;
use transport::grpc::status::{self, Status};

/// One answer: messages, then the outcome.
type Answer = (Vec<Bytes>, Result<(), &'static RpcError>);

/// A server with prepared answers. Once they are used up, calls stay without an answer.
struct Server {
    endpoint: Endpoint,
    /// Path, token and first message of each call.
    calls: Arc<Mutex<Vec<(String, String, Bytes)>>>,
}

impl Server {
    async fn start(answers: Vec<Answer>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let calls = Arc::<Mutex<Vec<_>>>::default();
        let seen = calls.clone();
        let answers = Arc::new(Mutex::new(VecDeque::from(answers)));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (seen, answers) = (seen.clone(), answers.clone());
                let service = service_fn(move |request: Request<Incoming>| {
                    let (seen, answers) = (seen.clone(), answers.clone());
                    async move {
                        let (head, body) = request.into_parts();
                        let mut messages =
                            Messages::answers(body, 1 << 20, Encoding::Identity, lost);
                        let first = messages.next().await.expect("a message").expect("one");
                        let token = head.headers.get("token").map(|token| token.to_str());
                        let token = token.map_or("", |token| token.expect("text")).to_owned();
                        let call = (head.uri.path().to_owned(), token, first);
                        seen.lock().expect("no panic").push(call);
                        let answer = answers.lock().expect("no panic").pop_front();
                        let Some((messages, outcome)) = answer else {
                            std::future::pending::<!>().await;
                        };
                        let mut data = BytesMut::new();
                        messages
                            .iter()
                            .for_each(|message| data.extend_from_slice(message));
                        let trailers = match outcome {
                            Ok(()) => status::ok_trailers(),
                            Err(error) => Status::from(error).trailers(),
                        };
                        let body = Full::new(data.freeze());
                        let body = body.with_trailers(async move { Some(Ok(trailers)) });
                        Ok::<_, !>(Response::new(body))
                    }
                });
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        Server {
            endpoint: Endpoint::parse(&address).expect("an address"),
            calls,
        }
    }

    fn calls(&self) -> Vec<(String, String, Bytes)> {
        self.calls.lock().expect("no panic").clone()
    }
}

fn lost(why: &hyper::Error) -> Status {
    Status::internal(why.to_string())
}

fn answer(message: &impl Message) -> Answer {
    (vec![frame::encode(message)], Ok(()))
}

fn range_with_count(count: i64) -> RangeResponse {
    RangeResponse {
        count,
        ..RangeResponse::default()
    }
}

fn channel(servers: &[&Server]) -> Channel {
    let endpoints = servers.iter().map(|server| server.endpoint.clone());
    Channel::new(Options::to(endpoints.collect())).expect("no files")
}

fn soon() -> Option<Instant> {
    Some(Instant::now() + Duration::from_secs(5))
}

async fn read(channel: &Channel, until: Option<Instant>) -> Result<RangeResponse, Error> {
    let everything = RangeRequest::default();
    channel.unary(Method::Range, &everything, until).await
}

#[tokio::test]
async fn a_read_moves_to_the_next_endpoint_and_a_write_does_not() {
    let lost = Server::start(vec![
        (vec![], Err(&error::NO_LEADER)),
        (vec![], Err(&error::NO_LEADER)),
    ])
    .await;
    let good = Server::start(vec![answer(&range_with_count(7))]).await;
    let channel = channel(&[&lost, &good]);
    let read = read(&channel, soon()).await;
    assert_eq!(read.expect("the second endpoint answers").count, 7);

    let channel = self::channel(&[&lost, &good]);
    let put = PutRequest::default();
    let write = channel.unary::<_, PutResponse>(Method::Put, &put, soon());
    let why = write.await.expect_err("the first endpoint's answer");
    assert!(why.is(&error::NO_LEADER), "{why}");
    assert_eq!((lost.calls().len(), good.calls().len()), (2, 1));
}

/// A server that never responds, and one that denies a probe and then serves one read.
async fn silent_and_serving() -> (Server, Server) {
    let answers = vec![
        (vec![], Err(&error::USER_EMPTY)),
        answer(&range_with_count(7)),
    ];
    (Server::start(vec![]).await, Server::start(answers).await)
}

#[tokio::test]
async fn a_channel_moves_a_waiting_read_but_not_a_waiting_write() {
    let (silent, serving) = silent_and_serving().await;
    let channel = channel(&[&silent, &serving]);
    let put = PutRequest::default();
    tokio::select! {
        read = read(&channel, soon()) => assert_eq!(read.expect("a response").count, 7),
        put = channel.call_until(&put, None) => panic!("{put:?}"),
    }
    assert!(
        serving
            .calls()
            .iter()
            .all(|call| call.0.ends_with("/Range"))
    );
}

#[tokio::test]
async fn a_relay_moves_a_waiting_read_but_not_a_waiting_write() {
    let (silent, serving) = silent_and_serving().await;
    let options = Options::to(vec![silent.endpoint, serving.endpoint.clone()]);
    let relay = Relay::new(options, false).expect("no files");
    let metadata = Metadata::default();
    tokio::select! {
        read = relay.unary(Method::Range, &metadata, &[]) => assert!(read.is_ok(), "{read:?}"),
        put = relay.unary(Method::Put, &metadata, &[]) => panic!("{put:?}"),
        grant = relay.unary(Method::LeaseGrant, &metadata, &[]) => panic!("{grant:?}"),
        () = tokio::time::sleep(Duration::from_secs(20)) => panic!("the read did not move"),
    }
    assert!(
        serving
            .calls()
            .iter()
            .all(|call| call.0.ends_with("/Range"))
    );
}

/// Writes with this endpoint first, and one behind it that answers.
async fn write_past(address: &str) {
    let good = Server::start(vec![answer(&PutResponse::default())]).await;
    let endpoints = vec![Endpoint::parse(address).expect("ok"), good.endpoint.clone()];
    let channel = Channel::new(Options::to(endpoints)).expect("no files");
    let put = PutRequest::default();
    let write = channel.unary::<_, PutResponse>(Method::Put, &put, soon());
    write.await.expect("the second endpoint answers");
}

#[tokio::test]
async fn a_write_passes_by_an_endpoint_that_does_not_speak_grpc() {
    let other = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = other.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = other.accept().await {
            let answer = b"HTTP/1.1 400 Bad Request\r\n\r\n";
            stream.write_all(answer).await.expect("written");
        }
    });
    write_past(&address).await;
}

#[tokio::test]
async fn an_endpoint_that_accepts_and_says_nothing_delays_nobody() {
    // A listener whose process stands still: the system accepts connections for it.
    let hung = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = hung.local_addr().expect("an address").to_string();
    write_past(&address).await;
}

#[tokio::test]
async fn without_a_server_the_time_limit_ends_a_call_and_the_reason_is_known() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = closed.local_addr().expect("an address").to_string();
    drop(closed);
    let endpoint = Endpoint::parse(&address).expect("an address");
    let channel = Channel::new(Options::to(vec![endpoint])).expect("no files");
    let until = Some(Instant::now() + Duration::from_millis(50));
    let why = read(&channel, until).await.expect_err("nobody answers");
    let reason = format!("dial tcp {address}: connect: connection refused");
    let expected = Error::DeadlineExceeded {
        unreachable: Some(reason),
    };
    assert_eq!(why, expected);
    assert_eq!(why.to_string(), "context deadline exceeded");
}

#[tokio::test]
async fn an_expired_token_is_renewed() {
    let token = |token: &str| {
        answer(&AuthenticateResponse {
            header: None,
            token: token.to_owned(),
        })
    };
    let server = Server::start(vec![
        token("a.1"),
        (vec![], Err(&error::INVALID_AUTH_TOKEN)),
        token("a.2"),
        answer(&range_with_count(1)),
    ])
    .await;
    let mut options = Options::to(vec![server.endpoint.clone()]);
    options.credentials = Credentials::User {
        name: "a".into(),
        password: "b".into(),
    };
    let channel = Channel::new(options).expect("no files");
    channel.log_in().await.expect("a token");
    let read = read(&channel, soon()).await;
    assert_eq!(read.expect("an answer").count, 1);
    let tokens: Vec<String> = server.calls().into_iter().map(|call| call.1).collect();
    assert_eq!(tokens, ["", "a.1", "", "a.2"]);
}

#[tokio::test]
async fn a_write_that_meets_changes_of_users_is_repeated_without_a_token_of_its_own() {
    let refused = || (vec![], Err(&error::AUTH_OLD_REVISION));
    let put = PutRequest::default();
    for (credentials, calls) in [
        // A certificate may name the user.
        (Credentials::None, 3),
        (Credentials::Token("old".into()), 1),
    ] {
        let answers = vec![refused(), refused(), answer(&PutResponse::default())];
        let server = Server::start(answers).await;
        let mut options = Options::to(vec![server.endpoint.clone()]);
        options.credentials = credentials;
        let channel = Channel::new(options).expect("no files");
        let write = channel.unary::<_, PutResponse>(Method::Put, &put, soon());
        assert_eq!(write.await.is_ok(), calls == 3);
        assert_eq!(server.calls().len(), calls);
    }
}

#[tokio::test]
async fn a_watch_goes_on_after_the_last_event_when_its_connection_breaks() {
    let header = |revision| {
        Some(ResponseHeader {
            revision,
            ..ResponseHeader::default()
        })
    };
    let created = WatchResponse {
        header: header(4),
        created: true,
        ..WatchResponse::default()
    };
    let event = |mod_revision| WatchResponse {
        header: header(mod_revision),
        events: vec![Event {
            kv: Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        }],
        ..WatchResponse::default()
    };
    let messages = |list: &[&WatchResponse]| list.iter().map(|one| frame::encode(*one)).collect();
    let server = Server::start(vec![
        (messages(&[&created]), Err(&error::NO_LEADER)),
        (messages(&[&created, &event(6)]), Err(&error::NO_LEADER)),
        (messages(&[&created, &event(9)]), Ok(())),
    ])
    .await;
    let channel = channel(&[&server]);
    let mut watch = Watch::new(&channel, WatchCreateRequest::default());
    for revision in [6, 9] {
        let answer = watch.next().await.expect("an event");
        assert_eq!(answer, event(revision));
    }
    let starts: Vec<i64> = server
        .calls()
        .into_iter()
        .map(|(.., first)| {
            match WatchRequest::decode(first)
                .expect("a request")
                .request_union
            {
                Some(RequestUnion::CreateRequest(create)) => create.start_revision,
                other => panic!("{other:?}"),
            }
        })
        .collect();
    assert_eq!(starts, [0, 5, 7]);
}
