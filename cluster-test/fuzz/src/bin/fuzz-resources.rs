//! Fuzz target that parses arbitrary bytes as a resource file.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = resources::file::parse("input", bytes);
});
