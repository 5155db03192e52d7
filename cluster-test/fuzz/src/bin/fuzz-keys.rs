//! Fuzz target that parses arbitrary bytes as a key file, an S3 response,
//! the header of a sealed object, a key listing's cursor and a worker's status.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    object_storage::fuzz_response(bytes);
    let _ = encryption::RootKeys::parse(bytes);
    let _ = encryption::redact_keys(&String::from_utf8_lossy(bytes));
    let _ = encryption::sealed::key_id(bytes);
    api::fuzz_key_cursor(bytes);
    let _ = String::from_utf8_lossy(bytes).parse::<wire::worker_status::WorkerStatus>();
});
