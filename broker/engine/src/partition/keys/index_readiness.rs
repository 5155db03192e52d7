//! Tracks the replicas whose key index is too far behind to serve lookups: the local ones for health, and the
//! followers for the choice of a new leader. Elections ignore both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use futures::future::{BoxFuture, join_all};
use prost::Message;
use tokio::time::{Instant, sleep};
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, Offset, RaftGroupId};

use super::broker_key_index::PeerIndexReport;
use super::index_state::KeyIndexBuild;
use super::indexed_replicas::unindexed_start;
use super::key_search::{MAX_SCAN_BYTES, bytes_to_end};
use crate::metadata::feature_level::KEY_INDEX_READINESS;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::raft::{Hello, PeerService};

/// The ID of this service in the peer RPC protocol.
const INDEX_PROGRESS_SERVICE: u8 = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// An index is reported once it has been behind for this long.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// The request and the response of the service. The tags never change.
#[derive(Clone, PartialEq, Eq, Message)]
struct IndexProgress {
    #[prost(uint64, repeated, tag = "1")]
    groups: Vec<u64>,
    /// In a response, the first offset of each group that is not indexed.
    #[prost(uint64, repeated, tag = "2")]
    offsets: Vec<u64>,
}

struct IndexProgressService(Weak<PartitionManagerContext>);

impl PeerService for IndexProgressService {
    fn handle(&self, _from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = self.0.upgrade();
        Box::pin(async move {
            let shared = shared.ok_or("the broker is stopping")?;
            let request = IndexProgress::decode(body).map_err(|error| error.to_string())?;
            let replicas =
                request.groups.iter().filter_map(|group| shared.replicas.get_by_group(RaftGroupId(*group)));
            let (groups, offsets) =
                replicas.map(|replica| (replica.group().0, unindexed_start(&replica).0)).unzip();
            Ok(IndexProgress { groups, offsets }.encode_to_vec().into())
        })
    }
}

/// Serves the progress of this broker's index, and checks all indexes. While no replica is indexed, it only waits.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>) {
    let service = Arc::new(IndexProgressService(Arc::downgrade(&shared)));
    shared.groups.peers().register_service(INDEX_PROGRESS_SERVICE, service);
    let mut indexed = shared.key_index.replicas.subscribe();
    loop {
        let replicas = indexed.borrow_and_update().clone();
        let behind = replicas.iter().filter(|replica| is_index_behind(replica));
        let previous = locked(&shared.key_index.behind_since).clone();
        let since = |group| (group, previous.get(&group).copied().unwrap_or_else(Instant::now));
        let behind_since = behind.map(|replica| since(replica.group())).collect_map();
        *locked(&shared.key_index.behind_since) = behind_since;
        poll_followers(&shared, &replicas).await;
        if !replicas.is_empty() {
            sleep(CHECK_INTERVAL).await;
        } else if indexed.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the replicas whose index has been behind for some time, or `None` if there is none.
pub(crate) fn lasting_build(shared: &PartitionManagerContext) -> Option<KeyIndexBuild> {
    let (mut build, behind_since) =
        (KeyIndexBuild::default(), locked(&shared.key_index.behind_since).clone());
    for (group, _) in behind_since.iter().filter(|(_, since)| since.elapsed() >= REPORT_AFTER) {
        let Some(replica) = shared.replicas.get_by_group(*group) else { continue };
        build.replicas += 1;
        build.leaders += u64::from(replica.is_leader());
        build.remaining_records += replica.last_stable_offset().0.saturating_sub(unindexed_start(&replica).0);
    }
    (build.replicas > 0).then_some(build)
}

/// True if the replica has a key index, and too many unindexed records to serve lookups.
pub(crate) fn is_index_behind(replica: &Replica) -> bool {
    replica.cleanup_policy().has_key_index
        && exceeds_scan(replica, unindexed_start(replica), replica.last_stable_offset())
}

/// True if the follower of `leader` on `broker` needs an index to serve lookups, and has not reported one. A broker
/// that is too old to report counts as ready.
pub(crate) fn lacks_index(shared: &PartitionManagerContext, leader: &Replica, broker: BrokerId) -> bool {
    let is_reported = |hello: Arc<Hello>| {
        let reports = locked(&shared.key_index.peers);
        let report = reports.get(&broker).filter(|report| report.process_id == hello.process_id);
        hello.feature_level < KEY_INDEX_READINESS
            || report.is_some_and(|report| report.ready.contains(&leader.group()))
    };
    needs_index(leader) && !shared.groups.peers().hello(broker).is_some_and(is_reported)
}

/// A lookup scans a small log, so it needs no index.
fn needs_index(replica: &Replica) -> bool {
    replica.cleanup_policy().has_key_index && exceeds_scan(replica, Offset(0), replica.last_stable_offset())
}

fn exceeds_scan(replica: &Replica, start: Offset, end: Offset) -> bool {
    let (core, start) = (replica.core(), start.max(replica.log_start()));
    start < end && bytes_to_end(core, start).saturating_sub(bytes_to_end(core, end)) > MAX_SCAN_BYTES
}

/// Sends one request to each broker that follows a large indexed partition which this broker leads.
async fn poll_followers(shared: &PartitionManagerContext, replicas: &[Arc<Replica>]) {
    let (image, mut followed) = (shared.metadata.image(), BTreeMap::<BrokerId, BTreeMap<u64, _>>::new());
    for replica in replicas.iter().filter(|replica| replica.is_leader() && needs_index(replica)) {
        let Some((_, partition)) = image.group(replica.group()) else { continue };
        for follower in partition.all_replicas().filter(|follower| follower.broker != shared.broker) {
            let leader = (replica.as_ref(), replica.last_stable_offset());
            followed.entry(follower.broker).or_default().insert(replica.group().0, leader);
        }
    }
    let reports =
        join_all(followed.iter().map(|(broker, leaders)| poll_broker(shared, *broker, leaders))).await;
    *locked(&shared.key_index.peers) = reports.into_iter().flatten().collect_map();
}

/// A follower's index is compared with the leader's log as of the request, because the follower's own log can be behind.
async fn poll_broker(
    shared: &PartitionManagerContext,
    broker: BrokerId,
    leaders: &BTreeMap<u64, (&Replica, Offset)>,
) -> Option<(BrokerId, PeerIndexReport)> {
    let peers = shared.groups.peers();
    let process_id =
        peers.hello(broker).filter(|hello| hello.feature_level >= KEY_INDEX_READINESS)?.process_id;
    let request = IndexProgress { groups: leaders.keys().copied().collect(), offsets: Vec::new() };
    let response =
        peers.call(broker, INDEX_PROGRESS_SERVICE, request.encode_to_vec().into(), REQUEST_TIMEOUT);
    let IndexProgress { groups, offsets } = IndexProgress::decode(response.await.ok()?).ok()?;
    let ready = groups.into_iter().zip(offsets).filter(|(group, offset)| {
        leaders.get(group).is_some_and(|(leader, end)| !exceeds_scan(leader, Offset(*offset), *end))
    });
    let ready = BTreeSet::from_iter(ready.map(|(group, _)| RaftGroupId(group)));
    Some((broker, PeerIndexReport { process_id, ready }))
}
