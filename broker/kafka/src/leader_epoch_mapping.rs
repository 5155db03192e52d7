//! Translation between internal leader epochs and the epochs reported to Kafka clients.
//!
//! Some clients cache the leader epoch by topic name and ignore lower epochs forever, even if the topic was
//! deleted and recreated. Reported leader epochs therefore start at a base derived from the topic's creation
//! time. The epochs of fetched records start there too, so that a consumer's position shows which topic it belongs to.

use api::{Api, PositionEpoch};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use wire::ids::LeaderEpoch;

/// The start of 2026 as Unix time in half seconds. From then on, 31 bits last for 34 years. Assumes that no
/// partition sustains two leader changes per second.
const ORIGIN_HALF_SECONDS: i64 = 1_767_225_600 * 2;
/// Lower record epochs are internal ones, which consumers received or committed below feature level 14.
const MIN_TRANSLATED_EPOCH: u32 = 1 << 20;
/// The position of the leader epoch in a batch. The checksum does not cover it.
const EPOCH_BYTES: std::ops::Range<usize> = 12..16;

/// Converts an internal leader epoch to the epoch reported to clients.
pub(crate) fn to_client(api: &Api, topic: &str, epoch: LeaderEpoch) -> i32 {
    add_base(topic_epoch_base(api, topic), epoch)
}

/// Converts a client's current leader epoch to the internal epoch, or `None` if it is negative. Returns epoch
/// 0, which no leader has, if the epoch belongs to an earlier topic with the same name.
pub(crate) fn from_client(api: &Api, topic: &str, epoch: i32) -> Option<LeaderEpoch> {
    let epoch = u32::try_from(epoch).ok()?;
    Some(LeaderEpoch(epoch.saturating_sub(topic_epoch_base(api, topic))))
}

/// Converts the epoch of a record or an offset to the epoch reported to clients.
pub(crate) fn to_record_epoch(api: &Api, topic: &str, epoch: LeaderEpoch) -> i32 {
    add_base(record_epoch_base(api, topic), epoch)
}

/// Returns the bytes of stored batches with the epochs that clients see. Only the start of each batch is copied.
pub(crate) fn translate_batches(api: &Api, topic: &str, batches: Vec<Bytes>) -> Vec<Bytes> {
    if batches.is_empty() {
        return batches;
    }
    let base = record_epoch_base(api, topic);
    let mut heads = BytesMut::with_capacity(batches.len() * EPOCH_BYTES.end);
    let translate = |batch: Bytes| {
        heads.put_slice(&batch[..EPOCH_BYTES.start]);
        heads.put_i32(add_base(base, LeaderEpoch((&batch[EPOCH_BYTES]).get_u32())));
        [heads.split().freeze(), batch.slice(EPOCH_BYTES.end..)]
    };
    batches.into_iter().flat_map(translate).collect()
}

/// Converts the epoch of a consumer's position. Returns `None` if it belongs to an earlier topic with the same name.
pub(crate) fn from_position_epoch(api: &Api, topic: &str, epoch: i32) -> Option<PositionEpoch> {
    let epoch = u32::try_from(epoch).unwrap_or_default();
    match epoch.checked_sub(topic_epoch_base(api, topic)) {
        Some(internal) => Some(PositionEpoch::Translated(LeaderEpoch(internal))),
        None => (epoch < MIN_TRANSLATED_EPOCH).then_some(PositionEpoch::Untranslated(LeaderEpoch(epoch))),
    }
}

/// Converts an epoch with which a consumer's position is compared to the epoch reported to clients.
pub(crate) fn to_position_epoch(api: &Api, topic: &str, epoch: PositionEpoch) -> i32 {
    match epoch {
        PositionEpoch::Translated(epoch) => to_record_epoch(api, topic, epoch),
        PositionEpoch::Untranslated(epoch) => add_base(0, epoch),
    }
}

fn add_base(base: u32, epoch: LeaderEpoch) -> i32 {
    i32::try_from(base.saturating_add(epoch.0)).unwrap_or(i32::MAX)
}

fn record_epoch_base(api: &Api, topic: &str) -> u32 {
    if api.topics.has_topic_record_epochs() { topic_epoch_base(api, topic) } else { 0 }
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
