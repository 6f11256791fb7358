//! Clients: gRPC over TLS, with a certificate that names the user, and DNS.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance::grpc::{Failure, Grpc};
use conformance::tls;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::TlsConnector;

/// Time limit of one attempt. A member without a leader may keep a call for longer.
const ATTEMPT: Duration = Duration::from_secs(2);

/// One user, with a connection to each member. It never retries.
#[derive(Clone)]
pub struct User {
    connector: TlsConnector,
    connections: Arc<Mutex<HashMap<SocketAddr, Grpc>>>,
    runtime: Handle,
}

impl User {
    pub fn new(tls: tls::Client, runtime: &Handle) -> User {
        User {
            connector: Arc::new(tls.protocols(&["h2"]).config()).into(),
            connections: Arc::default(),
            runtime: runtime.clone(),
        }
    }

    pub fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        member: SocketAddr,
        path: &str,
        request: &Q,
    ) -> Result<R, Failure> {
        self.runtime.block_on(async {
            let call = async { self.connection(member).await?.call(path, request).await };
            let result = tokio::time::timeout(ATTEMPT, call).await;
            let result = result.unwrap_or_else(|_| Err(Failure::Transport("timed out".into())));
            if let Err(Failure::Transport(_)) = result {
                self.connections.lock().expect("no panic").remove(&member);
            }
            result
        })
    }

    async fn connection(&self, member: SocketAddr) -> Result<Grpc, Failure> {
        let known = self
            .connections
            .lock()
            .expect("no panic")
            .get(&member)
            .cloned();
        if let Some(connection) = known {
            return Ok(connection);
        }
        let connection = self.connect(member).await?;
        let mut connections = self.connections.lock().expect("no panic");
        connections.insert(member, connection.clone());
        Ok(connection)
    }

    /// A connection for the caller alone.
    pub async fn connect(&self, member: SocketAddr) -> Result<Grpc, Failure> {
        let transport = |why: std::io::Error| Failure::Transport(why.to_string());
        let stream = TcpStream::connect(member).await.map_err(transport)?;
        stream.set_nodelay(true).map_err(transport)?;
        let stream = self.connector.connect(member.ip().into(), stream).await;
        Grpc::over(stream.map_err(transport)?).await
    }
}
