//! The benchmark workload: generates records, sends them at the target rate and collects the results.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::{Acks, Delivery, DeliveryError, Producer, ProducerConfig, ProducerRecord};
use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::args::{ProducerTuningArgs, WorkloadPreset};
use super::statistics::{BenchRecordStats, LiveThroughputDisplay, MeasurementWindow};
use crate::context::millis;
use crate::exit_codes::CommandFailure;

/// Maximum number of pending record groups per channel; sending blocks at the limit.
const ACK_CHANNEL_CAPACITY: usize = 64 << 10;
/// At full speed, small records are timed in groups of up to this size, because timing each one would cost as much as
/// sending it. Each record gets the latency from its group's first send to its group's last acknowledgement.
const GROUP_BYTES_MAX: usize = 4 << 10;
const GROUP_RECORDS_MAX: usize = 32;
/// Timer delay up to this limit is attributed to the local timer and excluded from the measured latency.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Number of distinct keys in a keyed workload.
const KEY_COUNT: usize = 64;
/// Record sizes of the realistic scenario: mostly small, some large.
const MIXED_SIZES: [usize; 8] = [120, 250, 250, 400, 700, 1_024, 2_048, 16_384];
/// Length of the `SendTimeStampCodec` at the start of each value in an end-to-end run.
const STAMP_BYTES: usize = 16;

/// The workload of one producer.
#[derive(Debug, Clone)]
pub(super) struct ProducerWorkload {
    topic: Arc<str>,
    /// Number of partitions, which are filled round-robin: one batch at a time, or one record at a time at a
    /// fixed rate. `None` partitions by key.
    partitions: Option<u32>,
    sizes: Vec<usize>,
    /// Bytes to send to one partition before moving to the next.
    batch_bytes: usize,
    /// Interval between two records. `None` sends as fast as possible.
    send_interval: Option<Duration>,
    /// Incompressible random bytes from which values are sliced.
    random_bytes: Bytes,
    stamp: Option<SendTimeStampCodec>,
}

/// Encodes the scheduled send time and a run ID at the start of each value in an end-to-end run.
#[derive(Debug, Clone, Copy)]
pub(super) struct SendTimeStampCodec {
    started_at: Instant,
    nonce: u64,
}

impl SendTimeStampCodec {
    /// Creates a stamp for a run that starts now.
    pub(super) fn now() -> Self {
        Self { started_at: Instant::now(), nonce: u64::from(std::process::id()) }
    }

    /// Encodes the nanoseconds from the start of the run to `due`, followed by the nonce. Both are
    /// little-endian.
    fn encode(self, due: Instant) -> [u8; STAMP_BYTES] {
        let nanos = u64::try_from((due - self.started_at).as_nanos()).unwrap_or(u64::MAX);
        let mut stamp = [0; STAMP_BYTES];
        stamp[..8].copy_from_slice(&nanos.to_le_bytes());
        stamp[8..].copy_from_slice(&self.nonce.to_le_bytes());
        stamp
    }

    /// Decodes the scheduled send time from a value. Returns `None` if the record belongs to another run.
    pub(super) fn decode(self, value: &[u8]) -> Option<Instant> {
        let (nanos, rest) = value.split_first_chunk::<8>()?;
        let (nonce, _) = rest.split_first_chunk::<8>()?;
        (u64::from_le_bytes(*nonce) == self.nonce)
            .then(|| self.started_at + Duration::from_nanos(u64::from_le_bytes(*nanos)))
    }
}

impl ProducerWorkload {
    /// Creates the workload for one of the `args.producers` producers, which share `rate` equally.
    pub(super) fn new(
        topic: &str,
        partitions: u32,
        args: &ProducerTuningArgs,
        rate: u32,
    ) -> Result<Self, CommandFailure> {
        let size = usize::try_from(args.record_size).unwrap_or(usize::MAX);
        if size > wire::limits::MESSAGE_BYTES_MAX {
            return Err(CommandFailure::usage(
                format!("record size of {size} bytes exceeds the maximum request size"),
                format!("--record-size must be at most {} bytes", wire::limits::MESSAGE_BYTES_MAX),
            ));
        }
        let send_interval =
            (rate > 0).then(|| Duration::from_secs_f64(f64::from(args.producers) / f64::from(rate)));
        Ok(Self {
            topic: Arc::from(topic),
            partitions: Some(partitions),
            sizes: vec![size],
            batch_bytes: usize::try_from(args.batch_size).unwrap_or(usize::MAX),
            send_interval,
            random_bytes: random_bytes(size.max(1 << 16) * 2),
            stamp: None,
        })
    }

    /// Applies a predefined scenario.
    pub(super) fn with_scenario(mut self, with_scenario: WorkloadPreset, producers: u32) -> Self {
        let interval_for = |rate: f64| Some(Duration::from_secs_f64(f64::from(producers) / rate));
        match with_scenario {
            WorkloadPreset::Size => {}
            WorkloadPreset::Time => {
                self.sizes = vec![256];
                self.send_interval = interval_for(10.0);
            }
            WorkloadPreset::Realistic => {
                self.partitions = None;
                self.sizes = MIXED_SIZES.to_vec();
                self.send_interval = interval_for(2_000.0);
            }
        }
        self
    }

    /// Prefixes every value with `stamp`.
    pub(super) fn with_stamp(self, stamp: SendTimeStampCodec) -> Self {
        Self { stamp: Some(stamp), ..self }
    }

    /// Returns true if records are sent at a fixed rate.
    pub(super) fn is_rate_limited(&self) -> bool {
        self.send_interval.is_some()
    }

    /// Returns the number of channels, one per partition or key. Within a channel, acknowledgements arrive in
    /// send order.
    fn channel_count(&self) -> usize {
        self.partitions.map_or(KEY_COUNT, |partitions| partitions as usize)
    }

    /// Returns the maximum number of records that are timed together.
    fn group_len(&self) -> usize {
        match self.sizes[..] {
            [size] if !self.is_rate_limited() => (GROUP_BYTES_MAX / size.max(1)).clamp(1, GROUP_RECORDS_MAX),
            _ => 1,
        }
    }

    fn record(&self, channel: usize, sequence: u64, due: Instant) -> ProducerRecord {
        let index = usize::try_from(sequence % (1 << 15)).unwrap_or(0);
        let size = self.sizes[index % self.sizes.len()];
        let value = match self.stamp {
            None => self.random_bytes.slice(index..index + size),
            Some(stamp) => {
                let mut value = BytesMut::with_capacity(size.max(STAMP_BYTES));
                value.extend_from_slice(&stamp.encode(due));
                value.extend_from_slice(&self.random_bytes[..size.saturating_sub(STAMP_BYTES)]);
                value.freeze()
            }
        };
        let record = ProducerRecord::new(Arc::clone(&self.topic), value);
        match self.partitions {
            Some(_) => record.partition(u32::try_from(channel).unwrap_or(0)),
            None => record.key(format!("key-{channel}")),
        }
    }
}

/// Generates incompressible bytes that are the same in every run (xorshift64).
fn random_bytes(len: usize) -> Bytes {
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
pub(super) fn producer_config(args: &ProducerTuningArgs) -> ProducerConfig {
    let bytes = |size: u64| u32::try_from(size).unwrap_or(u32::MAX);
    let defaults = ProducerConfig::default();
    ProducerConfig {
        acks: acks(args),
        batch_size: bytes(args.batch_size),
        linger_ms: millis(args.linger),
        max_in_flight: args.in_flight,
        compression: args.compression,
        // The SDK requires that a full batch fits in one request.
        max_request_bytes: defaults.max_request_bytes.max(bytes(args.batch_size)),
        ..defaults
    }
}

fn acks(args: &ProducerTuningArgs) -> Acks {
    match args.acks.as_str() {
        "none" | "0" => Acks::None,
        "leader" | "1" => Acks::Leader,
        _ => Acks::All,
    }
}

/// When to stop sending.
#[derive(Debug, Clone, Copy)]
pub(super) enum StopCondition {
    /// Stop at the end of the measurement window.
    WindowEnds,
    /// Stop after this many bytes have been sent.
    Bytes(u64),
}

/// Parameters for one run of a workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkloadRunParams<'a> {
    pub(super) window: MeasurementWindow,
    pub(super) until: StopCondition,
    pub(super) meter: &'a LiveThroughputDisplay,
}

/// Consecutive records in flight: their scheduled send time, and the size and pending acknowledgement of each.
type InFlightGroup = (Instant, Vec<(usize, Delivery)>);

/// Sends `load` and waits for all acknowledgements.
///
/// # Errors
/// Fails if the SDK rejects a record.
pub(super) async fn send(
    producer: &Producer,
    load: &ProducerWorkload,
    run: WorkloadRunParams<'_>,
) -> Result<BenchRecordStats, CommandFailure> {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (0..load.channel_count()).map(|_| mpsc::channel(ACK_CHANNEL_CAPACITY)).unzip();
    let receipts = join_all(receivers.into_iter().map(|receiver| collect_acks(receiver, run)));
    let sending = async {
        let sent = send_all(producer, load, run, senders).await;
        // Ignore the flush result: failed records are counted from their individual delivery results.
        let _flush_result = producer.flush().await;
        sent
    };
    let (sent, channel_stats) = tokio::join!(sending, receipts);
    sent?;
    Ok(channel_stats.iter().fold(BenchRecordStats::default(), BenchRecordStats::merge))
}

async fn send_all(
    producer: &Producer,
    load: &ProducerWorkload,
    run: WorkloadRunParams<'_>,
    senders: Vec<mpsc::Sender<InFlightGroup>>,
) -> Result<(), CommandFailure> {
    let (started_at, group_len) = (Instant::now(), load.group_len());
    let (mut sequence, mut channel, mut channel_bytes, mut total) = (0_u64, 0, 0, 0);
    loop {
        let due = match load.send_interval {
            None => Instant::now(),
            Some(send_interval) => wait_until(started_at + send_interval.mul_f64(sequence as f64)).await,
        };
        let finished = match run.until {
            StopCondition::WindowEnds => due >= run.window.to,
            StopCondition::Bytes(bytes) => total >= bytes,
        };
        if finished {
            return Ok(());
        }
        let mut group = Vec::with_capacity(group_len);
        for _ in 0..group_len {
            let record = load.record(channel, sequence, due);
            let bytes = record.value.as_ref().map_or(0, Bytes::len);
            let delivery =
                producer.send(record).await.map_err(|error| CommandFailure::Api(error.into_api()))?;
            group.push((bytes, delivery));
            sequence += 1;
            total += bytes as u64;
            channel_bytes += bytes;
            if channel_bytes >= load.batch_bytes
                || matches!(run.until, StopCondition::Bytes(max) if total >= max)
            {
                break;
            }
        }
        // The channel is closed only if its receiver panicked, in which case there is nothing to report to.
        let _ = senders[channel].send((due, group)).await;
        if channel_bytes >= load.batch_bytes || load.is_rate_limited() {
            channel = (channel + 1) % senders.len();
            channel_bytes = 0;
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
async fn collect_acks(
    mut channel: mpsc::Receiver<InFlightGroup>,
    run: WorkloadRunParams<'_>,
) -> BenchRecordStats {
    let WorkloadRunParams { window, meter, .. } = run;
    let mut stats = BenchRecordStats::default();
    while let Some((due, group)) = channel.recv().await {
        let (mut records, mut bytes) = (0, 0);
        for (size, delivery) in group {
            match delivery.await {
                Ok(_) => (records, bytes) = (records + 1, bytes + size as u64),
                Err(DeliveryError::Failed(_)) => stats.failed += 1,
                Err(DeliveryError::Unknown(_)) => stats.unknown += 1,
            }
        }
        let now = Instant::now();
        meter.count(records, bytes);
        if window.contains(now) {
            stats.records += records;
            stats.bytes += bytes;
        }
        if window.contains(due) && records > 0 {
            stats.latencies.add_many(now - due, records);
        }
    }
    stats
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(size: u64, scenario: Option<WorkloadPreset>) -> ProducerWorkload {
        let args = ProducerTuningArgs {
            record_size: size,
            batch_size: 4_096,
            linger: Duration::from_millis(5),
            in_flight: 5,
            acks: "all".to_owned(),
            compression: wire::record::Compression::None,
            producers: 2,
        };
        let load = ProducerWorkload::new("t", 3, &args, 1_000)
            .unwrap_or_else(|_| panic!("the workload should be valid"));
        scenario.map_or(load.clone(), |scenario| load.with_scenario(scenario, 2))
    }

    #[test]
    fn two_producers_share_the_rate() {
        assert_eq!(load(10, None).send_interval, Some(Duration::from_millis(2)));
        assert_eq!(load(10, Some(WorkloadPreset::Time)).send_interval, Some(Duration::from_millis(200)));
    }

    #[test]
    fn values_have_the_configured_size_and_a_decodable_stamp() {
        let load = load(100_000, None);
        for sequence in [0, 1, 32_767, 32_768, u64::MAX] {
            assert_eq!(
                load.record(1, sequence, Instant::now()).value.map(|value| value.len()),
                Some(100_000)
            );
        }
        let (stamp, due) = (SendTimeStampCodec::now(), Instant::now());
        let stamped = load.with_stamp(stamp).record(2, 7, due);
        let value = stamped.value.unwrap_or_default();
        assert_eq!((value.len(), stamp.decode(&value)), (100_000, Some(due)));
        assert_eq!(SendTimeStampCodec { nonce: 0, ..stamp }.decode(&value), None);
        assert_eq!(stamp.decode(&value[..15]), None);
        assert_eq!(stamped.partition, Some(2));
    }

    #[test]
    fn realistic_records_have_keys_and_mixed_sizes() {
        let load = load(10, Some(WorkloadPreset::Realistic));
        let sizes: std::collections::BTreeSet<_> = (0..64)
            .map(|sequence| load.record(5, sequence, Instant::now()).value.map(|value| value.len()))
            .collect();
        assert!(sizes.len() > 4);
        assert_eq!(load.record(5, 0, Instant::now()).key.as_deref(), Some(&b"key-5"[..]));
    }
}
