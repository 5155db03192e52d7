//! The benchmark workload: generates records, sends them at the target rate and collects the results.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::{Acks, Delivery, DeliveryError, Producer, ProducerConfig, ProducerRecord};
use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::args::{Scenario, Writing};
use super::measure::{Meter, Tally, Window};
use crate::context::millis;
use crate::exit::Failure;

/// Maximum number of pending acknowledgements per channel; sending blocks at the limit. This is more than the
/// number of small records that fit in the SDK's buffer.
const LANE_DEPTH: usize = 64 << 10;
/// Timer delay up to this limit is attributed to the local timer and excluded from the measured latency.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Number of distinct keys in a keyed workload.
const KEYS: usize = 64;
/// Record sizes of the realistic scenario: mostly small, some large.
const MIXED_SIZES: [usize; 8] = [120, 250, 250, 400, 700, 1_024, 2_048, 16_384];
/// Length of the `LatencyStamp` at the start of each value in an end-to-end run.
const STAMP_BYTES: usize = 16;

/// The workload of one producer.
#[derive(Debug, Clone)]
pub(super) struct Load {
    topic: Arc<str>,
    /// Number of partitions, which are filled round-robin, one batch at a time. `None` partitions by key.
    partitions: Option<u32>,
    sizes: Vec<usize>,
    /// Bytes to send to one partition before moving to the next.
    batch_bytes: usize,
    /// Interval between two records. `None` sends as fast as possible.
    pace: Option<Duration>,
    /// Incompressible random bytes from which values are sliced.
    noise: Bytes,
    stamp: Option<Stamp>,
}

/// Encodes the scheduled send time and a run ID at the start of each value in an end-to-end run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    begun: Instant,
    nonce: u64,
}

impl Stamp {
    /// Creates a stamp for a run that starts now.
    pub(super) fn now() -> Self {
        Self { begun: Instant::now(), nonce: u64::from(std::process::id()) }
    }

    /// Encodes the nanoseconds from the start of the run to `due`, followed by the nonce. Both are
    /// little-endian.
    fn at(self, due: Instant) -> [u8; STAMP_BYTES] {
        let nanos = u64::try_from((due - self.begun).as_nanos()).unwrap_or(u64::MAX);
        let mut stamp = [0; STAMP_BYTES];
        stamp[..8].copy_from_slice(&nanos.to_le_bytes());
        stamp[8..].copy_from_slice(&self.nonce.to_le_bytes());
        stamp
    }

    /// Decodes the scheduled send time from a value. Returns `None` if the record belongs to another run.
    pub(super) fn due(self, value: &[u8]) -> Option<Instant> {
        let (nanos, rest) = value.split_first_chunk::<8>()?;
        let (nonce, _) = rest.split_first_chunk::<8>()?;
        (u64::from_le_bytes(*nonce) == self.nonce)
            .then(|| self.begun + Duration::from_nanos(u64::from_le_bytes(*nanos)))
    }
}

impl Load {
    /// Creates the workload for one of the `args.producers` producers, which share `rate` equally.
    pub(super) fn new(topic: &str, partitions: u32, writing: &Writing, rate: u32) -> Result<Self, Failure> {
        let size = usize::try_from(writing.record_size).unwrap_or(usize::MAX);
        if size > wire::limits::MESSAGE_BYTES_MAX {
            return Err(Failure::usage(
                format!("record size of {size} bytes exceeds the maximum request size"),
                format!("--record-size must be at most {} bytes", wire::limits::MESSAGE_BYTES_MAX),
            ));
        }
        let pace =
            (rate > 0).then(|| Duration::from_secs_f64(f64::from(writing.producers) / f64::from(rate)));
        Ok(Self {
            topic: Arc::from(topic),
            partitions: Some(partitions),
            sizes: vec![size],
            batch_bytes: usize::try_from(writing.batch_size).unwrap_or(usize::MAX),
            pace,
            noise: noise(size.max(1 << 16) * 2),
            stamp: None,
        })
    }

    /// Applies a predefined scenario.
    pub(super) fn scenario(mut self, scenario: Scenario, producers: u32) -> Self {
        let every = |rate: f64| Some(Duration::from_secs_f64(f64::from(producers) / rate));
        match scenario {
            Scenario::Size => {}
            Scenario::Time => {
                self.sizes = vec![256];
                self.pace = every(10.0);
            }
            Scenario::Realistic => {
                self.partitions = None;
                self.sizes = MIXED_SIZES.to_vec();
                self.pace = every(2_000.0);
            }
        }
        self
    }

    /// Prefixes every value with `stamp`.
    pub(super) fn stamped(self, stamp: Stamp) -> Self {
        Self { stamp: Some(stamp), ..self }
    }

    /// Returns true if records are sent at a fixed rate.
    pub(super) fn is_paced(&self) -> bool {
        self.pace.is_some()
    }

    /// Returns the number of channels, one per partition or key. Within a channel, acknowledgements arrive in
    /// send order.
    fn lanes(&self) -> usize {
        self.partitions.map_or(KEYS, |partitions| partitions as usize)
    }

    fn record(&self, lane: usize, number: u64, due: Instant) -> ProducerRecord {
        let at = usize::try_from(number % (1 << 15)).unwrap_or(0);
        let size = self.sizes[at % self.sizes.len()];
        let value = match self.stamp {
            None => self.noise.slice(at..at + size),
            Some(stamp) => {
                let mut value = BytesMut::with_capacity(size.max(STAMP_BYTES));
                value.extend_from_slice(&stamp.at(due));
                value.extend_from_slice(&self.noise[..size.saturating_sub(STAMP_BYTES)]);
                value.freeze()
            }
        };
        let record = ProducerRecord::new(Arc::clone(&self.topic), value);
        match self.partitions {
            Some(_) => record.partition(u32::try_from(lane).unwrap_or(0)),
            None => record.key(format!("key-{lane}")),
        }
    }
}

/// Generates incompressible bytes that are the same in every run (xorshift64).
fn noise(len: usize) -> Bytes {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut bytes = BytesMut::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.freeze()
}

/// Builds the SDK producer configuration from the command-line arguments.
pub(super) fn producer_config(writing: &Writing) -> ProducerConfig {
    let bytes = |size: u64| u32::try_from(size).unwrap_or(u32::MAX);
    let defaults = ProducerConfig::default();
    ProducerConfig {
        acks: acks(writing),
        batch_size: bytes(writing.batch_size),
        linger_ms: millis(writing.linger),
        max_in_flight: writing.in_flight,
        compression: writing.compression,
        // The SDK requires that a full batch fits in one request.
        max_request_bytes: defaults.max_request_bytes.max(bytes(writing.batch_size)),
        ..defaults
    }
}

fn acks(writing: &Writing) -> Acks {
    match writing.acks.as_str() {
        "none" | "0" => Acks::None,
        "leader" | "1" => Acks::Leader,
        _ => Acks::All,
    }
}

/// When to stop sending.
#[derive(Debug, Clone, Copy)]
pub(super) enum Until {
    /// Stop at the end of the measurement window.
    WindowEnds,
    /// Stop after this many bytes have been sent.
    Bytes(u64),
}

/// Parameters for one run of a workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Course<'a> {
    pub(super) window: Window,
    pub(super) until: Until,
    pub(super) meter: &'a Meter,
}

/// A record in flight: its scheduled send time, its size and its pending acknowledgement.
type Sent = (Instant, usize, Delivery);

/// Sends `load` and waits for all acknowledgements.
///
/// # Errors
/// Fails if the SDK rejects a record.
pub(super) async fn send(producer: &Producer, load: &Load, course: Course<'_>) -> Result<Tally, Failure> {
    let (inlets, outlets): (Vec<_>, Vec<_>) = (0..load.lanes()).map(|_| mpsc::channel(LANE_DEPTH)).unzip();
    let receipts = join_all(outlets.into_iter().map(|outlet| receive(outlet, course)));
    let sending = async {
        let sent = send_all(producer, load, course, inlets).await;
        // Ignore the flush result: failed records are counted from their individual delivery results.
        let _told = producer.flush().await;
        sent
    };
    let (sent, tallies) = tokio::join!(sending, receipts);
    sent?;
    Ok(tallies.iter().fold(Tally::default(), Tally::merge))
}

async fn send_all(
    producer: &Producer,
    load: &Load,
    course: Course<'_>,
    inlets: Vec<mpsc::Sender<Sent>>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let (mut number, mut lane, mut in_lane, mut total) = (0_u64, 0, 0, 0);
    loop {
        let due = match load.pace {
            None => Instant::now(),
            Some(pace) => wait_until(begun + pace.mul_f64(number as f64)).await,
        };
        let over = match course.until {
            Until::WindowEnds => due >= course.window.to,
            Until::Bytes(bytes) => total >= bytes,
        };
        if over {
            return Ok(());
        }
        let record = load.record(lane, number, due);
        let bytes = record.value.as_ref().map_or(0, Bytes::len);
        let delivery = producer.send(record).await.map_err(|error| Failure::Api(error.into_api()))?;
        // The channel is closed only if its receiver panicked, in which case there is nothing to report to.
        let _ = inlets[lane].send((due, bytes, delivery)).await;
        number += 1;
        total += bytes as u64;
        in_lane += bytes;
        if in_lane >= load.batch_bytes || load.is_paced() {
            lane = (lane + 1) % inlets.len();
            in_lane = 0;
        }
    }
}

/// Sleeps until `due` and returns the instant from which the record's latency is measured. Timer jitter is
/// excluded. A longer delay is included, because it means that the cluster held up the sender.
async fn wait_until(due: Instant) -> Instant {
    tokio::time::sleep_until(due).await;
    let now = Instant::now();
    if now - due <= TIMER_SLACK { now } else { due }
}

/// Collects the acknowledgements of one channel.
async fn receive(mut lane: mpsc::Receiver<Sent>, course: Course<'_>) -> Tally {
    let Course { window, meter, .. } = course;
    let mut tally = Tally::default();
    while let Some((due, bytes, delivery)) = lane.recv().await {
        match delivery.await {
            Ok(_) => {
                let now = Instant::now();
                meter.count(1, bytes as u64);
                if window.holds(now) {
                    tally.records += 1;
                    tally.bytes += bytes as u64;
                }
                if window.holds(due) {
                    tally.times.add(now - due);
                }
            }
            Err(DeliveryError::Failed(_)) => tally.failed += 1,
            Err(DeliveryError::Unknown(_)) => tally.unknown += 1,
        }
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(size: u64, scenario: Option<Scenario>) -> Load {
        let writing = Writing {
            record_size: size,
            batch_size: 4_096,
            linger: Duration::from_millis(5),
            in_flight: 5,
            acks: "all".to_owned(),
            compression: wire::record::Compression::None,
            producers: 2,
        };
        let load =
            Load::new("t", 3, &writing, 1_000).unwrap_or_else(|_| panic!("the workload should be valid"));
        scenario.map_or(load.clone(), |scenario| load.scenario(scenario, 2))
    }

    #[test]
    fn two_producers_share_the_rate() {
        assert_eq!(load(10, None).pace, Some(Duration::from_millis(2)));
        assert_eq!(load(10, Some(Scenario::Time)).pace, Some(Duration::from_millis(200)));
    }

    #[test]
    fn values_have_their_size_and_their_stamp() {
        let load = load(100_000, None);
        for number in [0, 1, 32_767, 32_768, u64::MAX] {
            assert_eq!(load.record(1, number, Instant::now()).value.map(|value| value.len()), Some(100_000));
        }
        let (stamp, due) = (Stamp::now(), Instant::now());
        let stamped = load.stamped(stamp).record(2, 7, due);
        let value = stamped.value.unwrap_or_default();
        assert_eq!((value.len(), stamp.due(&value)), (100_000, Some(due)));
        assert_eq!(Stamp { nonce: 0, ..stamp }.due(&value), None);
        assert_eq!(stamp.due(&value[..15]), None);
        assert_eq!(stamped.partition, Some(2));
    }

    #[test]
    fn realistic_records_have_keys_and_mixed_sizes() {
        let load = load(10, Some(Scenario::Realistic));
        let sizes: std::collections::BTreeSet<_> = (0..64)
            .map(|number| load.record(5, number, Instant::now()).value.map(|value| value.len()))
            .collect();
        assert!(sizes.len() > 4);
        assert_eq!(load.record(5, 0, Instant::now()).key.as_deref(), Some(&b"key-5"[..]));
    }
}
