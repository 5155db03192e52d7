//! The broker's health: the `/health` report, the checks behind the health probes, and the `/metrics` output.
//!
//! To add a condition, pass it to [`ComponentHealth::report`] in the check of its component.

mod catch_up;
mod certificate_expiry;
mod clock;
mod component_status;
mod history;
mod last_minute_checks;
mod limits;
mod monitor;
mod remote_storage;
mod storage_sample;
mod stored_data;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use diagnostics::ConditionScope::{Cluster, Local, Peers};
use diagnostics::{Code, HealthCondition, HealthLevel};
use disk::FreeSpaceReserve;
use engine::config::StorageMode;
use engine::metadata::image::{BrokerState, MetadataImage};
use engine::partition::{DiskSpaceState, PartitionHealth};
use engine::raft::PeerLiveness;
use engine::runtime::{TaskSubject, memory_limit, memory_used};
use futures::future::BoxFuture;
use prometheus_client::encoding::text::encode;
use serde_json::json;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, RaftGroupId};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::monitoring::health::last_minute_checks::LastMinuteCounterDeltas;
use crate::routing::describe_brokers::unknown_broker;
use crate::{Api, ApiDependencies, Operation, RequestContext};
use component_status::{format_timestamp, with_partition};
use storage_sample::StorageSample;

pub(crate) use catch_up::CatchUpWait;
pub use certificate_expiry::check_certificate_expiry;
pub use component_status::{ComponentHealth, HealthChange};
pub(crate) use history::HealthHistory;
pub(crate) use last_minute_checks::HealthCounterSnapshots;
pub(crate) use storage_sample::StorageSampler;

/// Producers are throttled once the write-ahead log exceeds this percentage of its size limit.
const WAL_BACKPRESSURE_PERCENT: u64 = 90;

/// A broker is degraded once it hosts this percentage of its replica limit.
const REPLICA_LIMIT_WARNING_PERCENT: u64 = 90;

/// How long `/health` and `/metrics` wait for the disk before they use the previous sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The response body of `/health`.
#[derive(Debug, Clone)]
pub struct HealthReport {
    components: BTreeMap<&'static str, ComponentHealth>,
    timestamp_ms: i64,
    uptime: Duration,
    broker: u32,
    is_secured: bool,
    storage: StorageMode,
}

impl HealthReport {
    /// Returns the health of the least healthy component.
    pub fn overall(&self) -> HealthLevel {
        self.components.values().map(|component| component.health).max().unwrap_or(HealthLevel::Healthy)
    }

    /// Returns true if any component is unhealthy.
    pub fn is_unhealthy(&self) -> bool {
        self.overall() == HealthLevel::Unhealthy
    }

    /// The components by name.
    pub fn components(&self) -> &BTreeMap<&'static str, ComponentHealth> {
        &self.components
    }

    /// The conditions of all components.
    pub fn conditions(&self) -> Vec<&HealthCondition> {
        self.components.values().flat_map(|component| &component.conditions).collect()
    }

    fn component_json(&self, component: &ComponentHealth) -> serde_json::Value {
        json!({
            "status": component.health.name(),
            "message": component.message,
            "details": component.details,
            "rates": component.rates,
            "thresholds": component.thresholds,
            "last_check": format_timestamp(self.timestamp_ms),
            "history": component.history.iter().map(change_json).collect::<Vec<_>>(),
        })
    }

    /// Serializes the report as JSON.
    pub fn to_json(&self) -> serde_json::Value {
        let count = |health| self.components.values().filter(|component| component.health == health).count();
        let components: serde_json::Map<_, _> = self
            .components
            .iter()
            .map(|(name, component)| ((*name).to_owned(), self.component_json(component)))
            .collect();
        json!({
            "status": self.overall().name(),
            "timestamp": format_timestamp(self.timestamp_ms),
            "uptime": humantime::format_duration(Duration::from_secs(self.uptime.as_secs())).to_string(),
            "uptime_seconds": self.uptime.as_secs(),
            "broker": self.broker,
            "version": env!("CARGO_PKG_VERSION"),
            "security": if self.is_secured { "logins are needed" } else { "open: whoever reaches a port may do everything" },
            "storage": match self.storage {
                StorageMode::Disk => "disk",
                StorageMode::Memory => "memory: nothing is kept when the broker ends",
            },
            "conditions": self.conditions(),
            "components": components,
            "summary": {
                "total_components": self.components.len(),
                "healthy": count(HealthLevel::Healthy),
                "degraded": count(HealthLevel::Degraded),
                "unhealthy": count(HealthLevel::Unhealthy),
            },
        })
    }
}

fn change_json(change: &HealthChange) -> serde_json::Value {
    json!({
        "time": format_timestamp(change.time_ms),
        "status": change.health.name(),
        "message": change.message,
    })
}

impl Api {
    /// State of every component.
    ///
    /// # Cancel safety
    /// Cancel safe: this method has no effects that cancellation could leave incomplete.
    pub fn health(&self) -> BoxFuture<'_, HealthReport> {
        Box::pin(async {
            self.sample_storage(SAMPLE_TIMEOUT).await;
            self.health_report()
        })
    }

    /// The document of `/health` of any broker.
    ///
    /// # Errors
    /// `UnknownBroker`, or an error if the broker does not respond.
    pub fn broker_health(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<serde_json::Value, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::BrokerHealth, &[CLUSTER_RESOURCE]),
            async move {
                if broker == self.access.broker_id {
                    return Ok(self.health().await.to_json());
                }
                if self.access.deps().metadata.image().broker(broker).is_none() {
                    return Err(unknown_broker(broker));
                }
                self.request_health(broker, deadline).await
            },
        )
    }

    /// Returns this broker's conditions, unredacted. Waits for the disk for at most `timeout`.
    pub(crate) async fn local_conditions(&self, timeout: Duration) -> Vec<HealthCondition> {
        self.sample_storage(timeout).await;
        self.check_components().into_values().flat_map(|component| component.conditions).collect()
    }

    /// Runs the checks, none of which may block. See `storage_sample`.
    fn check_components(&self) -> BTreeMap<&'static str, ComponentHealth> {
        let storage = self.storage_sampler.latest.load_full();
        let (parts, recent) = (self.access.deps(), self.recent_counts());
        let mut components = BTreeMap::from([
            ("wal", wal_health(parts, recent)),
            ("writes", self.writes_health(recent)),
            ("connections", self.connections_health(recent)),
            ("push", self.push_health(recent)),
            ("caches", self.caches_health(recent)),
            ("partition_logs", self.partition_logs_health(&storage)),
            ("stored_data", stored_data::stored_data_health(&parts.partitions)),
            ("raft_groups", self.raft_groups_health()),
            ("metadata", self.metadata_health()),
            ("peers", self.peers_health()),
            ("clock", clock::clock_health(&parts.groups.peers().time(), self.access.broker_id)),
            ("disk", disk_health(parts, &storage).report(self.failing_disk())),
            ("background_tasks", self.background_tasks_health().report(self.queues.cron_conditions())),
            ("limits", storage.limits.health()),
        ]);
        let timestamp_ms = parts.env.clock.now_ms();
        if let Some(tls) = &parts.tls {
            components.insert(
                "certificate",
                certificate_expiry::certificate_health(tls.expires_ms(), timestamp_ms),
            );
        }
        if let Some(tiering) = &storage.tiering {
            components.insert("remote_storage", remote_storage::remote_storage_health(tiering));
        }
        components
    }

    fn health_report(&self) -> HealthReport {
        let (parts, mut components) = (self.access.deps(), self.check_components());
        let timestamp_ms = parts.env.clock.now_ms();
        // `/health` needs no authentication.
        if self.access.is_security_enabled() {
            components.values_mut().for_each(ComponentHealth::redact);
        }
        self.0.health_history.record(timestamp_ms, &mut components);
        HealthReport {
            components,
            timestamp_ms,
            uptime: self.access.started.elapsed(),
            broker: self.access.broker_id.0,
            is_secured: self.access.is_security_enabled(),
            storage: parts.config.storage.mode,
        }
    }

    /// Whether clients should be sent here: `Err` says why not.
    ///
    /// # Errors
    /// A human-readable reason why the broker is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        self.access.check_not_withdrawn().map_err(|error| error.message)?;
        self.check_serving()?;
        if self.access.is_leaving() {
            return Err("the broker is about to stop".to_owned());
        }
        match self.access.deps().metadata.quorum().describe_problem() {
            // Without a metadata quorum, topics cannot change but produce and fetch still work. They would
            // stop as well if every broker reported that it is not ready.
            Some(problem) if !self.hosts_available_partition() => Err(problem),
            _ => Ok(()),
        }
    }

    /// Returns true if, as seen from this broker, at least one local partition has a reachable leader and a
    /// reachable majority of its voters.
    fn hosts_available_partition(&self) -> bool {
        let groups = &self.access.deps().groups;
        let is_reachable =
            |broker| broker == self.access.broker_id || groups.peers().liveness(broker) != PeerLiveness::Dead;
        self.access.deps().partitions.all().iter().any(|replica| {
            groups.status(replica.group()).is_some_and(|status| {
                let voters = status.members.iter().filter(|member| member.is_voter);
                let reachable = voters.clone().filter(|member| is_reachable(member.broker)).count();
                status.leader.is_some_and(|(_, leader)| is_reachable(leader))
                    && reachable > voters.count() / 2
            })
        })
    }

    /// Checks whether this broker itself can serve requests, regardless of the state of other brokers.
    pub(crate) fn check_serving(&self) -> Result<(), String> {
        if self.access.is_stopping() {
            return Err("the broker is stopping".to_owned());
        }
        self.startup()?;
        if !self.access.deps().metadata.is_joined() {
            return Err("the broker has not rejoined its cluster yet".to_owned());
        }
        let image = self.access.deps().metadata.image();
        match image.broker(self.access.broker_id).map(|entry| entry.state()) {
            Some(BrokerState::Alive) if !self.access.deps().partitions.is_ready() => {
                Err("the broker is still opening its replicas".to_owned())
            }
            None => Err("the broker is not registered in its cluster yet".to_owned()),
            Some(BrokerState::Fenced) => {
                Err("the broker is fenced: the cluster considers it dead".to_owned())
            }
            Some(BrokerState::Draining) => Err("the broker is draining".to_owned()),
            Some(BrokerState::Alive) => Ok(()),
        }
    }

    /// Whether the start is over: storage recovered, cluster joined.
    ///
    /// # Errors
    /// A human-readable reason why startup is not complete.
    pub fn startup(&self) -> Result<(), String> {
        if self.access.deps().metadata.image().is_formed() {
            Ok(())
        } else {
            Err("the broker has not joined a cluster yet".to_owned())
        }
    }

    /// Returns all metrics in the OpenMetrics text format.
    pub fn metrics_text(&self) -> BoxFuture<'_, String> {
        Box::pin(self.collect_metrics())
    }

    async fn collect_metrics(&self) -> String {
        let is_disk_responsive = self.sample_storage(SAMPLE_TIMEOUT).await;
        let report = self.health_report();
        let metrics = self.access.metrics();
        metrics.health_status.set(metric_value(report.overall()));
        metrics.set_conditions(&report.conditions());
        for (name, component) in report.components() {
            metrics.set_component_health(name, metric_value(component.health));
        }
        let detail = |component: &str, key: &str| {
            report
                .components()
                .get(component)
                .and_then(|entry| entry.details.get(key)?.as_i64())
                .unwrap_or_default()
        };
        metrics.disk_free_bytes.set(detail("disk", "free_bytes"));
        metrics.disk_total_bytes.set(detail("disk", "total_bytes"));
        metrics.segment_wal_bytes.set(detail("partition_logs", "wal_bytes"));
        metrics.raft_groups.set(detail("raft_groups", "groups"));
        metrics.raft_leaders.set(detail("raft_groups", "leaders"));
        metrics.raft_apply_lag.set(detail("raft_groups", "apply_lag"));
        metrics.uptime_seconds.set(i64::try_from(report.uptime.as_secs()).unwrap_or(i64::MAX));
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics.memory_bytes.set(bytes(memory_used()));
        metrics.memory_limit_bytes.set(bytes(memory_limit().bytes));
        if let Some(tiering) = &self.storage_sampler.latest.load().tiering {
            tiering.update_metrics(&metrics.remote_storage);
        }
        metrics.set_limit_usage(&self.storage_sampler.latest.load().limits.used_ratios);
        metrics.scrub.update(&self.access.deps().partitions);
        self.queues.update_cron_metrics();
        self.schemas.update_metrics();
        // These gauges need locks that a hung write may hold, and the alerts depend on a response.
        if is_disk_responsive {
            metrics.keys.set_index_stats(self.access.deps().partitions.key_index_stats());
            self.update_topic_metrics(&metrics.topics);
            self.update_memory_metrics();
            self.groups.update_group_metrics(&metrics.groups).await;
            self.queues.update_queue_metrics(&metrics.queues).await;
        }
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.access.deps().registry);
        text
    }

    /// Returns the number of replicas that this broker hosts and its replica limit, if it is near or above
    /// that limit.
    pub(super) fn replicas_near_limit(&self) -> Option<(u64, u64)> {
        let hosted = self.access.deps().metadata.image().local_replicas(self.access.broker_id).len() as u64;
        let limit = u64::from(self.access.deps().metadata.replica_limit());
        (hosted * 100 >= limit * REPLICA_LIMIT_WARNING_PERCENT).then_some((hosted, limit))
    }

    /// The health warning for [`Api::replicas_near_limit`].
    fn replica_limit_warning(&self) -> Option<String> {
        let (hosted, limit) = self.replicas_near_limit()?;
        Some(format!("the broker hosts {hosted} replicas, and the limit is {limit} (limits.replicas)"))
    }

    fn failing_disk(&self) -> Option<HealthCondition> {
        let disk = self.access.deps().partitions.disk_guard().health();
        let is_withdrawn = self.access.check_not_withdrawn().is_err();
        let failing = |message: &str| HealthCondition::unhealthy(Code::DiskFailing, message);
        match disk.hung_for().map(|pending| pending.as_secs()) {
            Some(seconds) => {
                let effect = if is_withdrawn {
                    "the broker has given up its leaderships"
                } else {
                    "too few brokers can take over"
                };
                Some(failing(&format!(
                    "the disk hangs: a write or fsync has been pending for {seconds}s, and {effect}"
                )))
            }
            None if is_withdrawn => {
                Some(failing("the disk hung, and the broker returns once it stays responsive"))
            }
            None => Some(
                failing("reads from the disk keep failing in several replicas")
                    .with_error(&disk.read_error()?),
            ),
        }
    }

    fn background_tasks_health(&self) -> ComponentHealth {
        let (image, failing) = (self.access.deps().metadata.image(), self.access.task_failures().lasting());
        let conditions = failing.iter().map(|failing| {
            let duration = humantime::format_duration(Duration::from_secs(failing.duration.as_secs()));
            let message = format!("{} has been failing for {duration}", failing.task);
            let condition = HealthCondition::warning(Code::TaskFailing, message).with_error(&failing.error);
            match failing.subject {
                TaskSubject::Broker => condition,
                TaskSubject::Group(group) => with_partition(condition, &image, group),
                TaskSubject::Topic(id) => HealthCondition {
                    topic: image.topic_by_id(id).map(|topic| topic.name.clone()),
                    ..condition
                },
            }
        });
        ComponentHealth::new(json!({ "failing": failing.len() })).report(conditions)
    }

    fn partition_logs_health(&self, storage: &StorageSample) -> ComponentHealth {
        let image = self.access.deps().metadata.image();
        let (mut logs, mut missing) = (0_u64, 0_u64);
        for local in image.local_replicas(self.access.broker_id) {
            match self.access.deps().partitions.get(local.topic.id, local.partition.index) {
                Some(_) => logs += 1,
                None => missing += 1,
            }
        }
        let disk_space = match self.access.deps().partitions.disk_guard().space_state() {
            DiskSpaceState::Ample => "ample",
            DiskSpaceState::Low => "low",
            DiskSpaceState::Refusing => "refusing",
            DiskSpaceState::Critical => "critical",
        };
        let failures = self.access.deps().partitions.failures();
        let failed = failures.iter().map(|(group, reason)| failed_replica(&image, *group, reason));
        let flushed_ms = self.access.deps().partitions.last_flush().map(|flushed| {
            let ago = i64::try_from(flushed.elapsed().as_millis()).unwrap_or(i64::MAX);
            self.access.deps().env.clock.now_ms().saturating_sub(ago)
        });
        let near_limit = self.replica_limit_warning();
        let details = json!({
            "logs": logs,
            "replica_limit": self.access.deps().metadata.replica_limit(),
            "not_open": missing,
            "size_bytes": storage.log_bytes,
            "wal_bytes": self.access.deps().partitions.wal_bytes(),
            "room": disk_space,
            "last_flush": flushed_ms.map(format_timestamp),
        });
        ComponentHealth::new(details)
            .report(near_limit.map(|message| HealthCondition::degraded(Code::ReplicaLimit, message)))
            .report_if(missing > 0, || {
                HealthCondition::degraded(Code::BrokerNotReady, format!("{missing} replicas are not open"))
                    .with_scope(Local)
            })
            .report(failed)
    }

    fn raft_groups_health(&self) -> ComponentHealth {
        let groups = self.access.deps().groups.ids();
        let (mut leaders, mut leaderless, mut apply_lag) = (0_u64, 0_u64, 0_u64);
        let mut stopped = None;
        let peers = self.access.deps().groups.peers();
        let is_dead = |(_, broker)| peers.liveness(broker) == PeerLiveness::Dead;
        for id in &groups {
            let Some(status) = self.access.deps().groups.status(*id) else { continue };
            leaders += u64::from(status.is_leader());
            leaderless += u64::from(status.leader.is_none_or(is_dead));
            let (committed, applied) =
                (status.committed.unwrap_or_default(), status.applied.unwrap_or_default());
            apply_lag += committed.saturating_sub(applied);
            if let Err(reason) = status.running {
                stopped = Some(failed_replica(&self.access.deps().metadata.image(), *id, &reason));
            }
        }
        let replicas = self.access.deps().partitions.all();
        let without_majority =
            replicas.iter().filter(|replica| replica.health() == PartitionHealth::NoMajority).count();
        let details = json!({
            "groups": groups.len(),
            "leaders": leaders,
            "leaderless": leaderless,
            "without_majority": without_majority,
            "apply_lag": apply_lag,
        });
        ComponentHealth::new(details)
            .report_if(leaderless > 0, || {
                HealthCondition::degraded(
                    Code::NoMajority,
                    format!("{leaderless} Raft groups have no leader"),
                )
                .with_scope(Local)
            })
            .report_if(without_majority > 0, || {
                let message = format!(
                    "{without_majority} partitions led by this broker lack a majority of their replicas"
                );
                HealthCondition::unhealthy(Code::NoMajority, message).with_scope(Local)
            })
            .report(stopped)
    }

    fn metadata_health(&self) -> ComponentHealth {
        let image = self.access.deps().metadata.image();
        let controller = self.access.controller();
        let quorum_problem = self.access.deps().metadata.quorum().describe_problem();
        let stale = self.access.stale_for();
        let details = json!({
            "cluster_id": image.cluster_id.to_string(),
            "version": image.version,
            "stale_seconds": stale.map(|stale| stale.as_secs()),
            "controller": controller,
            "topics": image.names.len(),
            "partitions": image.partition_count(),
        });
        ComponentHealth::new(details)
            .report_if(controller.is_none(), || {
                HealthCondition::degraded(Code::NoQuorum, "the metadata quorum has no leader")
                    .with_scope(Local)
            })
            .report_if(!image.is_formed(), || {
                let message =
                    format!("the broker has not joined a cluster yet: {}", self.access.join_wait_reason());
                HealthCondition::unhealthy(Code::BrokerNotReady, message).with_scope(Peers)
            })
            .report(
                quorum_problem
                    .map(|message| HealthCondition::unhealthy(Code::NoQuorum, message).with_scope(Peers)),
            )
    }

    fn peers_health(&self) -> ComponentHealth {
        let peers = self.access.deps().groups.peers();
        let (health, foreign_peers) = (peers.health(), peers.foreign_peers());
        let dead: Vec<u32> = health
            .iter()
            .filter(|(_, peer)| peer.liveness == PeerLiveness::Dead)
            .map(|(broker, _)| broker.0)
            .collect();
        let conflicting: Vec<u32> = self.conflicting_brokers().iter().map(|broker| broker.0).collect();
        let suspect = health.values().filter(|peer| peer.liveness == PeerLiveness::Suspect).count();
        let joining = self.access.deps().metadata.joining_brokers();
        let ids: Vec<u32> = joining.iter().map(|broker| broker.0).collect();
        let timed = health
            .iter()
            .filter(|(id, peer)| peer.liveness != PeerLiveness::Alive || !peers.has_long_timeout(**id));
        let silent_ms = timed.map(|(_, peer)| peer.silence.as_millis()).max().unwrap_or_default();
        let details = json!({
            "known": health.len(),
            "suspect": suspect,
            "dead": dead,
            "conflicting": conflicting,
            "joining": ids,
            "strangers": foreign_peers.iter().map(|broker| broker.0).collect::<Vec<u32>>(),
            "silent_ms": u64::try_from(silent_ms).unwrap_or(u64::MAX),
        });
        ComponentHealth::new(details)
            .thresholds(json!({ "silent_ms": self.access.deps().config.peer.dead_ms }))
            .report_if(!foreign_peers.is_empty(), || {
                HealthCondition::warning(Code::PeerConnection, foreign_cluster_warning(&foreign_peers))
            })
            .report_if(suspect > 0, || {
                HealthCondition::degraded(
                    Code::PeerConnection,
                    format!("{suspect} brokers have missed heartbeats"),
                )
                .with_scope(Local)
            })
            .report_if(!dead.is_empty(), || {
                let image = self.access.deps().metadata.image();
                // A broker that has withdrawn reports the reason itself.
                let has_member = dead
                    .iter()
                    .map(|id| BrokerId(*id))
                    .any(|id| image.broker(id).is_some() && !peers.disk_status(id).is_withdrawn());
                HealthCondition::degraded(Code::PeerConnection, format!("brokers {dead:?} are down"))
                    .with_scope(if has_member { Peers } else { Local })
            })
            .report(joining.into_iter().map(|broker| {
                HealthCondition::degraded(Code::BrokerNotReady, format!("broker {broker} has not joined yet"))
                    .with_scope(Cluster)
            }))
            .report(
                self.conflict_reason().map(|message| {
                    HealthCondition::unhealthy(Code::LogConflict, message).with_scope(Cluster)
                }),
            )
    }
}

fn metric_value(level: HealthLevel) -> f64 {
    match level {
        HealthLevel::Healthy => 1.0,
        HealthLevel::Degraded => 0.5,
        HealthLevel::Unhealthy => 0.0,
    }
}

fn failed_replica(image: &MetadataImage, group: RaftGroupId, reason: &str) -> HealthCondition {
    let condition =
        HealthCondition::unhealthy(Code::ReplicaFailed, "a replica has failed").with_error(reason);
    with_partition(condition, image, group)
}

/// Returns the warning shown when brokers of another cluster connect to this address, expecting one of their
/// own.
fn foreign_cluster_warning(foreign_peers: &BTreeSet<BrokerId>) -> String {
    let ids: Vec<String> = foreign_peers.iter().map(BrokerId::to_string).collect();
    let ids = ids.join(", ");
    format!(
        "this broker's data directory belongs to a different cluster than the brokers that connect to this \
         broker (broker IDs {ids})"
    )
}

fn wal_health(parts: &ApiDependencies, recent: LastMinuteCounterDeltas) -> ComponentHealth {
    let pressure = parts.wal.pressure();
    let backpressure_bytes = pressure.max / 100 * WAL_BACKPRESSURE_PERCENT;
    let failed = parts.wal.watch_failure().borrow().clone();
    ComponentHealth::new(json!({ "outstanding_bytes": pressure.outstanding, "max_bytes": pressure.max }))
        .rates(recent.wal_rates())
        .thresholds(json!({ "outstanding_bytes": backpressure_bytes }))
        .report_if(pressure.outstanding > backpressure_bytes, || {
            HealthCondition::warning(
                Code::BrokerOverloaded,
                "producers are throttled until segments are flushed to disk",
            )
        })
        .report_if(pressure.disk_full, || {
            let message = "not enough free disk space for a new write-ahead log file: writes wait until \
                 old files are freed";
            HealthCondition::warning(Code::DiskLow, message)
        })
        .report(failed.map(|reason| HealthCondition::unhealthy(Code::DiskFailing, reason)))
}

fn disk_health(parts: &ApiDependencies, sample: &StorageSample) -> ComponentHealth {
    let quarantined = &sample.quarantine_entries;
    let storage = &parts.config.storage;
    let reserve = FreeSpaceReserve {
        bytes: storage.reject_free_bytes,
        percent: u64::from(storage.reject_free_percent),
    };
    let component = match &sample.space {
        Some(Ok(space)) => ComponentHealth::new(json!({
            "free_bytes": space.free,
            "total_bytes": space.total,
            "quarantine_entries": quarantined,
        }))
        .thresholds(json!({ "free_bytes": reserve.bytes_for(space.total) })),
        Some(Err(error)) => {
            ComponentHealth::new(json!({})).report([HealthCondition::unhealthy(Code::DiskFailing, error)])
        }
        None => ComponentHealth::new(json!({})),
    };
    // The cluster status rates a full disk by the partitions that the broker still leads.
    let full = parts.partitions.rejection_reason();
    component.report(full.map(|reason| HealthCondition::unhealthy(Code::DiskFull, reason).with_scope(Local)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(states: [HealthLevel; 3]) -> HealthReport {
        let [a, b, c] = states.map(|health| ComponentHealth { health, ..ComponentHealth::new(json!({})) });
        HealthReport {
            components: BTreeMap::from([("a", a), ("b", b), ("c", c)]),
            timestamp_ms: 1_700_000_000_123,
            uptime: Duration::from_secs(61),
            broker: 3,
            is_secured: false,
            storage: StorageMode::Memory,
        }
    }

    #[test]
    fn report_has_worst_component_status_and_summary_counts() {
        let document =
            report([HealthLevel::Healthy, HealthLevel::Degraded, HealthLevel::Unhealthy]).to_json();
        assert_eq!(document["status"], "unhealthy");
        assert_eq!(document["timestamp"], "2023-11-14T22:13:20.123Z");
        assert_eq!(document["uptime"], "1m 1s");
        assert_eq!(document["storage"], "memory: nothing is kept when the broker ends");
        assert_eq!(
            document["summary"],
            json!({ "total_components": 3, "healthy": 1, "degraded": 1, "unhealthy": 1 })
        );
        assert!(!report([HealthLevel::Healthy, HealthLevel::Degraded, HealthLevel::Healthy]).is_unhealthy());
    }
}
