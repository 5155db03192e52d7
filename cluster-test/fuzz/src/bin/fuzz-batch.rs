//! Fuzz target that decodes arbitrary bytes as the records of a batch, with each codec.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

use wire::ids::LeaderEpoch;
use wire::record::{DecompressedBatch, filler};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut batch = [&filler(0..1, LeaderEpoch(0)), bytes].concat();
    let length = u32::try_from(batch.len() - 12).unwrap_or(0);
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    // The low byte of the record count.
    batch[60] = 1;
    for codec in 0..5 {
        batch[22] = codec;
        let [first, second] = [(); 2].map(|()| DecompressedBatch::new(&batch).ok());
        let records = [&first, &second].map(|batch| batch.as_ref().map(DecompressedBatch::records));
        assert!(records[0] == records[1], "the result must not depend on a reused buffer");
        let _ = first.map(|batch| batch.keys(|_| {}));
    }
});
