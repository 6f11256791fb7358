//! Asks the resolvers of `--dns-recursor` or the system for the addresses of a host in another zone.
//!
//! Only names in stored keys are looked up, never a client's question, so this is not an open resolver.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::Name;
use tokio::net::UdpSocket;

use super::UDP_BYTES_MAX;
use super::external::{Addresses, Question};

/// For all attempts together. glibc waits 5 s for our response.
const TIMEOUT: Duration = Duration::from_secs(2);
const ADDRESSES_MAX: usize = 32;
const TTL_MAX_S: u32 = 300;

/// Tries the servers in order, and a single one twice. `None`: all have failed.
pub(super) async fn look_up(servers: &[SocketAddr], question: &Question) -> Option<Addresses> {
    let attempts = servers.len().max(2);
    for server in servers.iter().cycle().take(attempts) {
        let attempt = exchange(*server, query(question)?);
        if let Ok(Ok(Some(found))) = tokio::time::timeout(TIMEOUT / attempts as u32, attempt).await
        {
            return Some(found);
        }
    }
    None
}

fn query((name, kind): &Question) -> Option<Message> {
    let name = Name::from_labels(name.split('.').map(str::as_bytes)).ok()?;
    let (mut message, mut edns) = (Message::query(), Edns::new());
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, *kind));
    edns.set_max_payload(UDP_BYTES_MAX);
    message.set_edns(edns);
    Some(message)
}

/// Each query has a random id and source port, which the response must match (RFC 5452).
async fn exchange(server: SocketAddr, query: Message) -> io::Result<Option<Addresses>> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket
        .send(&query.to_vec().map_err(io::Error::other)?)
        .await?;
    let mut buffer = vec![0; UDP_BYTES_MAX.into()];
    loop {
        let size = socket.recv(&mut buffer).await?;
        if let Ok(response) = Message::from_vec(&buffer[..size])
            && response.metadata.message_type == MessageType::Response
            && response.metadata.id == query.metadata.id
            && response.queries == query.queries
        {
            return Ok(addresses_in(&response));
        }
    }
}

fn addresses_in(response: &Message) -> Option<Addresses> {
    let kind = response.queries.first()?.query_type;
    let records = response
        .answers
        .iter()
        .filter(|record| record.record_type() == kind);
    let ips: Vec<_> = records
        .filter_map(|record| record.data.ip_addr())
        .take(ADDRESSES_MAX)
        .collect();
    let ttls = response
        .answers
        .iter()
        .map(|record| record.ttl.min(TTL_MAX_S));
    let ttl_s = ttls.min().filter(|_| !ips.is_empty()).unwrap_or(0);
    let is_final = matches!(
        response.metadata.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    );
    let is_lost = response.metadata.truncation && ips.is_empty();
    (is_final && !is_lost).then_some(Addresses { ips, ttl_s })
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{RData, Record, RecordType};

    use super::*;

    #[tokio::test]
    async fn a_failure_is_retried_and_a_response_with_another_id_is_ignored() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let servers = [server.local_addr().expect("an address")];
        let serve = async {
            for code in [ResponseCode::ServFail, ResponseCode::NoError] {
                let mut buffer = [0; 512];
                let (size, client) = server.recv_from(&mut buffer).await.expect("a query");
                for wrong_id in [1_u8, 0] {
                    let mut response = Message::from_vec(&buffer[..size]).expect("a query");
                    response.metadata.message_type = MessageType::Response;
                    response.metadata.response_code = code;
                    response.metadata.id ^= u16::from(wrong_id);
                    let data = RData::A(Ipv4Addr::new(10, 0, code.low(), wrong_id).into());
                    response.add_answer(Record::from_rdata(
                        response.queries[0].name.clone(),
                        9_999,
                        data,
                    ));
                    server
                        .send_to(&response.to_vec().expect("bytes"), client)
                        .await
                        .expect("sent");
                }
            }
        };
        let question = ("db.corp.lan".to_owned(), RecordType::A);
        let ((), found) = tokio::join!(serve, look_up(&servers, &question));
        let expected = Addresses {
            ips: vec![[10, 0, 0, 0].into()],
            ttl_s: TTL_MAX_S,
        };
        assert_eq!(found, Some(expected));
    }
}
