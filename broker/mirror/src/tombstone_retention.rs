//! [`TombstoneRetentionHistory`], the observed `delete_retention_ms` of a Kafka source's topics.
//!
//! Kafka does not report which tombstones it has removed. The mirror can rule out a removal only for a period in
//! which it knows the setting, because an operator may have lowered and restored it.

use std::collections::BTreeMap;

use wire::ids::TopicId;

/// The settings are unknown between two samples that are further apart than this.
const MAX_SAMPLE_GAP_MS: i64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct TombstoneRetentionHistory {
    /// The times of the first and last sample since the last interruption.
    observed_ms: Option<(i64, i64)>,
    /// The last time at which each topic had each retention.
    topics: BTreeMap<TopicId, BTreeMap<u64, i64>>,
}

impl TombstoneRetentionHistory {
    /// Records the retention of all compacted topics.
    pub(crate) fn record(&mut self, retentions: &BTreeMap<TopicId, u64>, now_ms: i64) {
        self.observed_ms = Some((self.observed_since(now_ms).unwrap_or(now_ms), now_ms));
        self.topics.retain(|topic, _| retentions.contains_key(topic));
        for (topic, retention_ms) in retentions {
            let values = self.topics.entry(*topic).or_default();
            values.retain(|earlier_ms, _| earlier_ms < retention_ms);
            values.insert(*retention_ms, now_ms);
        }
    }

    pub(crate) fn interrupt(&mut self) {
        self.observed_ms = None;
    }

    /// The time from which the settings are known without interruption.
    pub(crate) fn observed_since(&self, now_ms: i64) -> Option<i64> {
        let (first_ms, last_ms) = self.observed_ms?;
        (now_ms.saturating_sub(last_ms) <= MAX_SAMPLE_GAP_MS).then_some(first_ms)
    }

    /// The lowest retention that the topic was observed to have from `since_ms` on.
    pub(crate) fn lowest_since(&self, topic: TopicId, since_ms: i64) -> Option<u64> {
        let mut values = self.topics.get(&topic)?.iter();
        values.find(|(_, seen_ms)| **seen_ms >= since_ms).map(|(retention_ms, _)| *retention_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_a_restored_setting_and_detects_an_outage() {
        let (topic, mut history) = (TopicId(Default::default()), TombstoneRetentionHistory::default());
        for (retention_ms, time_ms) in [(900, 1_000), (5, 2_000), (900, 3_000)] {
            history.record(&[(topic, retention_ms)].into(), time_ms);
        }
        assert_eq!(
            [1_000, 2_500].map(|since_ms| history.lowest_since(topic, since_ms)),
            [Some(5), Some(900)]
        );
        assert_eq!([4_000, 60_000].map(|now_ms| history.observed_since(now_ms)), [Some(1_000), None]);
        history.record(&BTreeMap::new(), 60_000);
        assert_eq!(history.observed_since(60_000), Some(60_000));
    }
}
