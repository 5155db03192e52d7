//! The lookups and conditional writes that the `keys` suite runs on every system.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::time::Instant;

use crate::benchmark_framework::Measurements;

/// Number of requests in flight when a rate is measured.
pub(super) const CONCURRENCY: u32 = 64;
pub(super) const VALUE: Bytes = Bytes::from_static(&[b'x'; 100]);
/// A prime that scatters consecutive lookups over the keys.
const KEY_STRIDE: u64 = 2_654_435_761;

/// A key-value store that contains the keys [`key_name`]`(0..keys)`.
pub(super) trait KeyValueStore {
    /// Returns the revision of the key. Fails if the key is absent.
    async fn get(&self, key: String) -> Result<u64>;

    /// Writes [`VALUE`] and returns the new revision. Fails unless the key is at `revision`.
    async fn put_if(&self, key: String, revision: u64) -> Result<u64>;
}

pub(super) fn key_name(number: u64) -> String {
    format!("key-{number:010}")
}

/// Measures the lookup rate and the conditional write rate for `duration` each, and the latency of single
/// lookups for a third of it.
pub(super) async fn measure(
    store: &impl KeyValueStore,
    keys: u32,
    duration: Duration,
) -> Result<Measurements> {
    // Warms up the connections and caches.
    look_up(store, keys, CONCURRENCY, duration / 5).await?;
    let (alone, _) = look_up(store, keys, 1, duration / 3).await?;
    let (loaded, lookup_rate) = look_up(store, keys, CONCURRENCY, duration).await?;
    Ok(Measurements::from([
        ("p50", quantile_ms(&alone, 0.5)),
        ("p99", quantile_ms(&alone, 0.99)),
        ("lookups", lookup_rate),
        ("p99_loaded", quantile_ms(&loaded, 0.99)),
        ("writes", write_conditionally(store, duration).await?),
    ]))
}

/// Looks up scattered keys. Returns the latencies in microseconds, and the lookups per second.
pub(super) async fn look_up(
    store: &impl KeyValueStore,
    keys: u32,
    concurrency: u32,
    duration: Duration,
) -> Result<(Histogram<u64>, f64)> {
    let (started_at, keys) = (Instant::now(), u64::from(keys));
    let worker = async |index: u32| {
        let (mut latencies, mut number) = (Vec::new(), keys * u64::from(index) / u64::from(concurrency));
        while latencies.is_empty() || started_at.elapsed() < duration {
            number = (number + KEY_STRIDE) % keys;
            let sent_at = Instant::now();
            store.get(key_name(number)).await?;
            latencies.push(u64::try_from(sent_at.elapsed().as_micros())?);
        }
        anyhow::Ok(latencies)
    };
    let latencies = try_join_all((0..concurrency).map(worker)).await?.concat();
    let rate = latencies.len() as f64 / started_at.elapsed().as_secs_f64();
    let mut histogram = Histogram::new(3)?;
    latencies.into_iter().try_for_each(|micros| histogram.record(micros))?;
    Ok((histogram, rate))
}

pub(super) fn quantile_ms(latencies: &Histogram<u64>, quantile: f64) -> f64 {
    latencies.value_at_quantile(quantile) as f64 / 1e3
}

/// Each worker updates a key of its own, conditional on its previous write. Returns the writes per second.
async fn write_conditionally(store: &impl KeyValueStore, duration: Duration) -> Result<f64> {
    let started_at = Instant::now();
    let worker = async |index: u32| {
        let key = key_name(index.into());
        let (mut revision, mut writes) = (store.get(key.clone()).await?, 0.0);
        loop {
            let written = store.put_if(key.clone(), revision).await?;
            ensure!(written > revision, "the revision of {key} went from {revision} to {written}");
            (revision, writes) = (written, writes + 1.0);
            if started_at.elapsed() >= duration {
                return Ok(writes);
            }
        }
    };
    let writes: f64 = try_join_all((0..CONCURRENCY).map(worker)).await?.into_iter().sum();
    Ok(writes / started_at.elapsed().as_secs_f64())
}
