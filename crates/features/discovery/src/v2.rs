//! Discovery URLs: the list lies in the v2 keys of an etcd, below the path of the URL.
//!
//! `PATH/_config/size` holds the size, `PATH/ID` one member each. The public service and any server
//! with the v2 API do.

use std::time::Duration;

use go::url::query_escape;
use http::{Method, StatusCode};
use serde::Deserialize;
use transport::endpoint::Endpoint;

use crate::http::{Http, Response};
use crate::registry::{Error, Registered, Registry, RegistryError, Service};

/// Time limit for a request. Source: upstream `client.DefaultRequestTimeout`.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// A wait for changes is begun again after this. Servers and proxies on the way may have forgotten
/// it.
const WAIT_MAX: Duration = Duration::from_secs(300);
const KEY_NOT_FOUND: u32 = 100;
const NODE_EXISTS: u32 = 105;

/// The list behind a discovery URL.
#[derive(Debug)]
pub struct Url {
    http: Http,
    endpoint: Endpoint,
    text: String,
}

#[derive(Deserialize)]
struct Found {
    node: Node,
}

#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    nodes: Vec<Node>,
    #[serde(default, rename = "createdIndex")]
    created: u64,
}

#[derive(Deserialize)]
struct ErrorBody {
    #[serde(rename = "errorCode")]
    code: u32,
    message: String,
    #[serde(default)]
    cause: String,
    #[serde(default)]
    index: u64,
}

impl Url {
    /// Reads the URL, and that of an HTTP proxy if it is not empty.
    ///
    /// # Errors
    /// One of them is none.
    pub fn new(url: &str, proxy: &str) -> Result<Self, String> {
        let mut endpoint = Endpoint::parse(url)?;
        endpoint
            .path
            .truncate(endpoint.path.trim_end_matches('/').len());
        Ok(Url {
            http: Http::new(proxy)?,
            endpoint,
            text: url.to_owned(),
        })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        form: &str,
        timeout: Duration,
    ) -> Result<Response, RegistryError> {
        let mut endpoint = self.endpoint.clone();
        endpoint.path += path;
        let answer = tokio::time::timeout(timeout, self.http.send(method, &endpoint, form)).await;
        let answer = answer.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
        let answer = answer.map_err(RegistryError::Passing)?;
        if answer.status.is_server_error() {
            Err(RegistryError::Passing(format!(
                "client: etcd member {} returns server error [{}]",
                self.endpoint.server,
                answer.status.canonical_reason().unwrap_or_default()
            )))
        } else {
            Ok(answer)
        }
    }

    async fn get(&self, path: &str) -> Result<Result<(Node, u64), ErrorBody>, RegistryError> {
        let path = format!("{path}?quorum=false&recursive=false&sorted=false");
        let answer = self.send(Method::GET, &path, "", REQUEST_MAX).await?;
        if answer.status == StatusCode::OK {
            let found: Found = read(&answer)?;
            return Ok(Ok((found.node, answer.index)));
        }
        Ok(Err(read(&answer)?))
    }
}

impl Service for Url {
    fn shown(&self) -> String {
        self.text.clone()
    }

    async fn read(&self) -> Result<Registry, RegistryError> {
        let size = match self.get("/_config/size").await? {
            Ok((node, _)) => node.value.parse().ok().filter(|size| *size > 0),
            Err(refused) if refused.code == KEY_NOT_FOUND => return Err(Error::SizeNotFound.into()),
            Err(refused) => return Err(other(&refused)),
        };
        let size = size.ok_or(Error::BadSize)?;
        let (node, index) = self.get("").await?.map_err(|refused| other(&refused))?;
        Ok(Registry {
            size,
            members: registered(node),
            index,
        })
    }

    async fn register(
        &self,
        id: &str,
        value: &str,
        is_repeated: bool,
    ) -> Result<(), RegistryError> {
        let path = format!("/{id}?prevExist=false");
        let form = format!("value={}", query_escape(value));
        let answer = self.send(Method::PUT, &path, &form, REQUEST_MAX).await?;
        if matches!(answer.status, StatusCode::OK | StatusCode::CREATED) {
            return read::<Found>(&answer).map(|_| ());
        }
        let refused: ErrorBody = read(&answer)?;
        if refused.code != NODE_EXISTS {
            return Err(other(&refused));
        }
        // The answer to an earlier attempt may have been lost.
        if is_repeated
            && let Ok((node, _)) = self.get(&format!("/{id}")).await?
            && node.value == value
        {
            return Ok(());
        }
        Err(Error::DuplicateId.into())
    }

    async fn changed(&self, index: u64) {
        let path = format!(
            "?wait=true&recursive=true&waitIndex={}",
            index.saturating_add(1)
        );
        // Whatever comes of it, the list is read again.
        let _ = self.send(Method::GET, &path, "", WAIT_MAX).await;
    }
}

fn registered(list: Node) -> Vec<Registered> {
    let members = list.nodes.into_iter().filter_map(|node| {
        let id = node.key.rsplit('/').next().unwrap_or_default().to_owned();
        // Hidden keys such as `_config` belong to the service.
        (!id.starts_with('_')).then_some(Registered {
            id,
            value: node.value,
            created: node.created,
        })
    });
    members.collect()
}

fn read<'a, T: Deserialize<'a>>(answer: &'a Response) -> Result<T, RegistryError> {
    serde_json::from_slice(&answer.body).map_err(|_| Error::BadEndpoint.into())
}

/// Source: upstream `client/keys.go`, `Error.Error`.
fn other(refused: &ErrorBody) -> RegistryError {
    let ErrorBody {
        code,
        message,
        cause,
        index,
    } = refused;
    Error::Other(format!("{code}: {message} ({cause}) [{index}]")).into()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// What is made of answers that come one after the other.
    async fn registry_of(answers: &[(&str, &str)]) -> Result<Registry, RegistryError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address");
        let url = Url::new(&format!("http://{address}/v2/keys/t/"), "").expect("a URL");
        let serve = async {
            for (status, body) in answers {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let _ = stream.read(&mut [0; 1024]).await;
                let length = body.len();
                let answer = format!(
                    "HTTP/1.1 {status}\r\nX-Etcd-Index: 7\r\nContent-Length: {length}\r\n\r\n{body}"
                );
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        };
        tokio::join!(url.read(), serve).0
    }

    const SIZE: (&str, &str) = (
        "200 OK",
        r#"{"action":"get","node":{"key":"/t/_config/size","value":"3"}}"#,
    );

    #[tokio::test]
    async fn the_list_is_read_without_what_is_hidden() {
        let list = r#"{"action":"get","node":{"key":"/t","dir":true,"nodes":[
            {"key":"/t/_config","dir":true,"createdIndex":1},
            {"key":"/t/ab","value":"a=http://a:1","createdIndex":5}]}}"#;
        let expected = Registered {
            id: "ab".into(),
            value: "a=http://a:1".into(),
            created: 5,
        };
        let expected = Registry {
            size: 3,
            members: vec![expected],
            index: 7,
        };
        assert_eq!(registry_of(&[SIZE, ("200 OK", list)]).await, Ok(expected));
    }

    #[tokio::test]
    async fn nonsense_is_an_error_and_a_broken_service_is_asked_again() {
        let missing = r#"{"errorCode":100,"message":"Key not found","cause":"/t","index":7}"#;
        let bad = r#"{"action":"get","node":{"key":"/t/_config/size","value":"-1"}}"#;
        for (answers, expected) in [
            (&[("404 Not Found", missing)][..], Error::SizeNotFound),
            (&[("200 OK", bad)], Error::BadSize),
            (&[("200 OK", "<html>")], Error::BadEndpoint),
            (
                &[("404 Not Found", "404 page not found")],
                Error::BadEndpoint,
            ),
            (&[SIZE, ("200 OK", "{")], Error::BadEndpoint),
        ] {
            assert_eq!(
                registry_of(answers).await,
                Err(RegistryError::Final(expected)),
                "{answers:?}"
            );
        }
        let broken = registry_of(&[("502 Bad Gateway", "")]).await;
        assert!(
            matches!(broken, Err(RegistryError::Passing(_))),
            "{broken:?}"
        );
    }

    #[test]
    fn values_are_escaped_as_in_forms() {
        assert_eq!(query_escape("a=http://b:1,c"), "a%3Dhttp%3A%2F%2Fb%3A1%2Cc");
    }

    #[test]
    fn changed_lists_never_panic() {
        let list = br#"{"node":{"nodes":[{"key":"/t/_config"},{"key":"/t/ab","value":"a=http://a:1,a=https://[::1]:2","createdIndex":5}]}}"#;
        fuzz::target("discovery", &[list], |text| {
            if let Ok(Found { node }) = serde_json::from_slice(text) {
                let _ = crate::registry::founders(&registered(node));
            }
        });
    }
}
