//! Fuzz target that decodes arbitrary bytes as a Kafka request.

#![no_main]

libfuzzer_sys::fuzz_target!(|frame: &[u8]| kafka_server::fuzz_request(frame));
