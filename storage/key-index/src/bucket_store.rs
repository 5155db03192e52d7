//! Storage for buckets: sled on a real disk, or a map for the simulator and for memory mode.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;

use disk::locked;

use crate::bucket::{ContentDigest, decode_bucket};
use crate::error::KeyIndexError;

/// A map from bucket numbers to encoded buckets. All methods block.
pub(crate) trait BucketStore: Send + Sync {
    /// Returns a bucket, which is empty if it was never written.
    fn get(&self, bucket: u32) -> Result<Vec<u8>, KeyIndexError>;
    fn put(&self, bucket: u32, entries: Vec<u8>) -> Result<(), KeyIndexError>;
    /// Writes all changes to the files, and returns the size of the files in bytes.
    fn flush(&self) -> Result<u64, KeyIndexError>;
}

#[derive(Default)]
pub(crate) struct MemoryBucketStore(Mutex<BTreeMap<u32, Vec<u8>>>);

impl BucketStore for MemoryBucketStore {
    fn get(&self, bucket: u32) -> Result<Vec<u8>, KeyIndexError> {
        Ok(locked(&self.0).get(&bucket).cloned().unwrap_or_default())
    }

    fn put(&self, bucket: u32, entries: Vec<u8>) -> Result<(), KeyIndexError> {
        locked(&self.0).insert(bucket, entries);
        Ok(())
    }

    fn flush(&self) -> Result<u64, KeyIndexError> {
        Ok(0)
    }
}

pub(crate) struct SledBucketStore(sled::Db);

impl SledBucketStore {
    pub(crate) fn open(dir: &Path, cache_bytes: u64) -> Result<Self, KeyIndexError> {
        // Keep sled's flusher thread enabled: only that thread reclaims the space of overwritten values.
        call_sled(|| sled::Config::new().path(dir).cache_capacity(cache_bytes).open()).map(Self)
    }

    /// Reads all buckets and computes their digest.
    pub(crate) fn compute_digest(&self) -> Result<ContentDigest, KeyIndexError> {
        let (mut digest, mut buckets) = (ContentDigest::default(), self.0.iter());
        while let Some((_, bucket)) = call_sled(|| buckets.next().transpose())? {
            decode_bucket(&bucket)?.for_each(|entry| digest.add(&entry));
        }
        Ok(digest)
    }
}

impl BucketStore for SledBucketStore {
    fn get(&self, bucket: u32) -> Result<Vec<u8>, KeyIndexError> {
        Ok(call_sled(|| self.0.get(bucket.to_be_bytes()))?
            .map(|entries| entries.to_vec())
            .unwrap_or_default())
    }

    fn put(&self, bucket: u32, entries: Vec<u8>) -> Result<(), KeyIndexError> {
        call_sled(|| self.0.insert(bucket.to_be_bytes(), entries)).map(drop)
    }

    fn flush(&self) -> Result<u64, KeyIndexError> {
        call_sled(|| self.0.flush().and_then(|_| self.0.size_on_disk()))
    }
}

/// Converts sled's errors and panics. sled panics on some corrupt files, which must not stop the broker.
fn call_sled<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, KeyIndexError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| KeyIndexError::Database(error.to_string())),
        Err(_) => Err(KeyIndexError::Database("sled panicked".to_owned())),
    }
}
