//! Answers `grpc.health.v1.Health`. The only service is the whole server, with the empty name, as
//! in etcd.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use proto::error;
use proto::grpc::health::v1 as pb;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use transport::grpc::body::{Piece, Pieces};
use transport::grpc::frame::{self, Messages};
use transport::grpc::status::Status;

use crate::call::Call;

pub async fn check(_call: &Call, request: pb::HealthCheckRequest) -> Result<Bytes, Status> {
    match status_of(&request.service) {
        ServingStatus::ServiceUnknown => Err(Status::from(&error::HEALTH_UNKNOWN_SERVICE)),
        status => Ok(frame::encode(&response(status))),
    }
}

pub async fn list(_call: &Call, _request: pb::HealthListRequest) -> Result<Bytes, Status> {
    let statuses = BTreeMap::from([(String::new(), response(status_of("")))]);
    Ok(frame::encode(&pb::HealthListResponse { statuses }))
}

/// Sends the status, which does not change while this process serves, and keeps the stream open.
pub async fn watch(call: Rc<Call>, mut messages: Messages) -> Result<Pieces, Status> {
    let request: pb::HealthCheckRequest = call.only(&mut messages).await?;
    let first = Piece::one(frame::encode(&response(status_of(&request.service))));
    let first = stream::once(async move {
        let _kept_open = messages;
        Ok(first)
    });
    Ok(Box::pin(first.chain(stream::pending())))
}

fn status_of(service: &str) -> ServingStatus {
    if service.is_empty() {
        ServingStatus::Serving
    } else {
        ServingStatus::ServiceUnknown
    }
}

fn response(status: ServingStatus) -> pb::HealthCheckResponse {
    pb::HealthCheckResponse {
        status: status as i32,
    }
}
