//! A rolling upgrade: how far it is, whether there is a way back, and its end, from which on the cluster may use what its newest
//! version brings.

use std::time::Duration;

use engine::metadata::command::{Command, Expected};
use engine::metadata::image::MetadataImage;
use engine::metadata::level;
use engine::security::{Entry, KEYS_OWN};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use crate::access::Access;
use crate::access::rights::CLUSTER;
use crate::access::users::put;
use crate::{Operation, RequestContext};

/// Time for a cluster that has nothing yet to rise to the level that its brokers know.
pub(crate) const RISEN_WITHIN: Duration = Duration::from_secs(10);

/// Time to hear from the metadata's voters that the level has risen.
pub(crate) const NEWS_WITHIN: Duration = Duration::from_secs(1);

/// What the brokers may use among themselves, before and after a request to raise it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureLevels {
    /// The level before.
    pub before: u32,
    /// The level after; of a dry run what it would be.
    pub after: u32,
}

/// How far an upgrade is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradePhase {
    /// No broker knows more than the cluster uses.
    None,
    /// Some brokers run a newer version, others an older one, or are away.
    Rolling,
    /// Every broker runs a newer version than the cluster uses: it can be finalized.
    Ready,
}

impl UpgradePhase {
    /// The word that users see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Rolling => "rolling",
            Self::Ready => "ready",
        }
    }
}

/// The program of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerVersion {
    /// The broker.
    pub id: BrokerId,
    /// The version that it registered last.
    pub version: String,
    /// The highest feature level that it knows; `None` while it is away, since it may come back with another version.
    pub feature_level: Option<u32>,
}

/// An upgrade as the brokers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// How far it is.
    pub phase: UpgradePhase,
    /// The level that the cluster uses.
    pub feature_level: u32,
    /// The level to which finalizing would raise it, once that is possible; the present one if there is nothing to raise.
    pub feature_level_next: u32,
    /// All brokers.
    pub brokers: Vec<BrokerVersion>,
    /// What finalizing would bring, each with its level.
    pub gains: Vec<(u32, &'static str)>,
    /// The oldest released version to which brokers can go back; `None` = to none.
    pub back_to: Option<&'static str>,
    /// How old this is, if no majority of the metadata's voters confirms it.
    pub stale: Option<Duration>,
}

impl Access {
    /// How far an upgrade is.
    ///
    /// # Errors
    /// Those of every request.
    pub fn upgrade_status(&self, context: &RequestContext) -> Result<UpgradeStatus, ApiError> {
        self.admit(context, Operation::UpgradeStatus, &[CLUSTER])?;
        let (image, levels) = (self.parts().metadata.image(), self.parts().metadata.levels());
        let describe = |id: BrokerId| BrokerVersion {
            id,
            version: image.broker(id).map(|entry| entry.version.clone()).unwrap_or_default(),
            feature_level: levels.get(&id).copied(),
        };
        let brokers = level::brokers(&image).into_iter().map(describe).collect();
        let stale = self.stale_for();
        Ok(UpgradeStatus { stale, ..UpgradeStatus::of(image.feature_level, brokers) })
    }

    /// Raises the cluster's feature level to what every broker knows.
    ///
    /// # Errors
    /// `Conflict` while a broker is away or runs an older version; else those of a change of the metadata.
    pub fn finalize_upgrade(
        &self,
        context: &RequestContext,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<FeatureLevels, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::FinalizeUpgrade, &[CLUSTER]), async move {
            let before = self.parts().metadata.image().feature_level;
            let after = self.level_to_finalize()?;
            if after > before && !dry_run {
                if (level::SECURED..level::KEYS_OF_USERS).contains(&before) && after >= level::KEYS_OF_USERS {
                    let since = put(KEYS_OWN.to_owned(), &Entry::KeysOwn(self.now_ms()), Expected::Anything);
                    self.change(Command::Secure(vec![since]), deadline).await?;
                }
                self.change(Command::RaiseLevel { level: after }, deadline).await?;
            }
            Ok(FeatureLevels { before, after })
        })
    }

    /// Fails with these words while some broker may not know a level.
    ///
    /// # Errors
    /// `NotSupported`.
    pub(crate) async fn knows_level(
        &self,
        level: u32,
        lacks: &str,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let metadata = &self.parts().metadata;
        let knows = |image: &MetadataImage| image.feature_level >= level;
        // Another broker may have finalized the upgrade a moment ago. Without a majority this broker's own word counts.
        let news = deadline.min(Instant::now() + NEWS_WITHIN);
        if knows(&metadata.image()) || (metadata.refresh(news).await.is_ok() && knows(&metadata.image())) {
            return Ok(());
        }
        if level::is_unused(&metadata.image()) {
            // It rises by itself, in a moment.
            let (until, mut images) = (deadline.min(Instant::now() + RISEN_WITHIN), metadata.watch());
            if matches!(timeout_at(until, images.wait_for(|image| knows(image))).await, Ok(Ok(_))) {
                return Ok(());
            }
        }
        Err(ApiError::new(ErrorCode::NotSupported, lacks)
            .reason("some brokers run an older version, or the upgrade has not been finalized")
            .hint("check the upgrade status, then finalize the upgrade"))
    }

    /// The level that the cluster could have now; its present one while some broker stands in the way.
    pub(crate) fn feature_level_known(&self) -> u32 {
        self.level_to_finalize().unwrap_or_else(|_| self.parts().metadata.image().feature_level)
    }

    fn level_to_finalize(&self) -> Result<u32, ApiError> {
        let metadata = &self.parts().metadata;
        let (image, levels) = (metadata.image(), metadata.levels());
        let present = image.feature_level;
        let level_of = |broker| levels.get(&broker).copied();
        let common = level::common(&image, level_of).map_err(|away| {
            in_the_way("these brokers are down and may restart with an older version", &away)
        })?;
        let behind = level::behind(&image, level_of);
        if common <= present && !behind.is_empty() {
            return Err(in_the_way("these brokers run an older version", &behind));
        }
        Ok(common.max(present))
    }
}

impl UpgradeStatus {
    fn of(feature_level: u32, brokers: Vec<BrokerVersion>) -> Self {
        let known = || brokers.iter().map(|broker| broker.feature_level);
        let newest = known().flatten().max().unwrap_or(feature_level);
        // Whoever is away counts as one that knows no more than the cluster uses.
        let common = known().map(|level| level.unwrap_or(feature_level)).min().unwrap_or(feature_level);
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
            gains: level::gains(feature_level, next).collect(),
            back_to: level::oldest_let_in(feature_level),
            stale: None,
        }
    }
}

fn in_the_way(what: &str, brokers: &[BrokerId]) -> ApiError {
    let names: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    ApiError::new(ErrorCode::Conflict, "the upgrade cannot be finalized yet")
        .reason(format!("{what}: {}", names.join(", ")))
        .hint("start every broker with the new version, then finalize the upgrade")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(present: u32, levels: &[Option<u32>]) -> UpgradeStatus {
        let broker = |(id, level): (u32, &Option<u32>)| BrokerVersion {
            id: BrokerId(id),
            version: "0.1.0".to_owned(),
            feature_level: *level,
        };
        UpgradeStatus::of(present, (1..).zip(levels).map(broker).collect())
    }

    #[test]
    fn an_upgrade_is_ready_once_every_broker_knows_more_than_the_cluster_uses() {
        let cases = [
            (&[Some(1), Some(1)][..], UpgradePhase::None, 1),
            (&[Some(1), None], UpgradePhase::None, 1),
            (&[Some(11), Some(1)], UpgradePhase::Rolling, 11),
            (&[Some(11), None], UpgradePhase::Rolling, 11),
            (&[Some(11), Some(11)], UpgradePhase::Ready, 11),
            // Three versions: the cluster can use what the second one brings.
            (&[Some(11), Some(10)], UpgradePhase::Ready, 10),
        ];
        for (levels, phase, next) in cases {
            let found = status(1, levels);
            assert_eq!((found.phase, found.feature_level_next), (phase, next), "{levels:?}");
            assert_eq!(found.gains.last().map(|(level, _)| *level), (next > 1).then_some(next));
            assert_eq!(found.back_to, Some("0.1.0"));
        }
        let finalized = status(11, &[Some(11), Some(11)]);
        assert_eq!((finalized.phase, finalized.back_to, finalized.gains), (UpgradePhase::None, None, vec![]));
    }
}
