//! Rolling upgrades: their status, whether a downgrade is possible, and finalization, which raises the
//! feature level so that the cluster can use the new version's features.

use std::time::Duration;

use engine::metadata::command::{Command, SecurityEntryPrecondition};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::security::{PER_USER_KEYS_PATH, SecurityEntry};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use crate::access::AccessLayer;
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::access::auth::background_tasks::LEVEL_RAISE_TIMEOUT;
use crate::access::auth::security_admin::put_entry;
use crate::{Operation, RequestContext};

/// Timeout for refreshing the metadata to find out whether the feature level was raised.
pub(crate) const LEVEL_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster's feature level before and after a request to raise it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureLevelChange {
    /// The level before the request.
    pub before: u32,
    /// The level after the request. For a dry run, the level that would result.
    pub after: u32,
}

/// The phase of a rolling upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradePhase {
    /// No broker supports a higher feature level than the cluster uses.
    None,
    /// Some brokers run a newer version, while others run an older one or are down.
    Rolling,
    /// Every broker supports a higher feature level than the cluster uses, so the upgrade can be finalized.
    Ready,
}

impl UpgradePhase {
    /// The name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Rolling => "rolling",
            Self::Ready => "ready",
        }
    }
}

/// The software version of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerVersion {
    /// The broker's ID.
    pub id: BrokerId,
    /// The version in the broker's latest registration.
    pub version: String,
    /// The highest feature level that the broker supports. `None` while it is down, because it may restart
    /// with a different version.
    pub feature_level: Option<u32>,
}

/// The status of a rolling upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// The current phase.
    pub phase: UpgradePhase,
    /// The cluster's active feature level.
    pub feature_level: u32,
    /// The level that finalizing would set once it is possible, or the current level if there is nothing to
    /// raise.
    pub feature_level_next: u32,
    /// The versions of all brokers.
    pub brokers: Vec<BrokerVersion>,
    /// The features that finalizing would enable, each with its level.
    pub new_features: Vec<(u32, &'static str)>,
    /// The oldest release that brokers can be downgraded to, or `None` if no downgrade is possible.
    pub oldest_downgrade: Option<&'static str>,
    /// The age of this information, if a majority of the metadata voters cannot confirm it.
    pub stale: Option<Duration>,
}

impl AccessLayer {
    /// Returns the status of the rolling upgrade.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn upgrade_status(&self, context: &RequestContext) -> Result<UpgradeStatus, ApiError> {
        self.admit(context, Operation::UpgradeStatus, &[CLUSTER_RESOURCE])?;
        let (image, levels) = (self.deps().metadata.image(), self.deps().metadata.supported_levels());
        let describe = |id: BrokerId| BrokerVersion {
            id,
            version: image.broker(id).map(|entry| entry.version.clone()).unwrap_or_default(),
            feature_level: levels.get(&id).copied(),
        };
        let brokers = feature_level::all_brokers(&image).into_iter().map(describe).collect();
        let stale = self.stale_for();
        Ok(UpgradeStatus { stale, ..UpgradeStatus::new(image.feature_level, brokers) })
    }

    /// Raises the cluster's feature level to the highest level that all brokers support.
    ///
    /// # Errors
    /// `Conflict` while a broker is down or runs an older version; otherwise the errors of a metadata change.
    pub fn finalize_upgrade(
        &self,
        context: &RequestContext,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<FeatureLevelChange, ApiError>> {
        let deadline = context.deadline;
        self.run_admitted(
            self.admit(context, Operation::FinalizeUpgrade, &[CLUSTER_RESOURCE])
                .map(|audit| audit.unless_dry_run(dry_run)),
            async move {
                let before = self.deps().metadata.image().feature_level;
                let after = self.level_to_finalize()?;
                if after > before && !dry_run {
                    if (feature_level::SECURITY..feature_level::PER_USER_IDEMPOTENCY).contains(&before)
                        && after >= feature_level::PER_USER_IDEMPOTENCY
                    {
                        let since = put_entry(
                            PER_USER_KEYS_PATH.to_owned(),
                            &SecurityEntry::PerUserKeysSince(self.now_ms()),
                            SecurityEntryPrecondition::Any,
                        );
                        self.propose_metadata(Command::UpdateSecurity(vec![since]), deadline).await?;
                    }
                    self.propose_metadata(Command::RaiseLevel { level: after }, deadline).await?;
                }
                Ok(FeatureLevelChange { before, after })
            },
        )
    }

    /// Fails with `message` unless the cluster's feature level is at least `level`.
    ///
    /// # Errors
    /// `NotSupported`.
    pub(crate) async fn require_feature_level(
        &self,
        level: u32,
        message: &str,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let metadata = &self.deps().metadata;
        let has_level = |image: &MetadataImage| image.feature_level >= level;
        // Another broker may have just finalized the upgrade, so refresh first. Without a majority, the local
        // image decides.
        let refresh_deadline = deadline.min(Instant::now() + LEVEL_REFRESH_TIMEOUT);
        if has_level(&metadata.image())
            || (metadata.refresh(refresh_deadline).await.is_ok() && has_level(&metadata.image()))
        {
            return Ok(());
        }
        let has_older_broker = metadata.supported_levels().values().any(|supported| *supported < level);
        if !has_older_broker && feature_level::is_unused(&metadata.image()) {
            // An empty cluster raises its level automatically, so wait for that.
            let (until, mut images) = (deadline.min(Instant::now() + LEVEL_RAISE_TIMEOUT), metadata.watch());
            if matches!(timeout_at(until, images.wait_for(|image| has_level(image))).await, Ok(Ok(_))) {
                return Ok(());
            }
        }
        Err(ApiError::new(ErrorCode::NotSupported, message)
            .reason("some brokers run an older version, or the upgrade has not been finalized")
            .hint("check the upgrade status, then finalize the upgrade"))
    }

    /// The feature level that finalizing would set, or the current level if a broker blocks finalization.
    pub(crate) fn supported_feature_level(&self) -> u32 {
        self.level_to_finalize().unwrap_or_else(|_| self.deps().metadata.image().feature_level)
    }

    fn level_to_finalize(&self) -> Result<u32, ApiError> {
        let metadata = &self.deps().metadata;
        let (image, levels) = (metadata.image(), metadata.supported_levels());
        let current = image.feature_level;
        let level_of = |broker| levels.get(&broker).copied();
        let common = feature_level::common_level(&image, level_of).map_err(|down| {
            finalize_blocked("these brokers are down and may restart with an older version", &down)
        })?;
        let outdated = feature_level::outdated_brokers(&image, level_of);
        if common <= current && !outdated.is_empty() {
            return Err(finalize_blocked("these brokers run an older version", &outdated));
        }
        Ok(common.max(current))
    }
}

impl UpgradeStatus {
    fn new(feature_level: u32, brokers: Vec<BrokerVersion>) -> Self {
        let levels = || brokers.iter().map(|broker| broker.feature_level);
        let newest = levels().flatten().max().unwrap_or(feature_level);
        // A broker that is down is assumed to support only the current level.
        let common = levels().map(|level| level.unwrap_or(feature_level)).min().unwrap_or(feature_level);
        let (phase, next) = if newest <= feature_level {
            (UpgradePhase::None, feature_level)
        } else if common <= feature_level {
            (UpgradePhase::Rolling, newest)
        } else {
            (UpgradePhase::Ready, common)
        };
        Self {
            phase,
            feature_level,
            feature_level_next: next,
            brokers,
            new_features: feature_level::features_between(feature_level, next).collect(),
            oldest_downgrade: feature_level::oldest_compatible_release(feature_level),
            stale: None,
        }
    }
}

fn finalize_blocked(reason: &str, brokers: &[BrokerId]) -> ApiError {
    let names: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    ApiError::new(ErrorCode::Conflict, "the upgrade cannot be finalized yet")
        .reason(format!("{reason}: {}", names.join(", ")))
        .hint("start every broker with the new version, then finalize the upgrade")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(current: u32, levels: &[Option<u32>]) -> UpgradeStatus {
        let broker = |(id, level): (u32, &Option<u32>)| BrokerVersion {
            id: BrokerId(id),
            version: "0.1.0".to_owned(),
            feature_level: *level,
        };
        UpgradeStatus::new(current, (1..).zip(levels).map(broker).collect())
    }

    #[test]
    fn upgrade_is_ready_once_all_brokers_support_a_higher_level() {
        let cases = [
            (&[Some(1), Some(1)][..], UpgradePhase::None, 1),
            (&[Some(1), None], UpgradePhase::None, 1),
            (&[Some(11), Some(1)], UpgradePhase::Rolling, 11),
            (&[Some(11), None], UpgradePhase::Rolling, 11),
            (&[Some(11), Some(11)], UpgradePhase::Ready, 11),
            // With three versions involved, the cluster can move to the highest level that all brokers
            // support.
            (&[Some(11), Some(10)], UpgradePhase::Ready, 10),
        ];
        for (levels, phase, next) in cases {
            let actual = status(1, levels);
            assert_eq!((actual.phase, actual.feature_level_next), (phase, next), "{levels:?}");
            assert_eq!(actual.new_features.last().map(|(level, _)| *level), (next > 1).then_some(next));
            assert_eq!(actual.oldest_downgrade, Some("0.1.0"));
        }
        let finalized = status(11, &[Some(11), Some(11)]);
        assert_eq!(
            (finalized.phase, finalized.oldest_downgrade, finalized.new_features),
            (UpgradePhase::None, Some("0.1.0+83eea651"), vec![])
        );
    }
}
