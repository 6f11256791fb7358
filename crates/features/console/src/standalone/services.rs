//! Lists and drains service instances, as `quorate service` does.

use bytes::Bytes;
use http::Response;
use proto::error::Code;
use services::{DrainRequest, Limits, Listing, Prefixes};
use transport::grpc::body::Body;
use transport::grpc::status::Status;

use super::cluster::Visitor;

pub(super) async fn list(visitor: &Visitor, query: Option<&str>) -> Result<Response<Body>, Status> {
    let prefixes = prefixes(query)?;
    let _turn = Listing::turn().await?;
    let limits = Limits::of_process();
    let (mut bodies, mut budget) = (Vec::new(), limits.v2_bytes);
    for target in prefixes.v2_targets() {
        // A port that has only gRPC closes the connection.
        let response = visitor
            .http(&http::Method::GET, &target, Bytes::new())
            .await;
        let body = response.map(Response::into_body).unwrap_or_default();
        budget = budget
            .checked_sub(body.len())
            .ok_or_else(|| Status::new(Code::ResourceExhausted, "too many v2 keys to list"))?;
        bodies.push(body);
    }
    let mut listing = Listing::read(visitor, &prefixes, &bodies, limits).await?;
    if listing.stale.is_some()
        && let Ok(version) = (visitor.http(&http::Method::GET, "/version", Bytes::new())).await
    {
        listing.set_age(version.headers());
    }
    Ok(crate::json_text(listing.to_json()))
}

pub(super) async fn drain(
    visitor: &Visitor,
    query: Option<&str>,
    body: &[u8],
) -> Result<Response<Body>, Status> {
    let prefixes = prefixes(query)?;
    let request = DrainRequest::from_json(body)?;
    let _turn = Listing::turn().await?;
    let outcome = request
        .apply(visitor, &prefixes, Limits::of_process())
        .await?;
    Ok(crate::json(&serde_json::json!(outcome)))
}

fn prefixes(query: Option<&str>) -> Result<Prefixes, Status> {
    Prefixes::in_query(query, services::PREFIX)
        .map_err(|why| Status::new(Code::InvalidArgument, why))
}
