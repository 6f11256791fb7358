//! Answers `grpc.reflection.v1.ServerReflection`, from which programs like grpcurl learn the
//! services and messages. etcd does not have it.
//!
//! The responses are the same on every server, and contain none of its data. So they need no
//! authentication. Each request is answered before the next one is read.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use proto::descriptors::{self, File};
use proto::error::Code;
use proto::grpc::reflection::v1 as pb;
use proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use proto::grpc::reflection::v1::server_reflection_response::MessageResponse;
use proto::methods;

use crate::call::Call;
use crate::message::{self, Encoded, Requests, Responses};

/// Answers each request of a stream.
pub(crate) fn reflect(call: Rc<Call>, requests: Requests) -> Responses {
    Box::pin(requests.map(move |request| {
        let request = request.inspect(|request| call.received(request))?;
        Ok(Encoded::of(&respond(message::decode(request)?)))
    }))
}

fn respond(request: pb::ServerReflectionRequest) -> pb::ServerReflectionResponse {
    let response = match &request.message_request {
        Some(MessageRequest::ListServices(_)) => list(),
        Some(MessageRequest::FileByFilename(name)) => files(descriptors::named(name), name),
        Some(MessageRequest::FileContainingSymbol(name)) => {
            files(descriptors::declaring(name), name)
        }
        // No message can be extended.
        Some(MessageRequest::FileContainingExtension(extension)) => {
            not_found(&extension.containing_type)
        }
        Some(MessageRequest::AllExtensionNumbersOfType(name)) => not_found(name),
        None => refuse(Code::InvalidArgument, "invalid MessageRequest".into()),
    };
    pb::ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(response),
    }
}

fn list() -> MessageResponse {
    let mut names: Vec<&str> = methods::ALL
        .iter()
        .map(|method| method.info().service)
        .collect();
    names.sort_unstable();
    names.dedup();
    let service = names
        .into_iter()
        .map(|name| pb::ServiceResponse { name: name.into() });
    MessageResponse::ListServicesResponse(pb::ListServiceResponse {
        service: service.collect(),
    })
}

/// A file and its imports, because clients would ask for them next.
fn files(file: Option<&'static File>, name: &str) -> MessageResponse {
    let Some(file) = file else {
        return not_found(name);
    };
    let descriptors = file.with_imports().into_iter();
    MessageResponse::FileDescriptorResponse(pb::FileDescriptorResponse {
        file_descriptor_proto: descriptors
            .map(|file| Bytes::from_static(file.descriptor))
            .collect(),
    })
}

fn not_found(name: &str) -> MessageResponse {
    refuse(Code::NotFound, format!("not found: {name}"))
}

fn refuse(code: Code, error_message: String) -> MessageResponse {
    MessageResponse::ErrorResponse(pb::ErrorResponse {
        error_code: i32::from(code.number()),
        error_message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(request: MessageRequest) -> MessageResponse {
        let response = respond(pb::ServerReflectionRequest {
            host: "h".into(),
            message_request: Some(request.clone()),
        });
        let original = response.original_request.expect("the request");
        assert_eq!(original.message_request, Some(request));
        response.message_response.expect("an answer")
    }

    #[test]
    fn every_listed_service_has_a_file() {
        let MessageResponse::ListServicesResponse(list) =
            ask(MessageRequest::ListServices("*".into()))
        else {
            panic!("no list");
        };
        assert_eq!(list.service.len(), 12);
        for service in list.service {
            let answer = ask(MessageRequest::FileContainingSymbol(service.name.clone()));
            let MessageResponse::FileDescriptorResponse(files) = answer else {
                panic!("{}: {answer:?}", service.name);
            };
            assert!(!files.file_descriptor_proto.is_empty());
        }
    }

    #[test]
    fn what_does_not_exist_is_an_answer_and_the_stream_goes_on() {
        for request in [
            MessageRequest::FileByFilename("x.proto".into()),
            MessageRequest::FileContainingSymbol("x".into()),
            MessageRequest::AllExtensionNumbersOfType("etcdserverpb.PutRequest".into()),
        ] {
            let MessageResponse::ErrorResponse(error) = ask(request) else {
                panic!("found");
            };
            assert_eq!(error.error_code, 5);
        }
    }
}
