//! Compiles `protos/*.proto` into the files of `src/generated/`, without needing `protoc`.
//!
//! The files are checked in, so that a build needs no generator. After a change of `protos/`:
//! `UPDATE_GENERATED=1 cargo test -p proto --test protocol generated`.
#![allow(
    clippy::disallowed_methods,
    reason = "the generator reads and writes files"
)]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, error::Error, fs};

use proto::methods::{self, Method};
use protox::prost_reflect::prost::Message as _;
use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use protox::prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, MethodDescriptorProto,
};

/// The other files are imported by these.
const ROOTS: [&str; 9] = [
    "raft_internal.proto",
    "leasepb.proto",
    "walpb.proto",
    "snappb.proto",
    "v3lockpb.proto",
    "v3electionpb.proto",
    "health.proto",
    "reflection_v1alpha.proto",
    "quoratepb.proto",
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

/// Fields that only etcd 3.8 sends. The JSON gateway omits them, because strict clients reject them.
const NOT_IN_JSON: [(&str, &str); 4] = [
    (".etcdserverpb.ResponseHeader", "leader_id"),
    (".etcdserverpb.DefragmentResponse", "header"),
    (".etcdserverpb.MoveLeaderResponse", "header"),
    (".etcdserverpb.SnapshotResponse", "header"),
];

const HEAD: &str = "// Generated from protos/ by tests/protocol/generated.rs. Do not edit.\n";

#[test]
fn the_generated_files_are_current() -> Result<(), Box<dyn Error>> {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/generated");
    if env::var_os("UPDATE_GENERATED").is_some() {
        fs::remove_dir_all(&kept)?;
        fs::create_dir(&kept)?;
        generate(&kept)?;
    }
    let fresh = tempfile::tempdir()?;
    generate(fresh.path())?;
    let (kept, fresh) = (contents(&kept)?, contents(fresh.path())?);
    let mut names = kept.keys().chain(fresh.keys());
    let stale = names.find(|name| kept.get(*name) != fresh.get(*name));
    assert_eq!(stale, None, "run this test with UPDATE_GENERATED=1");
    Ok(())
}

#[test]
fn the_table_of_methods_is_what_the_services_declare() {
    let row = |method: &Method| {
        let info = method.info();
        let (client, server) = (info.kind.client_streams(), info.kind.server_streams());
        format!("{} {client} {server}\n", info.path)
    };
    let table: String = methods::ALL.iter().map(row).collect();
    assert_eq!(table, methods(&compile()));
}

fn compile() -> FileDescriptorSet {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("protos");
    protox::compile(ROOTS, [folder]).expect("valid files")
}

fn contents(folder: &Path) -> std::io::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read(entry.path())?);
    }
    Ok(files)
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let files = compile();
    fs::write(out.join("schema.rs"), Schema::of(&files).write())?;
    fs::write(out.join("descriptors.rs"), descriptors(&files, out)?)?;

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
        .out_dir(out)
        .compile_fds(files)?;

    for (name, code) in contents(out)? {
        let path = out.join(name);
        if path.extension().is_some_and(|extension| extension == "rs") {
            fs::write(path, [HEAD.as_bytes(), &code].concat())?;
        }
    }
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
    for file in &files.file {
        let bare = FileDescriptorProto {
            // Comments and positions in the text.
            source_code_info: None,
            ..file.clone()
        };
        let stored = file
            .name()
            .replace('/', ".")
            .replace(".proto", ".descriptor");
        fs::write(out.join(&stored), bare.encode_to_vec())?;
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
             descriptor: include_bytes!({stored:?}) }},\n",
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
                if !NOT_IN_JSON.contains(&(name.as_str(), field.name())) {
                    text += &self.field(field);
                }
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
