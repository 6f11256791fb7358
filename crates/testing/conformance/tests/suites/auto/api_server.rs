//! A mock of the Kubernetes API server that has one StatefulSet, `prod/db`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance::certs::{Authority, CertSpec};
use conformance::{tls, wait};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::hosts::{Hosts, LIMIT};

#[derive(Default)]
struct State {
    status: u16,
    body: String,
    requests: usize,
}

/// Serves until it is dropped.
pub struct ApiServer(Arc<Mutex<State>>);

impl ApiServer {
    /// Makes the hosts the pods of the StatefulSet.
    pub fn start(hosts: &mut Hosts) -> ApiServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket");
        let authority = Authority::new("kubernetes");
        hosts.cluster.files.put("ca.crt", authority.pem());
        hosts.cluster.files.put("namespace", "prod");
        hosts.cluster.files.put("token", "the-token\n");
        hosts.environment = vec![
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1".into()),
            (
                "KUBERNETES_SERVICE_PORT",
                listener.local_addr().expect("a port").port().to_string(),
            ),
            ("ETCD_KUBERNETES_STATEFULSET", "db".into()),
            (
                "ETCD_KUBERNETES_SERVICE_ACCOUNT_DIR",
                hosts.cluster.files.text(""),
            ),
        ];
        let certified = tls::certified(&authority.issue(&CertSpec::default()));
        let config = conformance::tls::server_builder()
            .with_no_client_auth()
            .with_cert_resolver(certified);
        let (config, server) = (Arc::new(config), ApiServer(Arc::default()));
        let state = Arc::downgrade(&server.0);
        std::thread::spawn(move || {
            while let Some(state) = state.upgrade() {
                match listener.accept() {
                    Ok((stream, _)) => drop(serve(stream, config.clone(), &state)),
                    Err(_) => std::thread::sleep(Duration::from_millis(10)),
                }
            }
        });
        server
    }

    pub fn respond(&self, status: u16, body: &str) {
        let body = body.to_owned();
        *self.0.lock().expect("no panic") = State {
            status,
            body,
            requests: 0,
        };
    }

    pub fn scale(&self, replicas: usize) {
        self.respond(200, &format!(r#"{{"spec":{{"replicas":{replicas}}}}}"#));
    }

    /// Waits until the leader has acted on the current response, and asks again.
    pub fn await_poll(&self) {
        wait::until(LIMIT, "two requests", || {
            self.0.lock().expect("no panic").requests >= 2
        });
    }
}

fn serve(stream: TcpStream, config: Arc<ServerConfig>, state: &Mutex<State>) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(connection, stream);
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let is_valid = [
        "GET /apis/apps/v1/namespaces/prod/statefulsets/db/scale HTTP/1.1",
        "Authorization: Bearer the-token",
    ]
    .iter()
    .all(|wanted| head.iter().any(|line| line.eq_ignore_ascii_case(wanted)));
    let mut state = state.lock().expect("no panic");
    state.requests += 1;
    let (status, body) = (if is_valid { state.status } else { 401 }, &state.body);
    let response = format!(
        "HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes())?;
    stream.flush()
}
