//! Protobuf conversions for brokers and cluster status.

use api::{
    BrokerDebugInfo, BrokerDescription, BrokerSetting, BrokerState, BrokerWithHostedPartitions,
    ClusterMetadata, ClusterStatus, QuorumRecoveryReport, RecoveryLossEstimate, UpgradeStatus,
};
use engine::raft::{GRPC_LISTENER, HTTP_LISTENER};
use wire::pb;

use super::{broker_ids, millis, partitions_to_proto, topics};

pub(crate) fn cluster_map(cluster_map: ClusterMetadata) -> pb::GetMetadataResponse {
    pb::GetMetadataResponse {
        cluster_id: cluster_map.cluster_id.to_string(),
        cluster_name: cluster_map.cluster_name,
        version: cluster_map.version,
        brokers: brokers_to_proto(cluster_map.brokers),
        topics: topics::topics_to_proto(cluster_map.topics),
        controller_id: cluster_map.controller.map(|broker| broker.0),
    }
}

pub(crate) fn brokers_to_proto(brokers: Vec<BrokerDescription>) -> Vec<pb::BrokerInfo> {
    brokers.into_iter().map(broker).collect()
}

pub(crate) fn describe_response(description: BrokerWithHostedPartitions) -> pb::DescribeBrokerResponse {
    pb::DescribeBrokerResponse {
        broker: Some(broker(description.broker)),
        leads: partitions_to_proto(description.leads),
        follows: partitions_to_proto(description.follows),
    }
}

pub(crate) fn cluster_status(cluster_status: ClusterStatus, secured: bool) -> pb::ClusterStatusResponse {
    pb::ClusterStatusResponse {
        cluster_id: cluster_status.cluster_id.to_string(),
        cluster_name: cluster_status.cluster_name,
        controller_id: cluster_status.controller.map(|broker| broker.0),
        metadata_version: cluster_status.metadata_version,
        brokers: brokers_to_proto(cluster_status.brokers),
        topics: cluster_status.topics,
        partitions: cluster_status.partitions,
        internal_partitions: cluster_status.internal_partitions,
        leaderless: partitions_to_proto(cluster_status.leaderless),
        without_majority: partitions_to_proto(cluster_status.without_majority),
        under_replicated: partitions_to_proto(cluster_status.under_replicated),
        verdict: cluster_status.health.name().to_owned(),
        reasons: cluster_status.reasons,
        feature_level: cluster_status.feature_level,
        feature_level_known: cluster_status.max_feature_level,
        time_ms: cluster_status.time_ms,
        stale_ms: cluster_status.stale_for.map(millis),
        secured,
    }
}

pub(crate) fn inspect_response(inspection: BrokerDebugInfo) -> pb::InspectBrokerResponse {
    let BrokerDebugInfo { health, metrics, settings, log } = inspection;
    let setting = |BrokerSetting { key, value, origin }| pb::KnownSetting { key, value, origin };
    pb::InspectBrokerResponse { health, metrics, settings: settings.into_iter().map(setting).collect(), log }
}

pub(crate) fn upgrade_status_response(status: UpgradeStatus) -> pb::UpgradeStatusResponse {
    let brokers = status.brokers.into_iter().map(|broker| pb::BrokerVersion {
        id: broker.id.0,
        version: broker.version,
        feature_level: broker.feature_level,
    });
    let gain = |(feature_level, description): (u32, &str)| pb::FeatureGain {
        feature_level,
        description: description.into(),
    };
    pb::UpgradeStatusResponse {
        phase: status.phase.name().to_owned(),
        feature_level: status.feature_level,
        feature_level_next: status.feature_level_next,
        brokers: brokers.collect(),
        gains: status.new_features.into_iter().map(gain).collect(),
        back_to: status.oldest_downgrade.map(str::to_owned),
        stale_ms: status.stale.map(millis),
    }
}

fn broker(broker: BrokerDescription) -> pb::BrokerInfo {
    let state = match broker.state {
        BrokerState::Alive => pb::BrokerState::Alive,
        BrokerState::Fenced => pb::BrokerState::Fenced,
        BrokerState::Draining => pb::BrokerState::Draining,
    };
    let address = |listener| broker.listeners.address(listener).unwrap_or_default().to_owned();
    pb::BrokerInfo {
        id: broker.id.0,
        grpc_address: address(GRPC_LISTENER),
        http_address: address(HTTP_LISTENER),
        rack: broker.rack,
        state: state.into(),
        incarnation: broker.incarnation.to_string(),
        version: broker.version,
        replicas: broker.replicas,
        leaders: broker.leaders,
        metadata_role: broker.metadata_role.name().to_owned(),
    }
}

pub(crate) fn recovery_response(recovery: QuorumRecoveryReport) -> pb::RecoverClusterResponse {
    pb::RecoverClusterResponse {
        survivor: recovery.survivor.0,
        gone: broker_ids(&recovery.gone),
        living: broker_ids(&recovery.reachable),
        metadata_version: recovery.version,
        missing: recovery.loss.name().to_owned(),
        missing_entries: if let RecoveryLossEstimate::AtLeast { entries } = recovery.loss {
            entries
        } else {
            0
        },
    }
}
