//! Computes consumer group lag, in records and in time.

use engine::metadata::image::MetadataImage;
use tokio::time::Instant;
use wire::ids::Offset;

use crate::groups::ConsumerGroupLayer;
use crate::groups::description_types::{
    ConsumerLag, GroupDescription, GroupPartitionDescription, GroupPartitionLag,
};
use crate::groups::leader_offset_ranges::{OffsetRangeQuery, PartitionOffsetRange};

impl ConsumerGroupLayer {
    /// Queries the leaders of all partitions of these groups and fills in the lag per partition and per
    /// group.
    pub(super) async fn fill_lag(
        &self,
        image: &MetadataImage,
        groups: Vec<&mut GroupDescription>,
        deadline: Instant,
    ) {
        let partitions = groups.iter().flat_map(|group| &group.partitions);
        let queries: Vec<OffsetRangeQuery> = partitions.map(lag_query).collect();
        let mut results = self.offset_ranges(image, &queries, false, deadline).await.into_iter();
        for group in groups {
            let mut total = Some(ConsumerLag::default());
            for (partition, result) in group.partitions.iter_mut().zip(&mut results) {
                let position = result.map(|range| group_position(image, partition, &range));
                let lag = position.as_ref().ok().map(|position| position.lag);
                total = total.zip(lag).map(|(total, lag)| total.merge(lag));
                partition.position = Some(position);
            }
            group.lag = total;
        }
    }
}

fn lag_query(partition: &GroupPartitionDescription) -> OffsetRangeQuery {
    let next = partition.committed.as_ref().map_or(Offset(0), |committed| committed.offset);
    OffsetRangeQuery {
        topic_partition: partition.topic_partition.clone(),
        age_at_offset: Some(next),
        timestamp_ms: None,
    }
}

fn group_position(
    image: &MetadataImage,
    partition: &GroupPartitionDescription,
    range: &PartitionOffsetRange,
) -> GroupPartitionLag {
    let (log_start, high_watermark) = (range.log_start, range.high_watermark);
    let committed = partition.committed.as_ref().map(|committed| committed.offset);
    let default_offset = match image.topic(&partition.topic_partition.topic) {
        Some(topic) if partition.is_new_partition => topic.first_offset(log_start),
        _ => log_start,
    };
    let next = committed.unwrap_or(default_offset);
    let gaps = image.offset_gaps_by_name(&partition.topic_partition);
    let lag = ConsumerLag::from_offsets(next.0, log_start.0, high_watermark.0, range.age_ms, gaps).with_loss(
        &partition.loss,
        next,
        log_start,
        gaps,
    );
    GroupPartitionLag {
        log_start,
        high_watermark,
        lag,
        has_unread: lag.records > 0 && range.age_ms.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use engine::offset_gaps::OffsetGaps;

    use super::*;

    #[test]
    fn lag_counts_stored_uncommitted_records() {
        let lag = |next, start, end, age_ms| {
            ConsumerLag::from_offsets(next, start, end, age_ms, &OffsetGaps::default())
        };
        assert_eq!(lag(5, 0, 10, Some(700)), ConsumerLag { records: 5, ms: 700, lost: 0 });
        assert_eq!(lag(10, 0, 10, None), ConsumerLag::default());
        assert_eq!(lag(2, 8, 10, Some(3)), ConsumerLag { records: 2, ms: 3, lost: 6 });
        assert_eq!(
            lag(2, 10, 10, None),
            ConsumerLag { lost: 8, ..ConsumerLag::default() },
            "nothing is left to read"
        );
        assert_eq!(lag(12, 0, 10, Some(3)), ConsumerLag::default(), "a stale high watermark gives no lag");
        let sum =
            ConsumerLag { records: 1, ms: 9, lost: 2 }.merge(ConsumerLag { records: 4, ms: 2, lost: 1 });
        assert_eq!(sum, ConsumerLag { records: 5, ms: 9, lost: 3 });
    }
}
