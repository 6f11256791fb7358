//! Forwards the requests about managed certificates and join tokens.

use bytes::Bytes;
use http::{Method, Response};
use proto::routes::Route;
use transport::grpc::body::Body;
use transport::grpc::status::Status;

use super::cluster::Visitor;

pub(super) async fn forward(
    visitor: &Visitor,
    method: &Method,
    body: Bytes,
) -> Result<Response<Body>, Status> {
    let response = visitor.http(method, Route::Pki.path().text(), body).await?;
    Ok(crate::answer(
        response.status(),
        "application/json",
        response.into_body(),
    ))
}
