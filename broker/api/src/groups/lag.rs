//! Computes consumer group lag, in records and in time.

use engine::metadata::image::MetadataImage;
use tokio::time::Instant;
use wire::ids::Offset;

use crate::groups::ConsumerGroups;
use crate::groups::bounds::{Bounds, BoundsQuery};
use crate::groups::description::{GroupDescription, GroupPartition, GroupPosition, Lag};

impl ConsumerGroups {
    /// Queries the leaders of all partitions of these groups and fills in the lag per partition and per
    /// group.
    pub(super) async fn fill_lag(
        &self,
        image: &MetadataImage,
        groups: Vec<&mut GroupDescription>,
        deadline: Instant,
    ) {
        let partitions = groups.iter().flat_map(|group| &group.partitions);
        let queries: Vec<BoundsQuery> = partitions.map(query).collect();
        let mut answers = self.bounds(image, &queries, false, deadline).await.into_iter();
        for group in groups {
            let mut total = Some(Lag::default());
            for (partition, answer) in group.partitions.iter_mut().zip(&mut answers) {
                let position = answer.map(|bounds| position(partition, &bounds));
                let lag = position.as_ref().ok().map(|position| position.lag);
                total = total.zip(lag).map(|(total, lag)| total.with(lag));
                partition.position = Some(position);
            }
            group.lag = total;
        }
    }
}

fn query(partition: &GroupPartition) -> BoundsQuery {
    let next = partition.committed.as_ref().map_or(Offset(0), |committed| committed.offset);
    BoundsQuery { of: partition.of.clone(), age_of: Some(next), timestamp_ms: None }
}

fn position(partition: &GroupPartition, bounds: &Bounds) -> GroupPosition {
    let (log_start, high_watermark) = (bounds.log_start, bounds.high_watermark);
    let committed = partition.committed.as_ref().map(|committed| committed.offset);
    let next = committed.unwrap_or(if partition.is_later { Offset(0) } else { log_start });
    let lag = Lag::of(next.0, log_start.0, high_watermark.0, bounds.age_ms).with_loss(
        &partition.loss,
        next,
        log_start,
    );
    GroupPosition { log_start, high_watermark, lag, has_unread: lag.records > 0 && bounds.age_ms.is_some() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_counts_what_is_there_and_not_yet_committed() {
        assert_eq!(Lag::of(5, 0, 10, Some(700)), Lag { records: 5, ms: 700, lost: 0 });
        assert_eq!(Lag::of(10, 0, 10, None), Lag::default());
        assert_eq!(Lag::of(2, 8, 10, Some(3)), Lag { records: 2, ms: 3, lost: 6 });
        assert_eq!(Lag::of(2, 10, 10, None), Lag { lost: 8, ..Lag::default() }, "nothing is left to read");
        assert_eq!(Lag::of(12, 0, 10, Some(3)), Lag::default(), "a stale high watermark gives no lag");
        let sum = Lag { records: 1, ms: 9, lost: 2 }.with(Lag { records: 4, ms: 2, lost: 1 });
        assert_eq!(sum, Lag { records: 5, ms: 9, lost: 3 });
    }
}
