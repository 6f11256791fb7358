//! Compiles `protos/*.proto` into Rust, without needing `protoc`.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script reads its environment and writes its output"
)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, error::Error, fs};

use protox::prost_reflect::prost::Message as _;
use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use protox::prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, MethodDescriptorProto,
};

/// The other files are imported by these.
const ROOTS: [&str; 8] = [
    "raft_internal.proto",
    "leasepb.proto",
    "walpb.proto",
    "snappb.proto",
    "v3lockpb.proto",
    "v3electionpb.proto",
    "health.proto",
    "reflection_v1alpha.proto",
];

/// Messages that carry passwords, their hashes, or tokens.
const SECRET: [&str; 6] = [
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".etcdserverpb.InternalAuthenticateRequest",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=protos");
    let out = PathBuf::from(env::var("OUT_DIR")?);

    let files = protox::compile(ROOTS, ["protos"])?;

    // For a test that compares the table in `src/methods.rs` with the services in `protos/`.
    fs::write(out.join("methods.txt"), methods(&files))?;
    fs::write(out.join("schema.rs"), Schema::of(&files).write())?;
    let descriptors = descriptors(&files, &out)?;
    fs::write(out.join("descriptors.rs"), descriptors)?;

    prost_build::Config::new()
        // `Bytes` fields share the decoder's input instead of copying it.
        .bytes(["."])
        // Iteration order must not depend on a random hasher, as it would with `HashMap`.
        .btree_map(["."])
        // This message is large and occurs only in old logs. Without the box it would double the
        // size of every request.
        .boxed(".etcdserverpb.InternalRaftRequest.v2")
        // `src/debug.rs` implements `Debug` for these, without the secrets.
        .skip_debug(SECRET)
        .out_dir(&out)
        .compile_fds(files)?;
    Ok(())
}

/// One line for each method: its full path, then whether the client and the server stream.
fn methods(files: &FileDescriptorSet) -> String {
    let mut text = String::new();
    for file in &files.file {
        for service in &file.service {
            for method in &service.method {
                text += &format!(
                    "/{}.{}/{} {} {}\n",
                    file.package(),
                    service.name(),
                    method.name(),
                    method.client_streaming(),
                    method.server_streaming()
                );
            }
        }
    }
    text
}

/// The table of `src/descriptors.rs`. Its descriptors are files of their own.
fn descriptors(files: &FileDescriptorSet, out: &Path) -> Result<String, Box<dyn Error>> {
    let mut text = "static FILES: &[File] = &[\n".to_owned();
    for (index, file) in files.file.iter().enumerate() {
        let bare = FileDescriptorProto {
            // Comments and positions in the text.
            source_code_info: None,
            ..file.clone()
        };
        fs::write(
            out.join(format!("{index}.descriptor")),
            bare.encode_to_vec(),
        )?;
        let package = file.package();
        let mut symbols = Vec::new();
        for service in &file.service {
            let service_name = format!("{package}.{}", service.name());
            let method =
                |method: &MethodDescriptorProto| format!("{service_name}.{}", method.name());
            symbols.extend(service.method.iter().map(method));
            symbols.push(service_name);
        }
        let kinds = file.enum_type.iter();
        symbols.extend(kinds.map(|kind| format!("{package}.{}", kind.name())));
        for message in &file.message_type {
            collect_names(package, message, &mut symbols);
        }
        text += &format!(
            "File {{ name: {:?}, imports: &{:?}, symbols: &{symbols:?}, \
             descriptor: include_bytes!(concat!(env!(\"OUT_DIR\"), \"/{index}.descriptor\")) }},\n",
            file.name(),
            file.dependency,
        );
    }
    Ok(text + "];\n")
}

/// Adds the full names of a message and of everything declared in it.
fn collect_names(scope: &str, message: &DescriptorProto, names: &mut Vec<String>) {
    let name = format!("{scope}.{}", message.name());
    let kinds = message.enum_type.iter();
    names.extend(kinds.map(|kind| format!("{name}.{}", kind.name())));
    for inner in &message.nested_type {
        collect_names(&name, inner, names);
    }
    names.push(name);
}

/// Collects the tables of `src/schema.rs`: the messages that methods receive and return.
#[derive(Default)]
struct Schema<'a> {
    messages: BTreeMap<String, &'a DescriptorProto>,
    enums: BTreeMap<String, &'a EnumDescriptorProto>,
    /// The names of the messages in the table, in its order.
    order: Vec<String>,
    /// The same for the values of enumerations.
    enum_order: Vec<String>,
    /// Request and response of each method, as indexes in `order`.
    methods: Vec<(usize, usize)>,
}

impl<'a> Schema<'a> {
    fn of(files: &'a FileDescriptorSet) -> Self {
        let mut schema = Schema::default();
        for file in &files.file {
            let package = format!(".{}", file.package());
            for message in &file.message_type {
                schema.declare(&package, message);
            }
            for kind in &file.enum_type {
                schema
                    .enums
                    .insert(format!("{package}.{}", kind.name()), kind);
            }
        }
        for service in files.file.iter().flat_map(|file| &file.service) {
            for method in &service.method {
                let request = index_of(&mut schema.order, method.input_type());
                let response = index_of(&mut schema.order, method.output_type());
                schema.methods.push((request, response));
            }
        }
        schema
    }

    fn declare(&mut self, scope: &str, message: &'a DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for kind in &message.enum_type {
            self.enums.insert(format!("{name}.{}", kind.name()), kind);
        }
        for inner in &message.nested_type {
            self.declare(&name, inner);
        }
        self.messages.insert(name, message);
    }

    fn write(mut self) -> String {
        let mut text = "static MESSAGES: &[Message] = &[\n".to_owned();
        let mut done = 0;
        while let Some(name) = self.order.get(done).cloned() {
            let message = self.messages[&name];
            let oneofs = message.oneof_decl.iter().map(|oneof| oneof.name());
            let oneofs: Vec<String> = oneofs
                .map(|oneof| format!("{}.{oneof}", &name[1..]))
                .collect();
            text += &format!("Message {{ oneofs: &{oneofs:?}, fields: &[\n");
            for field in &message.field {
                text += &self.field(field);
            }
            text += "] },\n";
            done += 1;
        }
        text += "];\nstatic ENUMS: &[&[(i32, &str)]] = &[\n";
        for name in &self.enum_order {
            let values = self.enums[name].value.iter();
            let values: Vec<_> = values.map(|value| (value.number(), value.name())).collect();
            text += &format!("&{values:?},\n");
        }
        text + &format!(
            "];\nstatic METHODS: &[(usize, usize)] = &{:?};\n",
            self.methods
        )
    }

    fn field(&mut self, field: &FieldDescriptorProto) -> String {
        let kind = match field.r#type() {
            Type::Message => {
                let index = index_of(&mut self.order, field.type_name());
                format!("Message({index})")
            }
            Type::Enum => {
                let index = index_of(&mut self.enum_order, field.type_name());
                format!("Enum({index})")
            }
            other => format!("{other:?}"),
        };
        format!(
            "Field {{ number: {}, name: {:?}, json_name: {:?}, kind: Kind::{kind}, is_list: {}, oneof: {:?} }},\n",
            field.number(),
            field.name(),
            field.json_name(),
            field.label() == Label::Repeated,
            field.oneof_index,
        )
    }
}

fn index_of(order: &mut Vec<String>, name: &str) -> usize {
    order
        .iter()
        .position(|known| known == name)
        .unwrap_or_else(|| {
            order.push(name.to_owned());
            order.len() - 1
        })
}
