//! Translation between internal leader epochs and the epochs reported to Kafka clients.
//!
//! Some clients cache the leader epoch by topic name and ignore lower epochs forever, even if the topic was
//! deleted and recreated. Reported leader epochs therefore start at a base derived from the topic's creation
//! time. Epochs stored in record batches are not translated: they are lower, and are only compared with each
//! other.

use api::Api;
use wire::ids::LeaderEpoch;

/// The start of 2026 as Unix time in half seconds. From then on, 31 bits last for 34 years. Assumes that no
/// partition sustains two leader changes per second.
const ORIGIN_HALF_SECONDS: i64 = 1_767_225_600 * 2;

/// Converts an internal leader epoch to the epoch reported to clients.
pub(crate) fn to_client(api: &Api, topic: &str, epoch: LeaderEpoch) -> i32 {
    i32::try_from(u64::from(topic_epoch_base(api, topic)) + u64::from(epoch.0)).unwrap_or(i32::MAX)
}

/// Converts a client's current leader epoch to the internal epoch, or `None` if it is negative. Returns epoch
/// 0, which no leader has, if the epoch belongs to an earlier topic with the same name.
pub(crate) fn from_client(api: &Api, topic: &str, epoch: i32) -> Option<LeaderEpoch> {
    let epoch = u32::try_from(epoch).ok()?;
    Some(LeaderEpoch(epoch.saturating_sub(topic_epoch_base(api, topic))))
}

/// Converts an epoch that the client took from a record batch. Also accepts a reported leader epoch, because
/// some clients do not distinguish the two.
pub(crate) fn from_record_epoch(api: &Api, topic: &str, epoch: i32) -> LeaderEpoch {
    let epoch = u32::try_from(epoch).unwrap_or_default();
    LeaderEpoch(epoch.checked_sub(topic_epoch_base(api, topic)).unwrap_or(epoch))
}

fn topic_epoch_base(api: &Api, topic: &str) -> u32 {
    api.topics.topic_created_ms(topic).map_or(0, epoch_base_at)
}

fn epoch_base_at(created_ms: i64) -> u32 {
    u32::try_from((created_ms / 500 - ORIGIN_HALF_SECONDS).clamp(0, i64::from(i32::MAX))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recreated_topic_starts_above_the_epochs_of_the_old_topic() {
        let new_year_2027_ms = 1_798_761_600_000;
        let old_base = epoch_base_at(new_year_2027_ms);
        assert_eq!(old_base, 365 * 24 * 60 * 60 * 2);
        let (elections_per_minute, new_base) = (60, epoch_base_at(new_year_2027_ms + 60_000));
        assert!(new_base > old_base + elections_per_minute);
        assert_eq!((epoch_base_at(0), epoch_base_at(i64::MAX)), (0, i32::MAX.cast_unsigned()));
    }
}
