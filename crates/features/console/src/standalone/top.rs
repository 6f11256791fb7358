//! Forwards the measurements that only a Quorate member can make.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use proto::error::Code;
use proto::routes::Route;
use transport::grpc::body::Body;
use transport::grpc::status::Status;

use super::cluster::Visitor;

async fn get(visitor: &Visitor, target: &str) -> Result<Response<Body>, Status> {
    let response = visitor.http(&Method::GET, target, Bytes::new()).await?;
    Ok(crate::answer(
        response.status(),
        "application/json",
        response.into_body(),
    ))
}

pub(super) async fn report(visitor: &Visitor) -> Result<Response<Body>, Status> {
    let response = get(visitor, Route::Top.path().text()).await?;
    if response.status() == StatusCode::NOT_FOUND {
        let text = "this endpoint does not attribute load: it runs etcd. \
                    `quorate trial --once --dir NEW-DIR` shows the space used by each prefix";
        return Err(Status::new(Code::Unimplemented, text));
    }
    Ok(response)
}

/// The sizes of folders with their history, if the member serves its console and responds in time.
pub(super) async fn usage(visitor: &Visitor, query: Option<&str>) -> Option<Response<Body>> {
    let target = format!("{}usage?{}", crate::API, query.unwrap_or_default());
    let response = get(visitor, &target).await.ok()?;
    response.status().is_success().then_some(response)
}
