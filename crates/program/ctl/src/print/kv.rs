//! Answers about keys: get, put, delete, transactions and watches.

use prost::Message;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse, WatchResponse,
};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::json::{self, Object};
use super::{Out, Printable, Printer, hex, line};

impl Printer {
    fn pair(self, pair: &KeyValue, out: &mut Out) {
        let show = |bytes: &[u8], out: &mut Out| {
            if self.is_hex {
                out.line(&hex(bytes))
            } else {
                out.line(bytes)
            }
        };
        if !self.values_only {
            show(&pair.key, out);
        }
        show(&pair.value, out);
    }

    /// `prefix` is `Prev` for the value before a change.
    fn pair_fields(self, prefix: &str, pair: &KeyValue, out: &mut Out) {
        line!(out, "\"{prefix}Key\" : {}", go::quote(&pair.key));
        line!(out, "\"{prefix}CreateRevision\" : {}", pair.create_revision);
        line!(out, "\"{prefix}ModRevision\" : {}", pair.mod_revision);
        line!(out, "\"{prefix}Version\" : {}", pair.version);
        line!(out, "\"{prefix}Value\" : {}", go::quote(&pair.value));
        line!(out, "\"{prefix}Lease\" : {}", self.lease(pair.lease));
    }
}

fn pair_json(pair: &KeyValue) -> String {
    Object::new()
        .bytes("key", &pair.key)
        .plain("create_revision", pair.create_revision)
        .plain("mod_revision", pair.mod_revision)
        .plain("version", pair.version)
        .bytes("value", &pair.value)
        .plain("lease", pair.lease)
        .end()
}

impl Printable for RangeResponse {
    fn simple(&self, printer: Printer, out: &mut Out) {
        self.kvs.iter().for_each(|pair| printer.pair(pair, out));
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        for pair in &self.kvs {
            printer.pair_fields("", pair, out);
        }
        line!(out, "\"More\" : {}", self.more);
        line!(out, "\"Count\" : {}", self.count);
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header(self.header.as_ref())
            .list("kvs", self.kvs.iter().map(pair_json).collect())
            .plain("more", self.more)
            .plain("count", self.count);
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for PutResponse {
    fn simple(&self, printer: Printer, out: &mut Out) {
        line!(out, "OK");
        if let Some(previous) = &self.prev_kv {
            printer.pair(previous, out);
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        if let Some(previous) = &self.prev_kv {
            printer.pair_fields("Prev", previous, out);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header(self.header.as_ref())
            .message("prev_kv", self.prev_kv.as_ref().map(pair_json));
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for DeleteRangeResponse {
    fn simple(&self, printer: Printer, out: &mut Out) {
        line!(out, "{}", self.deleted);
        self.prev_kvs
            .iter()
            .for_each(|pair| printer.pair(pair, out));
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        line!(out, "\"Deleted\" : {}", self.deleted);
        for pair in &self.prev_kvs {
            printer.pair_fields("Prev", pair, out);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header(self.header.as_ref())
            .plain("deleted", self.deleted)
            .list("prev_kvs", self.prev_kvs.iter().map(pair_json).collect());
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for TxnResponse {
    fn simple(&self, printer: Printer, out: &mut Out) {
        line!(
            out,
            "{}",
            if self.succeeded { "SUCCESS" } else { "FAILURE" }
        );
        for operation in &self.responses {
            line!(out, "");
            match &operation.response {
                Some(Response::ResponseRange(answer)) => answer.simple(printer, out),
                Some(Response::ResponsePut(answer)) => answer.simple(printer, out),
                Some(Response::ResponseDeleteRange(answer)) => answer.simple(printer, out),
                Some(Response::ResponseTxn(answer)) => answer.simple(printer, out),
                None => {}
            }
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        line!(out, "\"Succeeded\" : {}", self.succeeded);
        for operation in &self.responses {
            match &operation.response {
                Some(Response::ResponseRange(answer)) => answer.fields(printer, out),
                Some(Response::ResponsePut(answer)) => answer.fields(printer, out),
                Some(Response::ResponseDeleteRange(answer)) => answer.fields(printer, out),
                Some(Response::ResponseTxn(answer)) => answer.fields(printer, out),
                None => true,
            };
        }
        true
    }

    fn json(&self, printer: Printer) -> Option<String> {
        let operation = |response: &Option<Response>| {
            let (name, answer) = match response {
                Some(Response::ResponseRange(answer)) => ("response_range", answer.json(printer)),
                Some(Response::ResponsePut(answer)) => ("response_put", answer.json(printer)),
                Some(Response::ResponseDeleteRange(answer)) => {
                    ("response_delete_range", answer.json(printer))
                }
                Some(Response::ResponseTxn(answer)) => ("response_txn", answer.json(printer)),
                None => ("", None),
            };
            let response = Object::new().message(name, answer).end();
            Object::new().always("Response", response).end()
        };
        let responses = self.responses.iter().map(|one| operation(&one.response));
        let object = Object::new()
            .header(self.header.as_ref())
            .plain("succeeded", self.succeeded)
            .list("responses", responses.collect());
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for WatchResponse {
    fn simple(&self, printer: Printer, out: &mut Out) {
        for event in &self.events {
            line!(out, "{}", event.r#type().as_str_name());
            if let Some(previous) = &event.prev_kv {
                printer.pair(previous, out);
            }
            printer.pair(&event.kv.clone().unwrap_or_default(), out);
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        for event in &self.events {
            line!(out, "\"Type\" : {}", event.r#type().as_str_name());
            if let Some(previous) = &event.prev_kv {
                printer.pair_fields("Prev", previous, out);
            }
            printer.pair_fields("", &event.kv.clone().unwrap_or_default(), out);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let event = |event: &Event| {
            let is_delete = event.r#type() == EventType::Delete;
            Object::new()
                .plain("type", i32::from(is_delete))
                .message("kv", event.kv.as_ref().map(pair_json))
                .message("prev_kv", event.prev_kv.as_ref().map(pair_json))
                .end()
        };
        let events: Vec<String> = self.events.iter().map(event).collect();
        let header = Object::new().header_fields(self.header.as_ref()).end();
        let object = Object::new()
            .always("Header", header)
            .always("Events", json::nullable(&events))
            .always("CompactRevision", self.compact_revision)
            .always("Canceled", self.canceled)
            .always("Created", self.created)
            .always("CancelReason", json::text(&self.cancel_reason));
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        let answer = WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..self.clone()
        };
        Some(answer.encode_to_vec())
    }
}
