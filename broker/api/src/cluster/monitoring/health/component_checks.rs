//! Runs the health check of every component. Checks that need only a few lines are defined here.
//!
//! To add a condition, pass it to [`ComponentHealth::report`] in the check of its component.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use diagnostics::ConditionScope::{Cluster, Local, Peers};
use diagnostics::format::{format_size, pluralize};
use diagnostics::{Code, HealthCondition};
use disk::FreeSpaceReserve;
use engine::metadata::image::MetadataImage;
use engine::metadata::replica_limit::ReplicaUsage;
use engine::partition::{DiskSpaceState, PartitionHealth};
use engine::raft::{MAX_ROUND_TRIP, PeerLiveness, WithdrawalCause};
use engine::runtime::TaskSubject;
use serde_json::json;
use wire::ids::{BrokerId, RaftGroupId};

use super::catch_up_progress::catch_up_conditions;
use super::component_status::{ComponentHealth, format_timestamp, with_partition};
use super::last_minute_checks::LastMinuteCounterDeltas;
use super::storage_sample::StorageSample;
use super::{broken_links, certificates, clock, key_index_build, remote_storage, stored_data};
use crate::{Api, ApiDependencies};

/// Producers are throttled once the write-ahead log exceeds this percentage of its size limit.
const WAL_BACKPRESSURE_PERCENT: u64 = 90;

/// A broker is degraded once it hosts this percentage of its replica limit.
const REPLICA_LIMIT_WARNING_PERCENT: u64 = 90;

impl Api {
    /// Returns this broker's conditions, unredacted. Waits for the disk for at most `timeout`.
    pub(crate) async fn local_conditions(&self, timeout: Duration) -> Vec<HealthCondition> {
        self.sample_storage(timeout).await;
        self.check_components().into_values().flat_map(|component| component.conditions).collect()
    }

    /// Runs the checks, none of which may block. See `storage_sample`.
    pub(super) fn check_components(&self) -> BTreeMap<&'static str, ComponentHealth> {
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
            (
                "peers",
                self.peers_health()
                    .report(broken_links::link_conditions(&parts.groups.peers().broken_links()))
                    .report(self.network_withdrawal())
                    .report(self.slowness_conditions())
                    .report(self.0.missing_listeners.get().into_iter().flatten().cloned()),
            ),
            ("clock", clock::clock_health(&parts.groups.peers().time(), self.access.broker_id)),
            ("disk", disk_health(parts, &storage).report(self.failing_disk())),
            (
                "background_tasks",
                self.background_tasks_health()
                    .report(self.mirrors.certificate_conditions())
                    .report(self.queues.cron_conditions())
                    .report(self.queues.suspect_condition())
                    .report(self.queues.memory_condition()),
            ),
            ("limits", storage.limits.health()),
        ]);
        let timestamp_ms = parts.env.clock.now_ms();
        if let Some(tls) = &parts.tls {
            let hosts = self.certificate_hosts();
            components.insert(
                "certificate",
                certificates::certificate_health(tls, storage.tls_problem.as_ref(), &hosts, timestamp_ms),
            );
        }
        if let Some(tiering) = &storage.tiering {
            components.insert("remote_storage", remote_storage::remote_storage_health(tiering));
        }
        components
    }

    pub(in crate::cluster::monitoring) fn replica_usage(&self) -> ReplicaUsage {
        self.access.deps().metadata.image().replica_usage(self.access.broker_id)
    }

    /// Returns the number of replicas that this broker cannot give up and its replica limit, if it is near or above
    /// that limit.
    pub(in crate::cluster::monitoring) fn replicas_near_limit(
        &self,
        usage: ReplicaUsage,
    ) -> Option<(u64, u64)> {
        let (hosted, limit) =
            (usage.live + usage.kept, u64::from(self.access.deps().metadata.replica_limit()));
        (hosted * 100 >= limit * REPLICA_LIMIT_WARNING_PERCENT).then_some((hosted, limit))
    }

    /// The condition for [`Api::replicas_near_limit`].
    fn replica_limit_condition(&self, usage: ReplicaUsage) -> Option<HealthCondition> {
        let (hosted, limit) = self.replicas_near_limit(usage)?;
        let message =
            format!("the broker hosts {hosted} replicas, and the limit is {limit} (limits.replicas)");
        Some(match usage.kept {
            0 => HealthCondition::degraded(Code::ReplicaLimit, message),
            kept => {
                let message =
                    format!("{message}; deleted topics that are kept after a recovery hold {kept} of them");
                HealthCondition::degraded(Code::ReplicaLimit, message).with_deleted_topics_remedy()
            }
        })
    }

    fn failing_disk(&self) -> Option<HealthCondition> {
        let disk = self.access.deps().partitions.disk_guard().health();
        let is_withdrawn = self.access.withdrawal() == Some(WithdrawalCause::HungDisk);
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

    /// Records the listeners that the broker has started without, each with its address setting.
    pub fn set_missing_listeners(&self, listeners: &[(&str, SocketAddr)]) {
        let condition = |(setting, address): &(&str, SocketAddr)| {
            let message = format!(
                "clients cannot reach the broker at {address}, because another process had that port; set {setting} and \
                 restart the broker"
            );
            HealthCondition::warning(Code::ListenerMissing, message)
        };
        self.0.missing_listeners.get_or_init(|| listeners.iter().map(condition).collect());
    }

    /// Returns the size of the quarantined data, or 0 while the disk has enough space.
    pub(in crate::cluster) fn quarantine_bytes(&self) -> u64 {
        self.0.storage_sampler.latest.load().quarantine_bytes
    }

    /// The cluster status has the same message, as the reason why this broker is not ready.
    fn network_withdrawal(&self) -> Option<HealthCondition> {
        self.access.withdrawal().filter(|cause| *cause != WithdrawalCause::HungDisk)?;
        let message = self.access.check_not_withdrawn().err()?.message;
        Some(HealthCondition::unhealthy(Code::BrokerNotReady, message).with_scope(Local))
    }

    fn slowness_conditions(&self) -> impl Iterator<Item = HealthCondition> {
        let local = self.access.deps().groups.peers().local_performance();
        // A broker that has withdrawn reports that instead.
        let demotion = local.demotion.filter(|_| self.access.withdrawal().is_none()).map(|evidence| {
            let remaining =
                humantime::format_duration(Duration::from_secs(local.remaining_demotion.as_secs().max(1)));
            HealthCondition::warning(
                Code::BrokerSlow,
                format!(
                    "the broker is slow and gives up its leaderships: {evidence}; \
                     it takes them back in {remaining} at the earliest"
                ),
            )
        });
        let links = local.excessive_round_trip.map(|round_trip| {
            let (measured, supported) = (round_trip.as_millis(), MAX_ROUND_TRIP.as_millis());
            let message =
                format!("a round trip to other brokers takes {measured} ms, but the limit is {supported} ms");
            HealthCondition::warning(Code::LinksSlow, message)
        });
        demotion.into_iter().chain(links)
    }

    fn background_tasks_health(&self) -> ComponentHealth {
        let (image, failing) = (self.access.deps().metadata.image(), self.access.task_failures().lasting());
        let conditions = failing.iter().map(|failing| {
            let duration = humantime::format_duration(Duration::from_secs(failing.duration.as_secs()));
            let message = format!("{} has been failing for {duration}", failing.task);
            let condition = HealthCondition::warning(Code::TaskFailing, message).with_error(&failing.error);
            match failing.subject {
                TaskSubject::Broker | TaskSubject::Mirror(_) => condition,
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
        let usage = self.replica_usage();
        let progress = self.access.deps().partitions.catch_up_progress();
        let details = json!({
            "logs": logs,
            "replica_limit": self.access.deps().metadata.replica_limit(),
            "deleted_replicas": usage.purgeable + usage.kept,
            "not_open": missing,
            "size_bytes": storage.log_bytes,
            "wal_bytes": self.access.deps().partitions.wal_bytes(),
            "room": disk_space,
            "last_flush": flushed_ms.map(format_timestamp),
        });
        ComponentHealth::new(details)
            .report(self.replica_limit_condition(usage))
            .report(compaction_condition(&image, &storage.behind_compaction))
            .report_if(missing > 0, || {
                HealthCondition::degraded(Code::BrokerNotReady, format!("{missing} replicas are not open"))
                    .with_scope(Local)
            })
            .report(failed)
            .report(self.access.deps().partitions.key_index_build().map(key_index_build::condition))
            .report(
                progress
                    .iter()
                    .flat_map(|progress| catch_up_conditions(progress, &image, self.access.broker_id)),
            )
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
    format!("brokers of a different cluster connect to this broker (broker IDs {ids})")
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

/// Warns if the quarantine takes a twentieth of the disk, and another copy of its data would leave the disk low on space.
fn large_quarantine(bytes: u64, space: disk::FilesystemSpace, reserve: u64) -> Option<HealthCondition> {
    // Segments have holes, so the lengths of the files can exceed the used space.
    let bytes = bytes.min(space.total.saturating_sub(space.free));
    (bytes > space.total / 20 && space.free < bytes + 2 * reserve).then(|| {
        let (size, free) = (format_size(bytes), format_size(space.free));
        let message = format!(
            "quarantined data takes up to {size}, and only {free} is free for replicas; move the entries of \
             lost+quarantine in the data directory to another disk"
        );
        HealthCondition::warning(Code::QuarantineLarge, message)
    })
}

/// Warns if compaction does not keep up with the writes to these replicas. The condition names the first one.
fn compaction_condition(image: &MetadataImage, behind: &[RaftGroupId]) -> Option<HealthCondition> {
    let group = *behind.first()?;
    let message = format!(
        "compaction does not keep up with the writes to {}, so old values take more and more disk space",
        pluralize(behind.len() as u64, "replica")
    );
    Some(with_partition(HealthCondition::warning(Code::CompactionBehind, message), image, group))
}

/// Warns if this broker is low on disk space and has deleted topics that the controller may not purge yet.
fn kept_deleted_topics(parts: &ApiDependencies) -> Option<HealthCondition> {
    let (broker, image) = (parts.metadata.broker_id(), parts.metadata.image());
    if !parts.metadata.low_disk_brokers().contains(&broker) {
        return None;
    }
    let kept = image.topics.values().filter(|topic| {
        image.may_have_lost_undelete(topic)
            && topic.partitions.iter().any(|partition| partition.replica_on(broker).is_some())
    });
    let count = kept.count() as u64;
    (count > 0).then(|| {
        let message = format!(
            "the disk is low on space, but keeps {} because a recovery may have lost an undelete; to free the space \
             now, use the command `topic purge`",
            pluralize(count, "deleted topic")
        );
        HealthCondition::warning(Code::DeletedTopicsKept, message).with_deleted_topics_remedy()
    })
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
        .thresholds(json!({ "free_bytes": reserve.bytes_for(space.total) }))
        .report(large_quarantine(sample.quarantine_bytes, *space, reserve.bytes_for(space.total))),
        Some(Err(error)) => {
            ComponentHealth::new(json!({})).report([HealthCondition::unhealthy(Code::DiskFailing, error)])
        }
        None => ComponentHealth::new(json!({})),
    };
    // The cluster status rates a full disk by the partitions that the broker still leads.
    let full = parts.partitions.rejection_reason();
    component
        .report(full.map(|reason| HealthCondition::unhealthy(Code::DiskFull, reason).with_scope(Local)))
        .report(kept_deleted_topics(parts))
}
