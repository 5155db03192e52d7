//! Fuzz target that decodes arbitrary bytes as a Kafka request, and as the responses that a mirror receives.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

libfuzzer_sys::fuzz_target!(|frame: &[u8]| {
    kafka_server::fuzz_request(frame);
    kafka_source::fuzz_response(frame);
});
