//! A gRPC client. With TLS, its certificate names the user.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use conformance::cluster::Cluster;
use conformance::grpc::{Failure, Grpc};
use conformance::identity::Identity;
use tokio::runtime::Handle;

/// Time limit of one attempt. A member without a leader may keep a call for longer.
const ATTEMPT: Duration = Duration::from_secs(2);

/// One user, with a connection to each member. It never retries.
pub struct User {
    name: &'static str,
    connections: RefCell<HashMap<SocketAddr, Grpc>>,
    runtime: Handle,
}

impl User {
    pub fn new(name: &'static str, runtime: &Handle) -> User {
        User {
            name,
            connections: RefCell::default(),
            runtime: runtime.clone(),
        }
    }

    pub fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        cluster: &Cluster,
        member: usize,
        path: &str,
        request: &Q,
    ) -> Result<R, Failure> {
        self.runtime.block_on(async {
            let call = async {
                self.connection(cluster, member)
                    .await?
                    .call(path, request)
                    .await
            };
            let result = tokio::time::timeout(ATTEMPT, call).await;
            let result = result.unwrap_or_else(|_| Err(Failure::Transport("timed out".into())));
            if let Err(Failure::Transport(_)) = result {
                self.connections
                    .borrow_mut()
                    .remove(&cluster.address(member));
            }
            result
        })
    }

    /// Later calls use new connections, and thus the current certificate.
    pub fn disconnect(&self) {
        self.connections.borrow_mut().clear();
    }

    async fn connection(&self, cluster: &Cluster, member: usize) -> Result<Grpc, Failure> {
        let address = cluster.address(member);
        if let Some(connection) = self.connections.borrow().get(&address) {
            return Ok(connection.clone());
        }
        let connection = connect(cluster.identity(member, self.name).as_ref(), address).await?;
        self.connections
            .borrow_mut()
            .insert(address, connection.clone());
        Ok(connection)
    }
}

/// Opens a connection, with TLS if there is a certificate.
pub async fn connect(identity: Option<&Identity>, address: SocketAddr) -> Result<Grpc, Failure> {
    match identity {
        Some(identity) => identity.connect(address).await,
        None => Grpc::connect(address).await,
    }
}
