//! Calls methods and routes over HTTP/2, and keeps the streams that a load leaves open.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use conformance::grpc::{Call, Grpc};
use conformance::server::http_get;
use conformance::suite;
use h2::client::SendRequest;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// The error is the text of the refusal, or of any other failure.
pub type Outcome<T = ()> = Result<T, String>;

/// Open streams of one connection. A member in 128 MiB allows twice as many.
const STREAMS_MAX: usize = 4_000;
/// Bytes of a response body that are kept.
const KEPT_BYTES: usize = 4 << 10;

pub struct Client {
    member: SocketAddr,
    pub grpc: Grpc,
    web: SendRequest<Bytes>,
    /// For streams that stay open, and their number.
    streaming: RefCell<(Grpc, SendRequest<Bytes>, usize)>,
    /// Why such a stream has ended, for each row.
    ended: RefCell<Vec<(String, String)>>,
    number: Cell<u64>,
    pub item_bytes: usize,
    /// The learners' ids, and the ports that their peer URLs name. One change of members at a time.
    pub learners: Mutex<Vec<(u64, SocketAddr)>>,
}

async fn connections(member: SocketAddr) -> (Grpc, SendRequest<Bytes>) {
    let socket = TcpStream::connect(member).await.expect("a connection");
    socket.set_nodelay(true).expect("an option");
    let mut settings = h2::client::Builder::new();
    settings
        .initial_window_size(1 << 22)
        .initial_connection_window_size(1 << 26);
    let (web, connection) = settings.handshake(socket).await.expect("HTTP/2");
    tokio::spawn(connection);
    (Grpc::connect(member).await.expect("a connection"), web)
}

impl Client {
    pub async fn connect(member: SocketAddr) -> Rc<Client> {
        let ((grpc, web), streaming) = (connections(member).await, connections(member).await);
        Rc::new(Client {
            member,
            grpc,
            web,
            streaming: RefCell::new((streaming.0, streaming.1, 0)),
            ended: RefCell::default(),
            number: Cell::new(1),
            item_bytes: suite::number("QUORATE_ITEM_BYTES", 30_000) as usize,
            learners: Mutex::default(),
        })
    }

    /// A number that no other step has.
    pub fn next(&self) -> u64 {
        self.number.replace(self.number.get() + 1)
    }

    /// A key or name of the configured size. Those of different numbers have no long common prefix.
    pub fn item(&self, number: u64) -> String {
        format!("{number:08}") + &"x".repeat(self.item_bytes.saturating_sub(8))
    }

    /// The same for a path. HTTP/2 allows 16 KiB of headers.
    pub fn short_item(&self, number: u64) -> String {
        format!("{:.12000}", self.item(number))
    }

    pub async fn ask<R: Message + Default>(
        &self,
        method: Method,
        request: impl Message,
    ) -> Outcome<R> {
        let response = self.grpc.call(method.info().path, &request).await;
        response.map_err(|why| why.to_string())
    }

    pub async fn call(&self, method: Method, request: impl Message) -> Outcome {
        self.ask(method, request).await
    }

    pub async fn revision(&self) -> i64 {
        let status = self.ask::<pb::StatusResponse>(Method::Status, ()).await;
        status.expect("a status").header.expect("a header").revision
    }

    /// Reads the whole response, and returns its size.
    pub async fn http(&self, method: &str, target: &str, body: String) -> Outcome<usize> {
        exchange(self.web.clone(), self.request(method, target, &body), body).await
    }

    /// The names of the v2 users or roles that loads have made: the values of `field` that begin with n.
    pub async fn names(&self, target: &str, field: &str) -> Outcome<Vec<String>> {
        let (member, target) = (self.member, target.to_owned());
        let reply = tokio::task::spawn_blocking(move || http_get(member, &target));
        let body = reply.await.expect("no panic")?.body;
        let before = format!("{{\"{field}\":\"n");
        let numbers = body
            .split(&before)
            .skip(1)
            .filter_map(|rest| rest.split_once('"'));
        Ok(numbers.map(|(number, _)| format!("n{number}")).collect())
    }

    fn request(&self, method: &str, target: &str, body: &str) -> http::Request<()> {
        let kind = match body.starts_with('{') {
            true => "application/json",
            false => "application/x-www-form-urlencoded",
        };
        let request = http::Request::builder()
            .method(method)
            .uri(format!("http://{}{target}", self.member))
            .header("content-type", kind)
            .header("x-quorate-console", "1");
        request.body(()).expect("a request")
    }

    async fn for_stream(&self) -> (Grpc, SendRequest<Bytes>) {
        if self.streaming.borrow().2 >= STREAMS_MAX {
            let (grpc, web) = connections(self.member).await;
            self.streaming.replace((grpc, web, 0));
        }
        let (grpc, web, count) = &mut *self.streaming.borrow_mut();
        *count += 1;
        (grpc.clone(), web.clone())
    }

    /// Opens a call that may stay open for long.
    pub async fn open(&self, method: Method) -> Outcome<Call> {
        let call = self.for_stream().await.0.open(method.info().path).await;
        call.map_err(|why| why.to_string())
    }

    /// Leaves a GET open. Its end counts as a failure of `row`.
    pub async fn leave_get(self: &Rc<Self>, row: &str, target: &str) {
        let (web, request) = (self.for_stream().await.1, self.request("GET", target, ""));
        self.leave(row, async {
            let (_, _, text) = respond(web, request, String::new()).await?;
            Err(text)
        });
    }

    /// Lets `work` go on until the test ends. [`Client::settle`] returns its failure.
    pub fn leave(self: &Rc<Self>, row: &str, work: impl Future<Output = Outcome> + 'static) {
        let (client, row) = (self.clone(), row.to_owned());
        tokio::task::spawn_local(async move {
            if let Err(why) = work.await {
                client.ended.borrow_mut().push((row, why));
            }
        });
    }

    /// Waits for a round trip. Fails if a stream of `row` has failed by now.
    pub async fn settle(&self, row: &str) -> Outcome {
        let grpc = self.streaming.borrow().0.clone();
        let probe = grpc.call::<_, ()>(Method::Status.info().path, &()).await;
        let ended = self.ended.borrow();
        match ended.iter().find(|(of, _)| of == row) {
            Some((_, why)) => Err(why.clone()),
            None => probe.map_err(|why| why.to_string()),
        }
    }
}

async fn exchange(
    web: SendRequest<Bytes>,
    request: http::Request<()>,
    body: String,
) -> Outcome<usize> {
    match respond(web, request, body).await? {
        (200..300, bytes, _) => Ok(bytes),
        (status, _, text) => Err(format!("status {status}: {text}")),
    }
}

/// Returns the status, the size of the body, and its beginning.
async fn respond(
    web: SendRequest<Bytes>,
    request: http::Request<()>,
    body: String,
) -> Outcome<(u16, usize, String)> {
    let read = async {
        let (response, mut sending) = web.ready().await?.send_request(request, body.is_empty())?;
        if !body.is_empty() {
            // The response says why the server takes no more.
            let _ = sending.send_data(body.into(), true);
        }
        let (head, mut body) = response.await?.into_parts();
        let (mut bytes, mut text) = (0, String::new());
        while let Some(piece) = body.data().await.transpose()? {
            body.flow_control().release_capacity(piece.len())?;
            if bytes < KEPT_BYTES {
                text += &String::from_utf8_lossy(&piece[..piece.len().min(KEPT_BYTES)]);
            }
            bytes += piece.len();
        }
        Ok((head.status.as_u16(), bytes, text))
    };
    read.await.map_err(|why: h2::Error| why.to_string())
}

/// Reads a stream to its end, and returns the size of its messages.
pub async fn drain(mut call: Call) -> Outcome<usize> {
    let mut bytes = 0;
    while let Some(message) = call.next_bytes().await.map_err(|why| why.to_string())? {
        bytes += message.len();
    }
    Ok(bytes)
}
