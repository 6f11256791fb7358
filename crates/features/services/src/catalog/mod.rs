//! The catalog: the services over HTTP, for Prometheus's `http_sd`, for Consul's clients, and as
//! `service list` has them. It only reads, and knows no users of its own.

mod consul;
mod prometheus;

use std::cell::Ref;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use contain::Panicked;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use transport::grpc::body::Body;
use transport::{Caller, Handler, Incoming, ResponseFuture, origins};

use crate::directory::Directory;
use crate::follow::Mirror;
use crate::listing::Listing;

/// Time for which a request waits for the memory of responses that their clients have not read yet.
const BUSY_MAX: Duration = Duration::from_secs(5);
/// A blocking query looks this often whether the data was found to be wrong.
const VERDICT_EVERY: Duration = Duration::from_secs(2);

const PATHS: &str = "the catalog serves /services and /prometheus, and with --enable-consul-catalog \
    /v1/agent/self, /v1/catalog/services, /v1/health/service/NAME and /v1/health/state/STATE";

pub(crate) struct Catalog {
    mirror: Rc<Mirror>,
    /// `None`: Consul's paths are not served.
    datacenter: Option<String>,
    unsent: Arc<Semaphore>,
}

/// A status and its text.
type Refusal = (StatusCode, String);

/// The parameters of a request.
struct Query(Vec<(String, String)>);

impl Query {
    fn parse(text: &str) -> Result<Query, Refusal> {
        let mut pairs = Vec::new();
        let text_of = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let parsed = go::url::parse_query(text.as_bytes(), |name, value| {
            pairs.push((text_of(name), text_of(&value)))
        });
        parsed.map_err(|why| (StatusCode::BAD_REQUEST, why))?;
        Ok(Query(pairs))
    }

    fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().filter(move |(own, _)| own == name);
        pairs.map(|(_, value)| value.as_str())
    }

    fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }
}

impl Handler for Catalog {
    fn handle(self: Rc<Self>, head: Rc<Parts>, _: Incoming, caller: Rc<Caller>) -> ResponseFuture {
        Box::pin(async move {
            // Otherwise a client that has left would keep its connection for the whole wait.
            caller.cancel_on_half_close();
            let answered = self
                .mirror
                .host
                .boundary
                .run_async(self.answer(&head))
                .await;
            let failed = |why: Panicked| Err((StatusCode::INTERNAL_SERVER_ERROR, why.to_string()));
            answered
                .unwrap_or_else(failed)
                .unwrap_or_else(|(status, text)| {
                    respond(
                        status,
                        "text/plain; charset=utf-8",
                        format!("{text}\n").into(),
                    )
                })
        })
    }

    fn is_memory_tight(&self) -> bool {
        self.unsent.available_permits() < self.mirror.host.limits.unsent_bytes as usize / 2
    }
}

impl Catalog {
    pub(crate) fn new(mirror: Rc<Mirror>, datacenter: Option<String>) -> Catalog {
        let unsent = Arc::new(Semaphore::new(mirror.host.limits.unsent_bytes as usize));
        Catalog {
            mirror,
            datacenter,
            unsent,
        }
    }

    async fn answer(&self, head: &Parts) -> Result<Response<Body>, Refusal> {
        refuse_rebinding(head)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            let text = "the catalog is read-only; register with `quorate service register`";
            return Err((StatusCode::METHOD_NOT_ALLOWED, text.to_owned()));
        }
        let (path, query) = (
            head.uri.path(),
            Query::parse(head.uri.query().unwrap_or_default())?,
        );
        match (path.trim_end_matches('/'), &self.datacenter) {
            ("/services", _) => {
                self.json(|directory| Listing::of(directory).to_json())
                    .await
            }
            ("/prometheus", _) => {
                self.need_all_keys()?;
                self.json(|directory| prometheus::targets(directory, &query))
                    .await
            }
            (_, Some(datacenter)) if path.starts_with("/v1/") => {
                self.consul(path, &query, datacenter).await
            }
            _ => Err((StatusCode::NOT_FOUND, PATHS.to_owned())),
        }
    }

    async fn consul(
        &self,
        path: &str,
        query: &Query,
        datacenter: &str,
    ) -> Result<Response<Body>, Refusal> {
        let call = consul::Call::parse(path, query, datacenter)?;
        let index_of = |directory: &Directory| call.index(directory);
        if let Some((seen, wait)) = call.blocks {
            let changed = self.mirror.other_index(seen, index_of);
            let until_wrong = async {
                while !(self.mirror.host.is_wrong)() {
                    tokio::time::sleep(VERDICT_EVERY).await;
                }
            };
            tokio::select! {
                _ = tokio::time::timeout(wait, changed) => {}
                () = until_wrong => {}
            }
        }
        self.need_all_keys()?;
        let mut index = 0;
        let mut response = self
            .json(|directory| {
                index = index_of(directory);
                call.answer(directory)
            })
            .await?;
        let headers = response.headers_mut();
        headers.insert("x-consul-index", index.into());
        headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
        headers.insert("x-consul-lastcontact", 0.into());
        Ok(response)
    }

    fn directory(&self) -> Result<Ref<'_, Directory>, Refusal> {
        self.mirror.served().ok_or_else(|| match (self.mirror.host.is_wrong)() {
            true => unavailable("this member's data may be corrupt or outdated; ask another member, and see `quorate status`"),
            false => unavailable("the services are not loaded yet"),
        })
    }

    /// These clients would take a missing instance for one that is gone. After an error they keep their last list.
    fn need_all_keys(&self) -> Result<(), Refusal> {
        let directory = self.directory()?;
        match directory.overflow {
            0 => Ok(()),
            _ => Err(unavailable(&directory.no_room())),
        }
    }

    /// An answer that `write` makes of the directory, within the memory for answers.
    async fn json(
        &self,
        mut write: impl FnMut(&Directory) -> String,
    ) -> Result<Response<Body>, Refusal> {
        let most = self.mirror.host.limits.unsent_bytes;
        let making = async {
            // DNS has its turn between two answers.
            tokio::task::yield_now().await;
            let mut bytes = 1;
            loop {
                drop(self.unsent.acquire_many(bytes).await);
                let text = write(&*self.directory()?);
                bytes = u32::try_from(text.len()).map_or(most, |size| size.min(most));
                if let Ok(permit) = self.unsent.clone().try_acquire_many_owned(bytes) {
                    return Ok::<_, Refusal>(Bytes::from_owner(Unsent {
                        text,
                        _permit: permit,
                    }));
                }
            }
        };
        match tokio::time::timeout(BUSY_MAX, making).await {
            Ok(body) => Ok(respond(StatusCode::OK, "application/json", body?)),
            Err(_) => Err(unavailable("too many unread responses are pending")),
        }
    }
}

fn unavailable(why: &str) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
}

struct Unsent {
    text: String,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Without headers of CORS, a web page can read an answer only if its own name was bound to this address.
fn refuse_rebinding(head: &Parts) -> Result<(), Refusal> {
    let request = Request::from_parts(head.clone(), ());
    let sender = origins::sender(&request, false);
    let (host, _) = origins::split_port(str::from_utf8(sender.host).unwrap_or_default());
    if sender.may_be_page() && host != "localhost" && host.parse::<IpAddr>().is_err() {
        let text = "browsers must access the catalog by IP address";
        return Err((StatusCode::MISDIRECTED_REQUEST, text.to_owned()));
    }
    Ok(())
}

fn respond(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Body> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
        .body(Body::Full(Some(body)))
        .expect("the headers are constants")
}

/// A list in JSON, of which only one item at a time is a tree in memory.
fn json_list(items: impl Iterator<Item = serde_json::Value>) -> String {
    let mut text = String::from("[");
    for item in items {
        if text.len() > 1 {
            text.push(',');
        }
        text += &item.to_string();
    }
    text + "]"
}
