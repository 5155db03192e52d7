//! The final read, which reads every replica of every partition in full at the end of a run.

use std::fmt;
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, PinnedBroker};
use futures::StreamExt;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::replica;
use super::spec::TopicTarget;
use super::worker::Place;
use crate::history::{Answer, FinalRead, Op, Recorder};

/// Interval between checks of replicas that have not caught up, and between read attempts.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of concurrent reads: enough to keep three brokers busy, but few enough to fit in memory.
const READS_MAX: usize = 3;

/// Options of the final read.
#[derive(Debug, Clone)]
pub struct FinalReadSpec {
    /// Client configuration for connecting to the cluster.
    pub client: ClientConfig,
    /// The topics of the workload.
    pub topics: Vec<TopicTarget>,
    /// Worker number under which the calls are recorded. The workload must not use it.
    pub worker: u32,
    /// Time allowed for all replicas to reach the leader's end offset, measured from the start of the final
    /// read.
    pub catch_up: Duration,
    /// Time allowed for reading one replica, including retries.
    pub read: Duration,
}

impl FinalReadSpec {
    /// Creates a spec with a 30 s catch-up timeout, a 60 s read timeout per replica, and the highest worker
    /// number.
    pub fn new(client: ClientConfig, topics: Vec<TopicTarget>) -> Self {
        Self {
            client,
            topics,
            worker: (1 << 24) - 2,
            catch_up: Duration::from_secs(30),
            read: Duration::from_secs(60),
        }
    }
}

/// A replica that did not catch up or could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// Topic.
    pub topic: String,
    /// Partition.
    pub partition: u32,
    /// The broker ID, or `None` if the whole partition is affected, for example because it has no leader.
    pub broker: Option<u32>,
    /// True if the cluster reported the replica as in sync. In that case the problem is a violation rather
    /// than a replica that is known to be lagging.
    pub in_sync: bool,
    /// A description of the problem.
    pub what: String,
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)?;
        if let Some(broker) = self.broker {
            let sync = if self.in_sync { "in sync" } else { "not in sync" };
            write!(f, " on broker {broker} ({sync})")?;
        }
        write!(f, ": {}", self.what)
    }
}

/// Summary of the final read. The records themselves are in the history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FinalReads {
    /// Number of replicas that were read.
    pub replicas: u32,
    /// Number of records read, counted once per replica.
    pub records: u64,
    /// Replicas that were not read, or were not read up to the leader's end offset. Empty if there were no
    /// problems.
    pub troubles: Vec<Trouble>,
}

/// Waits until the replicas of every partition have reached the leader's linearizable (quorum-confirmed) end
/// offset, then reads each replica from its log start offset to its high watermark, directly from the broker
/// that hosts it.
///
/// Replicas that lag or do not respond in time are reported as problems. A lagging replica is still read if
/// the cluster reports it as in sync. A lagging replica outside the ISR is not read, and neither is a
/// partition whose leader cannot confirm its end offset, because their contents are not final.
///
/// Call this after all faults are healed and the workload has stopped, because end offsets keep moving while
/// records are written.
///
/// # Errors
/// Fails if no broker returns the replica metadata within `catch_up_timeout`.
///
/// # Cancel safety
/// Dropping the future leaves calls without an outcome in the history, which counts as unknown.
pub async fn final_read(spec: &FinalReadSpec, recorder: &Recorder) -> Result<FinalReads, ClientError> {
    let client = Client::start(spec.client.clone())?;
    let places = Place::all(&spec.topics);
    let deadline = Instant::now() + spec.catch_up;
    let (replicas, troubles) = loop {
        let found = look(&client, spec, &places).await;
        let is_late = Instant::now() >= deadline;
        match found {
            Ok((replicas, troubles)) if troubles.is_empty() || is_late => break (replicas, troubles),
            Err(error) if is_late => return Err(error),
            _ => tokio::time::sleep(LOOK_EVERY).await,
        }
    };
    let mut reads = FinalReads { troubles, ..FinalReads::default() };
    let read = replicas.into_iter().map(|replica| read_one(spec, recorder, replica));
    let mut read = futures::stream::iter(read).buffer_unordered(READS_MAX);
    while let Some(outcome) = read.next().await {
        match outcome {
            Ok(records) => {
                reads.replicas += 1;
                reads.records += records;
            }
            Err(trouble) => {
                // This reason is more specific than the lag reported earlier, so it replaces that entry.
                reads.troubles.retain(|known| {
                    (&known.topic, known.partition, known.broker)
                        != (&trouble.topic, trouble.partition, trouble.broker)
                });
                reads.troubles.push(trouble);
            }
        }
    }
    Ok(reads)
}

/// A replica to read.
struct Replica<'a> {
    place: &'a Place,
    broker: u32,
    in_sync: bool,
    pinned: PinnedBroker,
    /// The partition's end offset, as confirmed by its leader.
    end: u64,
}

type Found<'a> = (Vec<Replica<'a>>, Vec<Trouble>);

/// Returns the replicas that can be read, and the problems of those that have not reached their leader's end
/// offset.
async fn look<'a>(
    client: &Client,
    spec: &FinalReadSpec,
    places: &'a [Place],
) -> Result<Found<'a>, ClientError> {
    let names = spec.topics.iter().map(|topic| topic.name.clone()).collect();
    let answer = client.admin().metadata(names).await?;
    let looks = places.iter().map(|place| look_at(client, &answer, place));
    let mut found = Found::default();
    for (replicas, troubles) in join_all(looks).await {
        found.0.extend(replicas);
        found.1.extend(troubles);
    }
    Ok(found)
}

async fn look_at<'a>(client: &Client, cluster: &pb::GetMetadataResponse, place: &'a Place) -> Found<'a> {
    const LATEST: pb::partition_offset_query::At = pb::partition_offset_query::At::Latest(true);
    let of_no_use = |what: &str| (Vec::new(), vec![trouble(place, None, what)]);
    let pinned = |broker: u32| {
        let found = cluster.brokers.iter().find(|found| found.id == broker && !found.grpc_address.is_empty());
        found.map(|found| client.pinned(&*found.grpc_address))
    };
    let topic = cluster.topics.iter().find(|topic| *topic.name == *place.topic && topic.error.is_none());
    let partition =
        topic.and_then(|topic| topic.partitions.iter().find(|found| found.partition == place.part));
    let Some(partition) = partition else { return of_no_use("the partition is not in the cluster metadata") };
    let Some(leader) = partition.leader.and_then(pinned) else {
        return of_no_use("the partition has no leader");
    };
    let end = match replica::bound(&leader, place, LATEST, true).await {
        Ok(end) => end,
        Err(error) => return of_no_use(&format!("the leader failed to confirm the end offset: {error}")),
    };
    let (mut replicas, mut troubles) = Found::default();
    for broker in partition.replicas.iter().copied() {
        let in_sync = partition.isr.contains(&broker);
        let Some(pinned) = pinned(broker) else {
            troubles.push(trouble(place, Some((broker, in_sync)), "the broker's address is unknown"));
            continue;
        };
        let behind = match replica::bound(&pinned, place, LATEST, false).await {
            Ok(own) if own == end => None,
            Ok(own) => Some(format!("the replica's high watermark is {own}, but the leader's is {end}")),
            Err(error) => Some(error.to_string()),
        };
        if behind.is_none() || in_sync {
            replicas.push(Replica { place, broker, in_sync, pinned, end });
        }
        troubles.extend(behind.map(|what| trouble(place, Some((broker, in_sync)), &what)));
    }
    (replicas, troubles)
}

/// Reads one replica into the history and returns its record count.
async fn read_one(spec: &FinalReadSpec, recorder: &Recorder, replica: Replica<'_>) -> Result<u64, Trouble> {
    let Replica { place, broker, in_sync, pinned, end } = replica;
    let in_trouble = |what: String| trouble(place, Some((broker, in_sync)), &what);
    let deadline = Instant::now() + spec.read;
    loop {
        let op = FinalRead { topic: place.topic.clone(), part: place.part, replica: broker };
        let call = recorder.invoke(spec.worker, Op::FinalRead(op));
        let error = match tokio::time::timeout_at(deadline, replica::content(&pinned, place)).await {
            // The replica had reached the end offset a moment ago, so it must have been replaced by a new
            // one, perhaps because this read detected corruption. Retry, and accept its contents if it still
            // lags at the deadline.
            Ok(Ok(content)) if content.hw < end && Instant::now() + LOOK_EVERY < deadline => {
                let what = format!(
                    "the replica's high watermark dropped to {}, but the leader's is {end}",
                    content.hw
                );
                ApiError::new(ErrorCode::NotReady, what)
            }
            Ok(Ok(content)) => {
                let records = content.recs.len() as u64;
                recorder.ok(call, Answer::FinalRead(content));
                return Ok(records);
            }
            Ok(Err(error)) => error,
            Err(_elapsed) => {
                recorder.fail(call, "timeout");
                return Err(in_trouble(format!("reading the replica timed out after {:?}", spec.read)));
            }
        };
        recorder.fail(call, error.code.name());
        if !may_pass(&error) || Instant::now() + LOOK_EVERY >= deadline {
            return Err(in_trouble(error.to_string()));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns true for errors that a retry may resolve: connection failures, replicas being reassigned, or a
/// changed log start offset.
fn may_pass(error: &ApiError) -> bool {
    error.code.retriable() || error.code == ErrorCode::OffsetOutOfRange
}

fn trouble(place: &Place, broker: Option<(u32, bool)>, what: &str) -> Trouble {
    Trouble {
        topic: place.topic.to_string(),
        partition: place.part,
        broker: broker.map(|(broker, _)| broker),
        in_sync: broker.is_none_or(|(_, in_sync)| in_sync),
        what: what.to_owned(),
    }
}
