//! The health conditions and the overdue time of cron schedules. Only the metadata leader reports them.

use diagnostics::{Code, HealthCondition};
use engine::metadata::cron::Cron;
use engine::metadata::image::MetadataImage;
use wire::place::time_text;

use crate::queues::QueueLayer;

const OVERDUE_AFTER_MS: i64 = 30_000;
/// Smaller corrections of the clocks resolve themselves.
const AHEAD_AFTER_MS: i64 = 60_000;

/// True if the next tick was computed from a time that is now in the future.
pub(super) fn is_ahead(cron: &Cron, now_ms: i64) -> bool {
    cron.evaluated_ms.saturating_sub(now_ms) > AHEAD_AFTER_MS
}

/// Why the next tick will be skipped. Validating the whole record would be too slow for a health check.
fn topic_problem(image: &MetadataImage, cron: &Cron) -> Option<&'static str> {
    let Some(topic) = image.topic(&cron.settings.topic) else { return Some("its topic does not exist") };
    (topic.is_compacted() && cron.settings.key.is_none())
        .then_some("its topic is compacted and it has no key")
}

fn condition(cron: &Cron, topic_problem: Option<&str>, now_ms: i64) -> Option<HealthCondition> {
    let next = time_text(cron.next_ms);
    let (code, message, detail) = if is_ahead(cron, now_ms) {
        let detail = format!("has no tick until {next}");
        (Code::CronAhead, "a cron schedule is ahead of the clocks", detail)
    } else if now_ms.saturating_sub(cron.next_ms) > OVERDUE_AFTER_MS {
        (Code::CronOverdue, "a cron schedule is overdue", format!("was due at {next}"))
    } else if let Some(reason) = &cron.skip_reason {
        (Code::CronSkipped, "a cron schedule has skipped ticks", format!("skipped them because {reason}"))
    } else {
        let detail = format!("is due at {next}, but {}", topic_problem?);
        (Code::CronSkipped, "a cron schedule will skip its next tick", detail)
    };
    let condition = HealthCondition::warning(code, message).with_error(&format!("{} {detail}", cron.name));
    Some(condition.with_topic(&cron.settings.topic, None).with_cron_remedy(&cron.name))
}

impl QueueLayer {
    pub(crate) fn cron_conditions(&self) -> Vec<HealthCondition> {
        let image = self.access.deps().metadata.image();
        let conditions =
            self.map_active_crons(|cron, now_ms| condition(cron, topic_problem(&image, cron), now_ms));
        conditions.into_iter().flatten().collect()
    }

    pub(crate) fn update_cron_metrics(&self) {
        let overdue_ms = self.map_active_crons(|cron, now_ms| now_ms.saturating_sub(cron.next_ms));
        self.access.metrics().crons.overdue_seconds.set(overdue_ms.into_iter().fold(0, i64::max) / 1000);
    }

    fn map_active_crons<T>(&self, map: impl Fn(&Cron, i64) -> T) -> Vec<T> {
        let (metadata, now_ms) = (&self.access.deps().metadata, self.tick_time_ms());
        if !metadata.is_leader() {
            return Vec::new();
        }
        metadata.image().crons.values().filter(|cron| !cron.paused).map(|cron| map(cron, now_ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_or_future_schedule_has_a_condition() {
        let cron = Cron { evaluated_ms: 100_000, next_ms: 200_000, ..Cron::default() };
        let kinds =
            [39_999, 40_000, 230_000, 230_001].map(|now_ms| Some(condition(&cron, None, now_ms)?.kind));
        assert_eq!(kinds, [Some("cron-ahead".to_owned()), None, None, Some("cron-overdue".to_owned())]);
    }
}
