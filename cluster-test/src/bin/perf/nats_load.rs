//! Reproduces the workloads of `altair-cli bench` on NATS JetStream, with one stream per partition over a
//! single connection.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::context::{ContextBuilder, PublishAckFuture};
use async_nats::jetstream::{self};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::select_all;
use hdrhistogram::Histogram;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::contest::Figures;
use super::nats::{Servers, Sync, stream_config};
use cluster_test::harness::cpu_seconds;

const PARTITIONS: usize = 12;
/// Maximum number of unacknowledged messages over all streams.
const IN_FLIGHT: usize = 8_192;
const WARMUP: Duration = Duration::from_secs(2);
/// Warm-up time for full-speed writes, on every system. Until a log starts to reuse its files, the disk is
/// partly busy creating them.
pub(super) const WARMUP_UNDER_LOAD: Duration = Duration::from_secs(8);
/// Time after which a missing ack or message is considered lost.
const PATIENCE: Duration = Duration::from_secs(30);
/// Number of bytes that are written before the consume benchmark starts.
const PRELOAD: u64 = 256 << 20;
/// Number of messages that a consumer requests per pull.
const ASKED: usize = 2_000;
const MIB: f64 = 1024.0 * 1024.0;

/// Parameters of a publish workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    /// Message size in bytes.
    pub(super) size: usize,
    /// Messages per second, or `None` to publish at full speed.
    pub(super) rate: Option<u32>,
    /// Whether a consumer tails the streams while messages are published.
    pub(super) is_read: bool,
}

impl Default for Load {
    /// Messages of 1 KiB at full speed, without a consumer.
    fn default() -> Self {
        Self { size: 1 << 10, rate: None, is_read: false }
    }
}

/// The start time of a workload and the interval in which it is measured.
#[derive(Debug, Clone, Copy)]
struct Window {
    begun: Instant,
    from: Instant,
    to: Instant,
    /// Total number of messages of a fixed-rate workload, all of which the consumer reads. `None` at full
    /// speed.
    total: Option<u64>,
}

/// Runs a publish workload. Reports end-to-end latency for a fixed rate, and ack latency at full speed.
///
/// # Errors
/// Fails if a server fails, or if an ack or a message times out.
pub(super) async fn publish(sync: Sync, load: Load, span: Duration) -> Result<Figures> {
    let servers = Servers::start(sync).await?;
    let (writer, reader) = (context(&servers).await?, context(&servers).await?);
    streams(&writer).await?;
    let messages = match load.is_read {
        true => Some(readers(&reader, DeliverPolicy::New).await?),
        false => None,
    };
    let begun = Instant::now();
    let from = begun + if load.rate.is_some() { WARMUP } else { WARMUP_UNDER_LOAD };
    let to = from + span;
    let total = load.rate.map(|rate| u64::from(rate) * (to - begun).as_secs());
    let window = Window { begun, from, to, total };
    let (send, acked) = mpsc::channel(IN_FLIGHT);
    let cost = async {
        tokio::time::sleep_until(window.from).await;
        let before = spent(&servers)?;
        tokio::time::sleep_until(window.to).await;
        Ok::<f64, anyhow::Error>(spent(&servers)? - before)
    };
    let ((), acked, arrived, spent) = tokio::try_join!(
        publish_all(&writer, load, window, send),
        acks(acked, window),
        read(messages, window),
        cost
    )?;
    ensure!(acked.count > 0, "NATS did not acknowledge any message");
    let times = if load.rate.is_some() { &arrived } else { &acked };
    let bytes = acked.count as f64 * load.size as f64;
    Ok(Figures::from([
        ("mib", bytes / span.as_secs_f64() / MIB),
        ("arrived_mib", arrived.count as f64 * load.size as f64 / span.as_secs_f64() / MIB),
        ("records", acked.count as f64 / span.as_secs_f64()),
        ("p50", times.quantile_ms(0.5)),
        ("p99", times.quantile_ms(0.99)),
        ("cpu", spent / (bytes / 1e9)),
        ("rss", servers.rss_bytes()? / MIB),
    ]))
}

/// Preloads messages and measures how fast they are read, with one consumer per stream and no acks.
///
/// # Errors
/// Fails if a server fails or a message times out.
pub(super) async fn consume(size: usize) -> Result<Figures> {
    let servers = Servers::start(Sync::Default).await?;
    let context = context(&servers).await?;
    streams(&context).await?;
    let (value, count) = (Bytes::from(vec![7; size]), PRELOAD / size as u64);
    let mut waiting: VecDeque<PublishAckFuture> = VecDeque::new();
    for number in 0..count {
        waiting.push_back(context.publish(subject(number), value.clone()).await?);
        while waiting.len() >= IN_FLIGHT {
            waiting.pop_front().context("no pending ack")?.await?;
        }
    }
    for ack in waiting {
        ack.await?;
    }
    let mut messages = readers(&context, DeliverPolicy::All).await?;
    let (before, begun) = (spent(&servers)?, Instant::now());
    let mut bytes = 0;
    for _ in 0..count {
        bytes += next(&mut messages).await?.payload.len();
    }
    let took = begun.elapsed().as_secs_f64();
    Ok(Figures::from([
        ("mib", bytes as f64 / took / MIB),
        ("records", count as f64 / took),
        ("cpu", (spent(&servers)? - before) / (bytes as f64 / 1e9)),
    ]))
}

/// A message count and a latency histogram in microseconds.
struct Tally {
    count: u64,
    times: Histogram<u64>,
}

impl Tally {
    fn new() -> Result<Self> {
        Ok(Self { count: 0, times: Histogram::new_with_bounds(1, 600_000_000, 3)? })
    }

    fn add(&mut self, time: Duration) {
        self.count += 1;
        self.times.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1));
    }

    fn quantile_ms(&self, quantile: f64) -> f64 {
        self.times.value_at_quantile(quantile) as f64 / 1e3
    }
}

type Sent = (Instant, PublishAckFuture);

/// Publishes the workload and passes the pending acks to `ack_sender`. At a fixed rate, each message starts
/// with its send time, in nanoseconds since the start of the workload.
async fn publish_all(
    context: &jetstream::Context,
    load: Load,
    window: Window,
    send: mpsc::Sender<Sent>,
) -> Result<()> {
    let value = Bytes::from(vec![7; load.size]);
    for number in 0..window.total.unwrap_or(u64::MAX) {
        let value = match load.rate {
            None if Instant::now() >= window.to => break,
            None => value.clone(),
            Some(rate) => {
                let due = window.begun + (Duration::from_secs(1) / rate).mul_f64(number as f64);
                tokio::time::sleep_until(due).await;
                let mut value = BytesMut::zeroed(load.size);
                let nanos = u64::try_from(window.begun.elapsed().as_nanos())?;
                value
                    .get_mut(..8)
                    .context("the message is too small for a timestamp")?
                    .copy_from_slice(&nanos.to_le_bytes());
                value.freeze()
            }
        };
        let ack = context.publish(subject(number), value).await?;
        // The receiver is dropped when an ack fails. That failure is the error to report, so ignore this one.
        let _ = send.send((Instant::now(), ack)).await;
    }
    Ok(())
}

/// Reads all messages of a fixed-rate workload, or reads until the measurement window ends at full speed.
async fn read(messages: Option<Messages>, window: Window) -> Result<Tally> {
    let mut tally = Tally::new()?;
    let Some(mut messages) = messages else { return Ok(tally) };
    let mut count = 0;
    while window.total.map_or_else(|| Instant::now() < window.to, |total| count < total) {
        let message = next(&mut messages).await?;
        count += 1;
        if window.total.is_none() {
            tally.count += u64::from(Instant::now() >= window.from);
            continue;
        }
        let nanos = message.payload.first_chunk::<8>().context("the message has no timestamp")?;
        let sent = window.begun + Duration::from_nanos(u64::from_le_bytes(*nanos));
        if sent >= window.from {
            tally.add(sent.elapsed());
        }
    }
    Ok(tally)
}

async fn next(messages: &mut Messages) -> Result<jetstream::Message> {
    Ok(tokio::time::timeout(PATIENCE, messages.next())
        .await?
        .context("the message stream ended unexpectedly")??)
}

/// Waits for the acks in publish order and records those that arrive within the measurement window.
async fn acks(mut sent: mpsc::Receiver<Sent>, window: Window) -> Result<Tally> {
    let mut tally = Tally::new()?;
    while let Some((at, ack)) = sent.recv().await {
        ack.await?;
        if (window.from..window.to).contains(&Instant::now()) {
            tally.add(at.elapsed());
        }
    }
    Ok(tally)
}

async fn context(servers: &Servers) -> Result<jetstream::Context> {
    let client = servers.connect().await?;
    Ok(ContextBuilder::new()
        .timeout(PATIENCE)
        .ack_timeout(PATIENCE)
        .max_ack_inflight(IN_FLIGHT)
        .backpressure_on_inflight(true)
        .build(client))
}

fn subject(number: u64) -> String {
    format!("t{}", number % PARTITIONS as u64)
}

async fn streams(context: &jetstream::Context) -> Result<()> {
    for number in 0..PARTITIONS {
        context.create_stream(stream_config(format!("t{number}"))).await?;
    }
    Ok(())
}

type Messages = futures::stream::SelectAll<pull::Stream>;

/// Creates a pull consumer for every stream and merges their messages.
async fn readers(context: &jetstream::Context, deliver_policy: DeliverPolicy) -> Result<Messages> {
    let mut all = Vec::new();
    for number in 0..PARTITIONS {
        let config = pull::Config { deliver_policy, ack_policy: AckPolicy::None, ..pull::Config::default() };
        let consumer = context.create_consumer_on_stream(config, format!("t{number}")).await?;
        all.push(consumer.stream().max_messages_per_batch(ASKED).messages().await?);
    }
    Ok(select_all(all))
}

/// Returns the CPU time that the servers and this process have used, in seconds.
fn spent(servers: &Servers) -> Result<f64> {
    Ok(servers.cpu_seconds()? + cpu_seconds("self")?)
}
