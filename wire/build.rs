//! Generates the gRPC code from `proto/` with the pure-Rust `protox` compiler, so `protoc` need not be
//! installed.

use std::error::Error;
use std::path::{Path, PathBuf};

/// The files of the public schema, which gRPC reflection also serves.
const PUBLIC_PROTOS: &[&str] = &[
    "altair/v1/common.proto",
    "altair/v1/broker.proto",
    "altair/v1/admin.proto",
    "altair/v1/cron.proto",
    "altair/v1/group.proto",
    "altair/v1/key_batch.proto",
    "altair/v1/key_listing.proto",
    "altair/v1/mirror.proto",
    "altair/v1/mirror_source.proto",
    "altair/v1/provisioning.proto",
    "altair/v1/queue.proto",
    "altair/v1/schema.proto",
    "altair/v1/scrub.proto",
    "altair/v1/security.proto",
    "altair/v1/backup.proto",
    "altair/v1/transaction.proto",
];
/// The files of the inter-broker schema, which gRPC reflection never exposes.
const INTERNAL_PROTOS: [&str; 1] = ["altair/internal/v1/query.proto"];
/// The frozen list of messages that Rust programs can build with struct literals, one per line. Every other public
/// message is `#[non_exhaustive]`, so that it can gain fields.
const EXHAUSTIVE_MESSAGES: &str = include_str!("exhaustive-messages.txt");

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=proto");
    if std::env::var_os("CARGO_FEATURE_GRPC").is_none() {
        return Ok(());
    }
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let public = protox::Compiler::new(["proto"])?
        .include_imports(true)
        .include_source_info(true)
        .open_files(PUBLIC_PROTOS)?
        .file_descriptor_set();
    std::fs::write(out.join("altair.v1.bin"), encode_without_comments(public.clone()))?;
    generate(public, &out)?;
    generate(protox::compile(INTERNAL_PROTOS, ["proto"])?, &out)?;
    let file = out.join("altair.v1.rs");
    let code = add_default_methods(&share_unary_code(&std::fs::read_to_string(&file)?));
    Ok(std::fs::write(file, code)?)
}

/// Gives every method of the server traits a body that returns `UNIMPLEMENTED`, so that an implementation still
/// compiles after its service has gained a method. tonic's `generate_default_stubs` would also remove the
/// associated types of streaming methods, which existing implementations define.
fn add_default_methods(generated: &str) -> String {
    // The methods of clients are `pub`, so only those of the traits start like this.
    const METHOD_START: &str = "\n        async fn ";
    const BODY: &str = r#" { drop(request); Err(tonic::Status::unimplemented("this server does not implement the method")) }"#;
    let mut methods = generated.split(METHOD_START);
    let mut code = methods.next().unwrap_or_default().to_owned();
    for method in methods {
        code += METHOD_START;
        code += &method.replacen(';', BODY, 1);
    }
    code
}

/// Redirects the generated unary methods to `src/unary_call.rs`. If a later tonic generates different text, the
/// code still works, and the compiler reports that module as unused.
fn share_unary_code(generated: &str) -> String {
    const TYPED_CODEC: &str = "crate::codec::GrpcCodec::default()";
    // Every method creates its codec, and then makes its call.
    let mut methods = generated.split(TYPED_CODEC);
    let mut code = methods.next().unwrap_or_default().to_owned();
    for method in methods {
        let redirected =
            method.replace("self.inner.unary(", "crate::unary_call::send(&mut self.inner, ").replace(
                "grpc.unary(method,",
                "crate::unary_call::serve(&mut grpc, crate::unary_call::untyped(method),",
            );
        code += if redirected == method { TYPED_CODEC } else { "crate::unary_call::UntypedCodec" };
        code += &redirected;
    }
    code
}

fn generate(files: prost_types::FileDescriptorSet, out: &Path) -> Result<(), Box<dyn Error>> {
    let mut builder = tonic_prost_build::configure();
    let public_files = files.file.iter().filter(|file| file.package() == "altair.v1");
    for message in public_files.flat_map(|file| &file.message_type) {
        let name = message.name();
        if !EXHAUSTIVE_MESSAGES.lines().any(|line| line == name) {
            builder = builder.message_attribute(format!(".altair.v1.{name}"), "#[non_exhaustive]");
        }
    }
    builder
        // Use `Bytes` so that record batches are zero-copy slices of the received message.
        .bytes(".")
        // Use `BTreeMap` so that iteration order is deterministic.
        .btree_map(".")
        .codec_path("crate::codec::GrpcCodec")
        .out_dir(out)
        .compile_fds(files)?;
    Ok(())
}

/// Encodes the descriptor set without source comments, which make up half of its size and which reflection
/// clients do not show.
fn encode_without_comments(mut files: prost_types::FileDescriptorSet) -> Vec<u8> {
    for file in &mut files.file {
        file.source_code_info = None;
    }
    prost::Message::encode_to_vec(&files)
}
