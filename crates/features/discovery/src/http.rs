//! Sends requests to a discovery service, also through an HTTP proxy, and follows redirections.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::Full;
use transport::dial::{Dialer, Stream};
use transport::endpoint::Endpoint;
use transport::go_errors;
use transport::http_client::{self, Connection};
use transport::http_proxy::HttpProxy;
use transport::tls::{Connector, ToolOptions};
use transport::url::Url;

/// Time limit for connecting. Source: upstream `v2discovery.newDiscovery`.
const CONNECT_MAX: Duration = Duration::from_secs(30);
/// Larger answers are none of a discovery service.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Redirections that are followed. Source: upstream `client/client.go`, `DefaultCheckRedirect`.
const REDIRECTS_MAX: usize = 10;

/// Sends requests, each on a connection of its own.
#[derive(Clone, Debug)]
pub(crate) struct Http {
    dialer: Dialer,
    proxy: Option<HttpProxy>,
}

/// An answer of any status.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub status: StatusCode,
    /// `X-Etcd-Index`; 0 without one.
    pub index: u64,
    pub body: Bytes,
}

impl Http {
    /// `proxy` is the URL of an [`HttpProxy`], or empty.
    ///
    /// # Errors
    /// The proxy's URL is none, or the system's authorities cannot be read.
    pub(crate) fn new(proxy: &str) -> Result<Self, String> {
        let proxy = (!proxy.is_empty()).then(|| HttpProxy::parse(proxy));
        let connector = Connector::for_tool(&ToolOptions::default())?;
        Ok(Http {
            dialer: Dialer::new(CONNECT_MAX, None, connector),
            proxy: proxy.transpose()?,
        })
    }

    /// Sends a request and follows redirections. Callers limit the time.
    ///
    /// # Errors
    /// The connection failed or the answer is too large.
    pub(crate) async fn send(
        &self,
        method: Method,
        endpoint: &Endpoint,
        form: &str,
    ) -> Result<Response, String> {
        let mut endpoint = endpoint.clone();
        for _ in 0..=REDIRECTS_MAX {
            match self.send_once(&method, &endpoint, form).await? {
                Ok(answer) => return Ok(answer),
                Err(location) if location.starts_with('/') => endpoint.path = location,
                Err(location) => endpoint = Endpoint::parse(&location)?,
            }
        }
        Err("client: too many redirects".to_owned())
    }

    /// The answer, or where to ask instead.
    async fn send_once(
        &self,
        method: &Method,
        endpoint: &Endpoint,
        form: &str,
    ) -> Result<Result<Response, String>, String> {
        let Endpoint { server, path } = endpoint;
        let stream = self.connect(server).await?;
        let reader = self.proxy.as_ref().filter(|_| !server.is_tls());
        let opened = Connection::new(stream, server.host_port()).await;
        let mut connection = opened.map_err(|why| why.to_string())?;
        let target = if reader.is_some() {
            format!("{server}{path}")
        } else {
            path.clone()
        };
        let mut request = Request::builder().method(method).uri(target);
        if let Some(user) = reader.and_then(|proxy| proxy.authorization.as_ref()) {
            request = request.header(header::PROXY_AUTHORIZATION, user);
        }
        if !form.is_empty() {
            let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
            request = request.header(header::CONTENT_TYPE, kind);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(form.as_bytes())));
        let request = request.map_err(|why| why.to_string())?;
        let answer = connection.send(request).await;
        let (head, body) = answer.map_err(|why| why.to_string())?.into_parts();
        let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        if head.status.is_redirection()
            && let Some(location) = text("location")
        {
            return Ok(Err(location.to_owned()));
        }
        let index = text("x-etcd-index").and_then(|index| index.parse().ok());
        let body = http_client::read_body(body, ANSWER_BYTES_MAX).await;
        let body = body.map_err(|why| why.to_string())?;
        Ok(Ok(Response {
            status: head.status,
            index: index.unwrap_or(0),
            body,
        }))
    }

    async fn connect(&self, server: &Url) -> Result<Stream, String> {
        match &self.proxy {
            Some(proxy) => proxy.dial(&self.dialer, server).await,
            None => (self.dialer.dial(server).await).map_err(|why| go_errors::of_io(&why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn a_wrong_proxy_is_named_without_its_password() {
        let why = Http::new("al:secret://more@host?query").expect_err("a query");
        assert!(why.contains("host") && !why.contains("secret"), "{why}");
    }

    /// A proxy that passes on one connection after its `CONNECT`, and what it was asked.
    #[tokio::test]
    async fn a_proxy_gets_whole_urls_or_opens_a_tunnel() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let asked = async |url: &str, answer: &str| {
            let http = Http::new(&format!("al:p%40ss@{address}")).expect("a proxy");
            let endpoint = Endpoint::parse(url).expect("a URL");
            let serve = async {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut request = vec![0; 1024];
                let count = stream.read(&mut request).await.expect("a request");
                stream.write_all(answer.as_bytes()).await.expect("sent");
                String::from_utf8_lossy(&request[..count]).into_owned()
            };
            let (answer, request) = tokio::join!(http.send(Method::GET, &endpoint, ""), serve);
            assert!(
                request.contains("ation: Basic YWw6cEBzcw==\r\n"),
                "{request}"
            );
            (answer.map(|answer| answer.body), request)
        };
        let ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi";
        let (answer, request) = asked("http://a.example/x", ok).await;
        assert_eq!(answer, Ok(Bytes::from("hi")));
        assert!(
            request.starts_with("GET http://a.example:80/x HTTP/1.1\r\n"),
            "{request}"
        );
        let (answer, request) = asked("https://a.example/x", "HTTP/1.1 403 No\r\n\r\n").await;
        assert!(answer.is_err_and(|why| why.contains("403 No")));
        assert!(
            request.starts_with("CONNECT a.example:443 HTTP/1.1\r\n"),
            "{request}"
        );
    }
}
