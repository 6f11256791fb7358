//! `GET /new?size=N`: creates a discovery token for a new cluster, and returns its URL.
//!
//! This route imitates `discovery.etcd.io`. etcd itself lacks it, so there the operator writes the
//! size key manually.

use http::{Method, Response, StatusCode, header};
use state::v2;
use transport::grpc::body::Body;

use super::context::RequestContext;
use super::form::Form;
use super::{access, responses, store};
use crate::http::{with_type, wrong_method};

pub(crate) const PATH: &str = "/new";
/// Where discovery URLs point to, below the keys.
const REGISTRY: &str = "/_etcd/registry";
/// Members of a cluster whose size is not given.
const SIZE_DEFAULT: u64 = 3;

pub(crate) async fn answer(context: &RequestContext<'_>) -> Response<Body> {
    if context.method != Method::GET {
        return wrong_method("GET");
    }
    if !access::is_root(context).await {
        return responses::no_credentials();
    }

    let mut form = Form::default();
    let size = match form.add(context.query.as_bytes()) {
        Ok(()) if form.get("size").is_none() => Some(SIZE_DEFAULT),
        Ok(()) => form.number("size").filter(|size| *size > 0),
        Err(_) => None,
    };
    let Some(size) = size else {
        let why = "size must be the number of members";
        return responses::message(StatusCode::BAD_REQUEST, why);
    };

    let token = token();
    let path = format!("{}{REGISTRY}/{token}/_config/size", v2::KEYS);
    let mut request = store::request("PUT", path.into_bytes());
    request.val = Some(size.to_string().into());
    request.prev_exist = Some(false);
    if let Err(refusal) = store::write(context, request).await {
        return responses::key_error(&refusal);
    }

    let scheme = if context.caller.remote.is_tls {
        "https"
    } else {
        "http"
    };
    let host = context.headers.get(header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
    let url = format!("{scheme}://{host}/v2/keys{REGISTRY}/{token}");
    with_type("text/plain; charset=utf-8", url)
}

/// 128 unpredictable bits.
fn token() -> String {
    format!("{:032x}", u128::from_le_bytes(machine::host::random()))
}
