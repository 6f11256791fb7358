//! The HTTP side of etcd's JSON gateway: paths, headers and error responses. Members and the gRPC
//! proxy serve it; [`protojson`] converts the messages. Source: grpc-gateway v2.29, `runtime`.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use proto::error::Code;
use proto::methods::Method;
use proto::schema::{self, Message};
use protojson::{write, write_string};

use crate::grpc::body::Body;
use crate::grpc::metadata::Metadata;
use crate::grpc::status::Status;

/// The path of each method below `/v3/`.
const ROUTES: &[(&str, Method)] = &[
    ("kv/range", Method::Range),
    ("kv/put", Method::Put),
    ("kv/deleterange", Method::DeleteRange),
    ("kv/txn", Method::Txn),
    ("kv/compaction", Method::Compact),
    ("watch", Method::Watch),
    ("lease/grant", Method::LeaseGrant),
    ("lease/revoke", Method::LeaseRevoke),
    ("kv/lease/revoke", Method::LeaseRevoke),
    ("lease/keepalive", Method::LeaseKeepAlive),
    ("lease/timetolive", Method::LeaseTimeToLive),
    ("kv/lease/timetolive", Method::LeaseTimeToLive),
    ("lease/leases", Method::LeaseLeases),
    ("kv/lease/leases", Method::LeaseLeases),
    ("cluster/member/add", Method::MemberAdd),
    ("cluster/member/remove", Method::MemberRemove),
    ("cluster/member/update", Method::MemberUpdate),
    ("cluster/member/list", Method::MemberList),
    ("cluster/member/promote", Method::MemberPromote),
    ("maintenance/alarm", Method::Alarm),
    ("maintenance/status", Method::Status),
    ("maintenance/defragment", Method::Defragment),
    ("maintenance/hash", Method::Hash),
    ("maintenance/hashkv", Method::HashKV),
    ("maintenance/snapshot", Method::Snapshot),
    ("maintenance/transfer-leadership", Method::MoveLeader),
    ("maintenance/downgrade", Method::Downgrade),
    ("auth/enable", Method::AuthEnable),
    ("auth/disable", Method::AuthDisable),
    ("auth/status", Method::AuthStatus),
    ("auth/authenticate", Method::Authenticate),
    ("auth/user/add", Method::UserAdd),
    ("auth/user/get", Method::UserGet),
    ("auth/user/list", Method::UserList),
    ("auth/user/delete", Method::UserDelete),
    ("auth/user/changepw", Method::UserChangePassword),
    ("auth/user/grant", Method::UserGrantRole),
    ("auth/user/revoke", Method::UserRevokeRole),
    ("auth/role/add", Method::RoleAdd),
    ("auth/role/get", Method::RoleGet),
    ("auth/role/list", Method::RoleList),
    ("auth/role/delete", Method::RoleDelete),
    ("auth/role/grant", Method::RoleGrantPermission),
    ("auth/role/revoke", Method::RoleRevokePermission),
    ("lock/lock", Method::Lock),
    ("lock/unlock", Method::Unlock),
    ("election/campaign", Method::Campaign),
    ("election/proclaim", Method::Proclaim),
    ("election/leader", Method::Leader),
    ("election/observe", Method::Observe),
    ("election/resign", Method::Resign),
];

/// The method with this path below `/v3/`.
pub fn method_at(path: &str) -> Option<Method> {
    let route = ROUTES.iter().find(|(known, _)| *known == path);
    route.map(|(_, method)| *method)
}

/// A successful answer, with the header that etcd's gateway passes on from its server.
pub fn answered(body: Body) -> Response<Body> {
    let name = HeaderName::from_static("grpc-metadata-content-type");
    let mut response = json(body);
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(name, kind);
    response
}

/// One line of a streaming answer: a message, or the error that ends it.
pub fn line(answer: Result<Bytes, Status>, schema: &Message) -> Bytes {
    let mut text = b"{\"result\":".to_vec();
    let written = answer.and_then(|answer| convert(&mut text, &answer, schema));
    if let Err(status) = written {
        text.clear();
        text.extend(b"{\"error\":");
        begin_status(&mut text, &status);
        // Clients of etcd 3.5 and earlier read these fields.
        let (code, http) = (status.code.number(), http_status(status.code));
        let (number, reason) = (http.as_u16(), http.canonical_reason().unwrap_or_default());
        let old = format!(r#","grpc_code":{code},"http_code":{number},"http_status":"{reason}"}}"#);
        text.extend(old.into_bytes());
    }
    text.extend(b"}\n");
    text.into()
}

/// Appends an answer.
pub fn convert(text: &mut Vec<u8>, answer: &[u8], schema: &Message) -> Result<(), Status> {
    let written = write::message(text, answer, schema);
    written.ok_or_else(not_written)
}

/// The error for an answer that is no message of its method.
pub fn not_written() -> Status {
    Status::internal("failed to marshal response")
}

/// The headers of a gRPC call that these headers stand for.
pub fn metadata(headers: &HeaderMap) -> Result<Metadata, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let known = match name.as_str() {
            "authorization" => "authorization",
            "grpc-timeout" => "grpc-timeout",
            "grpc-metadata-authorization" => "authorization",
            "grpc-metadata-token" => "token",
            "grpc-metadata-hasleader" => "hasleader",
            "grpc-metadata-client-api-version" => "client-api-version",
            _ => continue,
        };
        metadata.entry(known).or_insert_with(|| value.clone());
    }

    let mut metadata = Metadata::read(&metadata).map_err(|_| {
        let timeout = headers.get("grpc-timeout").map(HeaderValue::as_bytes);
        let timeout = String::from_utf8_lossy(timeout.unwrap_or_default());
        let why = format!("invalid grpc-timeout: {timeout}");
        Status::new(Code::InvalidArgument, why)
    })?;
    // Unlike gRPC, etcd's gateway treats a timeout of zero as no timeout.
    metadata.timeout = metadata.timeout.filter(|timeout| !timeout.is_zero());
    Ok(metadata)
}

fn json(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// The answer to a call that failed.
pub fn refuse(status: &Status) -> Response<Body> {
    let mut text = Vec::new();
    begin_status(&mut text, status);
    // Clients of etcd 3.5 and earlier recognize an error by this field.
    text.extend(b",\"error\":");
    write_string(&mut text, status.message.as_bytes());
    text.push(b'}');
    let mut response = json(Body::Full(Some(text.into())));
    *response.status_mut() = http_status(status.code);
    if status.code == Code::Unauthenticated
        && let Ok(why) = HeaderValue::from_bytes(status.message.as_bytes())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, why);
    }
    response
}

/// The answer to a stream that failed before its first message.
pub fn end_at_once(status: Status) -> Response<Body> {
    let schema = schema::of(Method::Watch).1;
    let line = line(Err(status.clone()), schema);
    let mut response = json(Body::Full(Some(line)));
    *response.status_mut() = http_status(status.code);
    response
}

/// Leaves the object open.
fn begin_status(text: &mut Vec<u8>, status: &Status) {
    text.extend(format!("{{\"code\":{},\"message\":", status.code.number()).into_bytes());
    write_string(text, status.message.as_bytes());
}

/// Source: grpc-gateway, `HTTPStatusFromCode`.
pub fn http_status(code: Code) -> StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    };
    StatusCode::from_u16(number).expect("a status")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_of_etcds_gateway_has_a_path() {
        let has_path = |method: &&Method| ROUTES.iter().any(|(_, known)| known == *method);
        let without: Vec<&Method> = proto::methods::ALL
            .iter()
            .filter(|method| !has_path(method))
            .collect();
        let expected = [
            &Method::RangeStream,
            &Method::HealthCheck,
            &Method::HealthList,
            &Method::HealthWatch,
            &Method::Reflect,
            &Method::ReflectAlpha,
            &Method::Stranded,
            &Method::LoadTurn,
        ];
        assert_eq!(without, expected);
    }

    #[test]
    fn headers_become_metadata() {
        let read = |name: &'static str, value: &'static str| {
            let headers = [(
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )];
            metadata(&headers.into_iter().collect())
        };
        for name in ["authorization", "grpc-metadata-token"] {
            let token = read(name, "abc").expect("good headers").token;
            assert_eq!(token, Some(HeaderValue::from_static("abc")), "{name}");
        }
        let leader = read("grpc-metadata-hasleader", "true");
        assert!(leader.expect("good headers").wants_leader);
        let why = read("grpc-timeout", "soon").expect_err("no time").message;
        assert_eq!(why, "invalid grpc-timeout: soon");
        for (text, seconds) in [("5S", Some(5)), ("0S", None)] {
            let timeout = read("grpc-timeout", text).expect("good headers").timeout;
            assert_eq!(timeout.map(|timeout| timeout.as_secs()), seconds);
        }
    }

    #[test]
    fn an_error_in_a_stream_is_its_last_line() {
        let status = Status::new(Code::OutOfRange, "a \"b\"");
        let line = line(Err(status), schema::of(Method::Watch).1);
        assert_eq!(
            line,
            "{\"error\":{\"code\":11,\"message\":\"a \\\"b\\\"\",\
             \"grpc_code\":11,\"http_code\":400,\"http_status\":\"Bad Request\"}}\n"
        );
    }
}
