//! Answers about leases.

use prost::Message;
use proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, ResponseHeader,
};

use super::json::{self, Object};
use super::{Out, Printable, Printer, line};

/// etcd's tool prints only the header of these answers: its client wraps the rest.
fn header_bytes(header: Option<&ResponseHeader>) -> Option<Vec<u8>> {
    Some(header.map_or_else(Vec::new, Message::encode_to_vec))
}

/// The end of a lease, with its id.
pub(crate) struct Revoked(pub(crate) i64, pub(crate) LeaseRevokeResponse);

impl Printable for LeaseGrantResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(
            out,
            "lease {:016x} granted with TTL({}s)",
            self.id,
            self.ttl
        );
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        line!(out, "\"ID\" : {}", printer.lease(self.id));
        line!(out, "\"TTL\" : {}", self.ttl);
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header_fields(self.header.as_ref())
            .always("ID", self.id)
            .always("TTL", self.ttl)
            .always("Error", json::text(&self.error));
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_bytes(self.header.as_ref())
    }
}

impl Printable for Revoked {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(out, "lease {:016x} revoked", self.0);
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.1.header.as_ref(), out);
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        Some(Object::new().header(self.1.header.as_ref()).end())
    }
}

impl Printable for LeaseKeepAliveResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(
            out,
            "lease {:016x} keepalived with TTL({})",
            self.id,
            self.ttl
        );
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        line!(out, "\"ID\" : {}", printer.lease(self.id));
        line!(out, "\"TTL\" : {}", self.ttl);
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header_fields(self.header.as_ref())
            .always("ID", self.id)
            .always("TTL", self.ttl);
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_bytes(self.header.as_ref())
    }
}

/// Keys are there only if they were asked for.
impl Printable for (LeaseTimeToLiveResponse, bool) {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        let (lease, with_keys) = self;
        let id = format!("lease {:016x}", lease.id);
        if lease.granted_ttl == 0 && lease.ttl == -1 {
            line!(out, "{id} already expired");
            return;
        }
        let (granted, remaining) = (lease.granted_ttl, lease.ttl);
        let text = format!("{id} granted with TTL({granted}s), remaining({remaining}s)");
        let mut text = text.into_bytes();
        if *with_keys {
            text.extend_from_slice(b", attached keys([");
            text.extend_from_slice(&lease.keys.join(&b' '));
            text.extend_from_slice(b"])");
        }
        out.line(&text);
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        let lease = &self.0;
        printer.header(lease.header.as_ref(), out);
        line!(out, "\"ID\" : {}", printer.lease(lease.id));
        line!(out, "\"TTL\" : {}", lease.ttl);
        line!(out, "\"GrantedTTL\" : {}", lease.granted_ttl);
        for key in &lease.keys {
            line!(out, "\"Key\" : {}", go::quote(key));
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let lease = &self.0;
        let keys: Vec<String> = lease.keys.iter().map(|key| json::bytes(key)).collect();
        let object = Object::new()
            .header_fields(lease.header.as_ref())
            .always("id", lease.id)
            .always("ttl", lease.ttl)
            .always("granted-ttl", lease.granted_ttl)
            .always("keys", json::nullable(&keys));
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_bytes(self.0.header.as_ref())
    }
}

impl Printable for LeaseLeasesResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(out, "found {} leases", self.leases.len());
        for lease in &self.leases {
            line!(out, "{:016x}", lease.id);
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        for lease in &self.leases {
            line!(out, "\"ID\" : {}", printer.lease(lease.id));
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let ids = self.leases.iter().map(|lease| lease.id);
        let leases: Vec<String> = ids.map(|id| Object::new().always("id", id).end()).collect();
        let object = Object::new()
            .header_fields(self.header.as_ref())
            .always("leases", json::list(&leases));
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_bytes(self.header.as_ref())
    }
}
