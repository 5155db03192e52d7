//! Protobuf conversions for brokers and cluster status.

use api::{
    BrokerDescription, BrokerInspection, BrokerPartitions, BrokerState, ClusterMap, ClusterRecovery,
    ClusterStatus, KnownSetting, Loss, UpgradeStatus,
};
use engine::raft::{GRPC, HTTP};
use wire::pb;

use super::{millis, numbers, references, topics};

pub(crate) fn map(map: ClusterMap) -> pb::GetMetadataResponse {
    pb::GetMetadataResponse {
        cluster_id: map.cluster_id.to_string(),
        cluster_name: map.cluster_name,
        version: map.version,
        brokers: all(map.brokers),
        topics: topics::named(map.topics),
        controller_id: map.controller.map(|broker| broker.0),
    }
}

pub(crate) fn all(brokers: Vec<BrokerDescription>) -> Vec<pb::BrokerInfo> {
    brokers.into_iter().map(broker).collect()
}

pub(crate) fn with_partitions(described: BrokerPartitions) -> pb::DescribeBrokerResponse {
    pb::DescribeBrokerResponse {
        broker: Some(broker(described.broker)),
        leads: references(described.leads),
        follows: references(described.follows),
    }
}

pub(crate) fn status(status: ClusterStatus, secured: bool) -> pb::ClusterStatusResponse {
    pb::ClusterStatusResponse {
        cluster_id: status.cluster_id.to_string(),
        cluster_name: status.cluster_name,
        controller_id: status.controller.map(|broker| broker.0),
        metadata_version: status.metadata_version,
        brokers: all(status.brokers),
        topics: status.topics,
        partitions: status.partitions,
        leaderless: references(status.leaderless),
        without_majority: references(status.without_majority),
        under_replicated: references(status.under_replicated),
        verdict: status.verdict.name().to_owned(),
        reasons: status.reasons,
        feature_level: status.feature_level,
        feature_level_known: status.feature_level_known,
        time_ms: status.time_ms,
        stale_ms: status.stale.map(millis),
        secured,
    }
}

pub(crate) fn inspected(found: BrokerInspection) -> pb::InspectBrokerResponse {
    let BrokerInspection { health, metrics, settings, log } = found;
    let setting = |KnownSetting { key, value, origin }| pb::KnownSetting { key, value, origin };
    pb::InspectBrokerResponse { health, metrics, settings: settings.into_iter().map(setting).collect(), log }
}

pub(crate) fn upgrade(status: UpgradeStatus) -> pb::UpgradeStatusResponse {
    let brokers = status.brokers.into_iter().map(|broker| pb::BrokerVersion {
        id: broker.id.0,
        version: broker.version,
        feature_level: broker.feature_level,
    });
    let gain =
        |(feature_level, what): (u32, &str)| pb::FeatureGain { feature_level, description: what.into() };
    pb::UpgradeStatusResponse {
        phase: status.phase.name().to_owned(),
        feature_level: status.feature_level,
        feature_level_next: status.feature_level_next,
        brokers: brokers.collect(),
        gains: status.gains.into_iter().map(gain).collect(),
        back_to: status.back_to.map(str::to_owned),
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
        grpc_address: address(GRPC),
        http_address: address(HTTP),
        rack: broker.rack,
        state: state.into(),
        incarnation: broker.incarnation.to_string(),
        version: broker.version,
        replicas: broker.replicas,
        leaders: broker.leaders,
        metadata_role: broker.metadata_role.name().to_owned(),
    }
}

pub(crate) fn recovered(recovery: ClusterRecovery) -> pb::RecoverClusterResponse {
    pb::RecoverClusterResponse {
        survivor: recovery.survivor.0,
        gone: numbers(&recovery.gone),
        living: numbers(&recovery.living),
        metadata_version: recovery.version,
        missing: recovery.loss.name().to_owned(),
        missing_entries: if let Loss::AtLeast { entries } = recovery.loss { entries } else { 0 },
    }
}
