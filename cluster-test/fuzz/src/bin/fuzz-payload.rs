//! Fuzz target that decodes arbitrary bytes with a schema of each format.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

libfuzzer_sys::fuzz_target!(|input: &[u8]| schema_formats::fuzz_payload(input));
