//! The calls of `protobuf-build` that raft-proto's build script makes, implemented without `protoc`.
//!
//! The published crate bundles no `protoc` for Apple Silicon, and rejects current releases of it.
//! The workspace substitutes this crate with `[patch.crates-io]`; see decision 0001.

use std::path::PathBuf;
use std::{env, fs};

use protobuf_codegen_pure::{Codegen, Customize};

/// Generates Rust modules from `.proto` files. Errors are panics, which fail the build script.
#[derive(Default)]
pub struct Builder(Codegen);

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the `.proto` files in `dir` to the inputs.
    pub fn search_dir_for_protos(&mut self, dir: &str) -> &mut Self {
        let entries = fs::read_dir(dir).expect("the input directory is readable");
        let paths = entries.map(|entry| entry.expect("the input directory is readable").path());
        let protos = paths.filter(|path| path.extension() == Some("proto".as_ref()));
        self.0.inputs(protos);
        self
    }

    /// Adds directories to the search path for imports.
    pub fn includes(&mut self, dirs: &[String]) -> &mut Self {
        self.0.includes(dirs);
        self
    }

    /// Does nothing: the parser embeds Google's files and `rustproto.proto`.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes one module per input, and `mod.rs`, to `$OUT_DIR/protos`.
    pub fn generate(&mut self) {
        let dir = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&dir).expect("OUT_DIR is writable");
        let options = Customize {
            gen_mod_rs: Some(true),
            ..Customize::default()
        };
        let generated = self.0.out_dir(dir).customize(options).run();
        generated.expect("the .proto files are valid");
    }
}
