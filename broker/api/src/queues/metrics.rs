//! Queue metrics for `/metrics`. Each broker reports on the partitions that it leads.

use std::collections::BTreeMap;

use engine::metadata::image::MetadataImage;
use wire::ids::{GroupId, Offset, TopicPartition};
use wire::topic_name::INTERNAL_PREFIX;

use crate::groups::age;
use crate::metrics::{QueueLabel, QueueMetrics};
use crate::queues::{QueueQuestion, QueueWord, Queues, schedule};

/// Maximum number of queues that get metric series. Queues with the oldest unacknowledged records take
/// priority.
const SERIES_MAX: usize = 1_000;

impl Queues {
    /// Updates the queue metrics from the partitions that this broker leads.
    pub(crate) async fn measure_queues(&self, metrics: &QueueMetrics) {
        let open = self.hub.open();
        let count = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        let (mut seen, mut ages) = (Vec::new(), BTreeMap::new());
        for queue in open {
            let word = self.queue_word(&queue, &QueueQuestion::default()).await;
            let standings = word.partitions.values().map(|(standing, _)| standing);
            let (open, leased) =
                standings.fold((0, 0), |(open, leased), one| (open + one.open, leased + one.leased));
            if queue.name == GroupId(schedule::TOPIC.to_owned()) {
                metrics.scheduled.set(count(open));
            }
            if !queue.name.0.starts_with(INTERNAL_PREFIX) {
                let oldest_ms = self.oldest_here(&word, &mut ages).await;
                seen.push((oldest_ms, queue.name.0.clone(), open, leased, word.dead));
            }
        }
        seen.sort_by_key(|(oldest_ms, ..)| std::cmp::Reverse(*oldest_ms));
        metrics.open.clear();
        metrics.leased.clear();
        metrics.oldest.clear();
        metrics.dead.clear();
        for (oldest_ms, group, open, leased, dead) in seen.into_iter().take(SERIES_MAX) {
            let label = QueueLabel { group };
            #[expect(clippy::cast_precision_loss, reason = "52 bits of precision are enough for a metric")]
            let seconds = oldest_ms as f64 / 1_000.0;
            metrics.oldest.get_or_create(&label).set(seconds);
            metrics.open.get_or_create(&label).set(count(open));
            metrics.leased.get_or_create(&label).set(count(leased));
            metrics.dead.get_or_create(&label).set(count(dead));
        }
    }

    /// Age in milliseconds of the oldest unacknowledged record in the reported partitions. `ages` caches
    /// lookups across queues.
    async fn oldest_here(&self, word: &QueueWord, ages: &mut BTreeMap<(TopicPartition, u64), u64>) -> u64 {
        let image = self.parts().metadata.image();
        let mut oldest = 0;
        for (of, (standing, _)) in word.partitions.iter().filter(|(_, (standing, _))| standing.open > 0) {
            let place = (of.clone(), standing.floor);
            let age_ms = match ages.get(&place) {
                Some(known) => *known,
                None => {
                    let age_ms = self.age_here(&image, of, standing.floor).await.unwrap_or_default();
                    ages.insert(place, age_ms);
                    age_ms
                }
            };
            oldest = oldest.max(age_ms);
        }
        oldest
    }

    async fn age_here(&self, image: &MetadataImage, of: &TopicPartition, offset: u64) -> Option<u64> {
        let replica = self.replica(image, image.topic(&of.topic)?, of.partition).ok()?;
        age(self, &replica, Offset(offset).max(replica.log_start()), replica.high_watermark()).await.ok()?
    }
}
