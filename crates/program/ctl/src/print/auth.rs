//! Answers about users and roles.

use prost::Message;
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse,
    AuthUserListResponse, ResponseHeader,
};

use super::json::{self, Object};
use super::{Out, Printable, Printer, line, quoted};
use client::concurrency::end_of_prefix;

/// A change: its description, and the header of the answer, which has nothing else.
pub(crate) struct AuthChanged(pub(crate) String, pub(crate) Option<ResponseHeader>);

impl Printable for AuthChanged {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        out.line(self.0.as_bytes());
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.1.as_ref(), out);
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        Some(Object::new().header(self.1.as_ref()).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All answers with only a header have the same bytes.
        let answer = AuthUserListResponse {
            header: self.1,
            users: Vec::new(),
        };
        Some(answer.encode_to_vec())
    }
}

/// A user with the names of its roles.
pub(crate) struct UserOf(pub(crate) String, pub(crate) AuthUserGetResponse);

impl Printable for UserOf {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(out, "User: {}", self.0);
        let roles = self.1.roles.iter().map(|role| format!(" {role}"));
        line!(out, "Roles:{}", roles.collect::<String>());
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new().header(self.1.header.as_ref());
        Some(object.list("roles", texts(&self.1.roles)).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.1.encode_to_vec())
    }
}

impl Printable for AuthUserListResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        self.users.iter().for_each(|user| out.line(user.as_bytes()));
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new().header(self.header.as_ref());
        Some(object.list("users", texts(&self.users)).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// A role with its permissions.
pub(crate) struct RoleOf(pub(crate) String, pub(crate) AuthRoleGetResponse);

impl Printable for RoleOf {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(out, "Role {}", self.0);
        for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            line!(out, "{title}");
            // Servers before 3.6 do not say that root may do everything.
            if self.0 == "root" && self.1.perm.is_empty() {
                line!(out, "\t[, <open ended>");
            }
            let allows = |perm: &&Permission| [kind, Type::Readwrite].contains(&perm.perm_type());
            for perm in self.1.perm.iter().filter(allows) {
                out.line(&shown(perm));
            }
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.1.header.as_ref(), out);
        for perm in &self.1.perm {
            // With two blanks, as in etcd.
            line!(out, "\"PermType\" :  {}", perm.perm_type().as_str_name());
            line!(out, "\"Key\" : {}", go::quote(&perm.key));
            line!(out, "\"RangeEnd\" : {}", go::quote(&perm.range_end));
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let perm = |perm: &Permission| {
            Object::new()
                .plain("permType", perm.perm_type)
                .bytes("key", &perm.key)
                .bytes("range_end", &perm.range_end)
                .end()
        };
        let perms = self.1.perm.iter().map(perm).collect();
        let object = Object::new().header(self.1.header.as_ref());
        Some(object.list("perm", perms).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.1.encode_to_vec())
    }
}

/// A permission on its line: a key, or a range and the prefix that it is.
fn shown(perm: &Permission) -> Vec<u8> {
    let (key, end) = (&perm.key[..], &perm.range_end[..]);
    let mut line = b"\t".to_vec();
    if end.is_empty() {
        line.extend(key);
        return line;
    }
    line.push(b'[');
    line.extend(key);
    line.extend(b", ");
    match end {
        b"\0" => line.extend(b"<open ended>"),
        end => {
            line.extend(end);
            line.push(b')');
        }
    }
    if !key.is_empty() && end_of_prefix(key) == end {
        line.extend(b" (prefix ");
        line.extend(key);
        line.push(b')');
    }
    line
}

impl Printable for AuthRoleListResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        self.roles.iter().for_each(|role| out.line(role.as_bytes()));
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        let roles = self.roles.iter().map(|role| format!(" {}", quoted(role)));
        line!(out, "\"Roles\" :{}", roles.collect::<String>());
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new().header(self.header.as_ref());
        Some(object.list("roles", texts(&self.roles)).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for AuthStatusResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        line!(out, "Authentication Status: {}", self.enabled);
        line!(out, "AuthRevision: {}", self.auth_revision);
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let object = Object::new()
            .header(self.header.as_ref())
            .plain("enabled", self.enabled)
            .plain("authRevision", self.auth_revision);
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn texts(names: &[String]) -> Vec<String> {
    names.iter().map(|name| json::text(name)).collect()
}
