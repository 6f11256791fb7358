//! Answers `grpc.health.v1.Health`. The only service is the whole server, with the empty name, as
//! in etcd.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::StreamExt;
use futures_util::stream;
use member::Error;
use proto::error;
use proto::grpc::health::v1 as pb;
use proto::grpc::health::v1::health_check_response::ServingStatus;

use crate::call::Call;
use crate::message::{Encoded, Requests, Responses};

pub(crate) async fn check(
    _call: &Call,
    request: pb::HealthCheckRequest,
) -> Result<pb::HealthCheckResponse, Error> {
    match status_of(&request.service) {
        ServingStatus::ServiceUnknown => Err(Error::from(&error::HEALTH_UNKNOWN_SERVICE)),
        status => Ok(response(status)),
    }
}

pub(crate) async fn list(
    _call: &Call,
    _request: pb::HealthListRequest,
) -> Result<pb::HealthListResponse, Error> {
    let statuses = BTreeMap::from([(String::new(), response(status_of("")))]);
    Ok(pb::HealthListResponse { statuses })
}

/// Sends the status, which does not change while this process serves, and keeps the stream open.
pub(crate) async fn watch(call: Rc<Call>, requests: Requests) -> Result<Responses, Error> {
    let request: pb::HealthCheckRequest = call.only(requests).await?;
    let first = Encoded::of(&response(status_of(&request.service)));
    Ok(Box::pin(stream::iter([Ok(first)]).chain(stream::pending())))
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
