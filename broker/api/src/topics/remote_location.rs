//! Verifies that all brokers share one remote storage: before a topic becomes tiered, and before the cluster moves to
//! another URL. That move also waits until the new URL has every remote segment.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::metadata::image::Partition;
use engine::metadata::remote_storage::RemoteLocation;
use engine::runtime::{TaskInterval, TaskScope};
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId};

use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, map_read_error};
use crate::topics::TopicLayer;

const CHECK_MARKER: PeerMethod<CheckMarkerRequest, ()> = PeerMethod::control(42);
/// How long a leader may take to list one partition, in request timeouts.
const LISTING_TIMEOUTS: u32 = 120;
/// An operator creates this object in the cluster's directory to switch although segments are lost.
const ACCEPT_MISSING: &str = "accept-missing-segments";

/// Asks a broker whether it has this URL and can read the marker object there.
#[derive(Clone, PartialEq, prost::Message)]
struct CheckMarkerRequest {
    #[prost(string, tag = "1")]
    url: String,
    #[prost(string, tag = "2")]
    name: String,
    /// A partition that the broker must lead, and whose objects must all be there. Older brokers ignore it.
    #[prost(uint64, optional, tag = "3")]
    group: Option<u64>,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<TopicLayer>>) {
    handlers.add(CHECK_MARKER, |api, request| async move { Ok(api.check_store_local(&request).await?) });
}

impl TopicLayer {
    /// Fails unless every live broker reads the marker object. While no topic is tiered, this broker's URL replaces
    /// a stored location that it cannot use. A dry run does not contact the store.
    pub(super) fn prepare_remote_storage(
        &self,
        dry_run: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let (remote, local) = (self.access.deps().partitions.remote_storage(), self.access.broker_id);
            if !remote.is_configured() {
                let message =
                    format!("tiered storage needs remote_storage.url, which is not set on broker {local}");
                return Err(ApiError::new(ErrorCode::InvalidConfig, message)
                    .hint("set remote_storage.url on every broker; see docs/tiered-storage.md"));
            }
            if dry_run {
                return Ok(());
            }
            // Half of the remaining time is left for the change itself.
            let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
            let image = self.access.deps().metadata.image();
            let live: Vec<_> =
                image.brokers.values().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
            if let Some(stored) = &image.remote_storage.location {
                match self.check_marker_on(live.clone(), stored, until).await {
                    Err(error)
                        if error.code == ErrorCode::InvalidConfig
                            && image.remote_location_in_use().is_none() => {}
                    result => return result,
                }
            }
            let location = attribute_to(local, until, remote.write_marker()).await?;
            if let Err(error) = self.check_marker_on(live, &location, until).await {
                // The marker was never registered, so nothing refers to it.
                let store = remote.for_reading()?.store;
                drop(timeout_at(until, store.remove(location.marker_name(image.cluster_id))).await);
                return Err(error);
            }
            remote.register_location(location).await
        })
    }

    async fn check_marker_on(
        &self,
        brokers: Vec<BrokerId>,
        location: &RemoteLocation,
        until: Instant,
    ) -> Result<(), ApiError> {
        let request = &self.check_request(location, None);
        let check = |broker| attribute_to(broker, until, self.check_store_on(broker, request));
        join_all(brokers.into_iter().map(check)).await.into_iter().collect()
    }

    fn check_request(&self, location: &RemoteLocation, group: Option<u64>) -> CheckMarkerRequest {
        let name = location.marker_name(self.access.deps().metadata.image().cluster_id);
        CheckMarkerRequest { url: location.url.clone(), name, group }
    }

    async fn check_store_on(&self, broker: BrokerId, request: &CheckMarkerRequest) -> Result<(), ApiError> {
        if broker == self.access.broker_id {
            return self.check_store_local(request).await;
        }
        let timeout = self.access.deps().env.remote_tuning.request_timeout
            * request.group.map_or(1, |_| LISTING_TIMEOUTS);
        self.routing
            .call_peer_with_timeout(broker, CHECK_MARKER, request, timeout)
            .await
            .map_err(map_read_error)
    }

    async fn check_store_local(&self, request: &CheckMarkerRequest) -> Result<(), ApiError> {
        let partitions = &self.access.deps().partitions;
        partitions.remote_storage().check_marker(&request.url, request.name.clone()).await?;
        let Some(group) = request.group else { return Ok(()) };
        let leader = partitions.by_group(RaftGroupId(group)).filter(|replica| replica.is_leader());
        leader.ok_or_else(no_leader_error)?.require_remote_objects().await
    }

    /// Tries every replica, because the metadata may name an earlier leader.
    async fn check_segments(&self, partition: &Partition, location: &RemoteLocation) -> Result<(), ApiError> {
        let request = self.check_request(location, Some(partition.group.0));
        let brokers: Vec<_> = partition.leader_broker().into_iter().chain(partition.brokers()).collect();
        for broker in brokers {
            match self.check_store_on(broker, &request).await {
                Err(error) if error.code == ErrorCode::NoLeader => {}
                result => return result,
            }
        }
        Err(no_leader_error())
    }

    /// Starts the task that stores a new `remote_storage.url` in the metadata once the objects were moved there.
    pub fn spawn_remote_url_updater(self: &Arc<Self>, tasks: &TaskScope) {
        if !self.access.deps().partitions.remote_storage().is_configured() {
            return;
        }
        let delay = self.access.deps().env.remote_tuning.probe_interval;
        let (interval, state) = (TaskInterval::new(delay).cancel_safe(), (self.clone(), BTreeSet::new()));
        tasks.every("switching the remote storage URL", interval, state, move |(layer, complete)| {
            Box::pin(async move {
                let result = layer.update_remote_url(Instant::now() + delay, complete).await;
                let result = result.inspect_err(
                    |error| tracing::warn!(%error, "cannot switch to the new remote_storage.url"),
                );
                let remote = layer.access.deps().partitions.remote_storage();
                remote.set_switch_blocker(result.err().map(|error| error.message));
                // The status of remote storage reports the blocker.
                Ok(())
            })
        });
    }

    /// `complete` has the partitions that earlier attempts have checked. It is valid only while no broker can upload.
    async fn update_remote_url(
        &self,
        until: Instant,
        complete: &mut BTreeSet<RaftGroupId>,
    ) -> Result<(), ApiError> {
        let checked_before = std::mem::take(complete);
        let deps = self.access.deps();
        let (image, remote) = (deps.metadata.image(), deps.partitions.remote_storage());
        let Some(stored) = image.remote_location_in_use() else { return Ok(()) };
        if stored.url == remote.url() || !deps.metadata.is_leader() {
            return Ok(());
        }
        let moved = RemoteLocation { url: remote.url().to_owned(), marker: stored.marker };
        // Fenced brokers must respond too, because they could still be uploading to the old URL.
        let brokers = image.brokers.keys().copied().collect();
        self.check_marker_on(brokers, &moved, until).await?;
        *complete = checked_before;
        let (store, waiver) = (remote.for_reading()?.store, format!("{}/{ACCEPT_MISSING}", image.cluster_id));
        let is_waived = matches!(timeout_at(until, store.get(waiver.clone())).await, Ok(Ok(_)));
        let topics: Vec<_> = image.topics.values().filter(|topic| topic.is_tiered() && !is_waived).collect();
        for topic in topics {
            for partition in &topic.partitions {
                if !complete.contains(&partition.group) {
                    self.check_segments(partition, &moved).await.map_err(|error| {
                        let message = format!("{}/{}: {}", topic.name, partition.index, error.message);
                        ApiError { message, ..error }
                    })?;
                    complete.insert(partition.group);
                }
            }
        }
        remote.register_location(moved).await?;
        if is_waived && !remote.config.read_only {
            // Otherwise the object would be copied along in the next move.
            drop(tokio::time::timeout(deps.env.remote_tuning.request_timeout, store.remove(waiver)).await);
        }
        tracing::info!(url = remote.url(), "switched to the new remote_storage.url");
        Ok(())
    }
}

fn no_leader_error() -> ApiError {
    ApiError::new(ErrorCode::NoLeader, "the partition has no leader that could check its segments")
}

/// Waits for a broker's request to the store, and names the broker in an error.
async fn attribute_to<T>(
    broker: BrokerId,
    until: Instant,
    request: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let timed_out = |_| Err(ApiError::new(ErrorCode::RemoteStorageUnavailable, "the request timed out"));
    timeout_at(until, request).await.unwrap_or_else(timed_out).map_err(|error| {
        let message = format!("broker {broker} cannot use remote storage: {}", error.message);
        ApiError { message, ..error }.hint(
            "give every broker the same remote_storage.url, and access to that bucket or shared directory",
        )
    })
}
