//! Remembers the background tasks that keep failing, so that the health checks can report them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::{RaftGroupId, TopicId};

/// A task is reported once it has failed for this long, which outlasts an election or a restart.
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// A failure that is not repeated within this time is forgotten: the work has moved or become unnecessary.
const EXPIRY: Duration = Duration::from_secs(30);
/// Maximum number of subjects per task, so that one task cannot displace the others.
const MAX_SUBJECTS: usize = 64;

/// The object on which a background task works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskSubject {
    /// The broker as a whole.
    Broker,
    /// A topic.
    Topic(TopicId),
    /// A partition, or the metadata group.
    Group(RaftGroupId),
    /// A mirror, by its ID.
    Mirror(Uuid),
}

impl From<RaftGroupId> for TaskSubject {
    fn from(group: RaftGroupId) -> Self {
        Self::Group(group)
    }
}

/// A background task that keeps failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingTask {
    /// The subject of the sentence "... has been failing", such as `compaction`.
    pub task: &'static str,
    /// The object on which the task fails.
    pub subject: TaskSubject,
    /// The time since the first of the consecutive failures.
    pub duration: Duration,
    /// The latest error.
    pub error: String,
}

struct FailureStreak {
    first: Instant,
    last: Instant,
    /// `None` if only a success ends the streak.
    expiry: Option<Duration>,
    error: String,
}

impl FailureStreak {
    fn is_current(&self) -> bool {
        self.expiry.is_none_or(|expiry| self.last.elapsed() < expiry)
    }

    fn is_lasting(&self) -> bool {
        let end = if self.expiry.is_some() { self.last } else { Instant::now() };
        self.is_current() && end - self.first >= REPORT_AFTER
    }
}

/// The consecutive failures of a broker's background tasks.
#[derive(Default)]
pub struct TaskFailures(Mutex<BTreeMap<&'static str, BTreeMap<TaskSubject, FailureStreak>>>);

impl TaskFailures {
    /// Records the result of a task that retries within seconds for as long as it has work.
    pub fn record<T>(
        &self,
        task: &'static str,
        subject: impl Into<TaskSubject>,
        result: &Result<T, impl Display>,
    ) {
        self.record_slow(task, subject, Duration::ZERO, result);
    }

    /// Like [`TaskFailures::record`], for a task whose next result is due after about `interval`.
    pub fn record_slow<T>(
        &self,
        task: &'static str,
        subject: impl Into<TaskSubject>,
        interval: Duration,
        result: &Result<T, impl Display>,
    ) {
        self.update(
            task,
            subject.into(),
            Some(EXPIRY + interval * 2),
            result.as_ref().err().map(ToString::to_string),
        );
    }

    /// Records the result of a task whose failure lasts until it succeeds or is cleared.
    pub fn record_until_success<T>(
        &self,
        task: &'static str,
        subject: impl Into<TaskSubject>,
        result: &Result<T, impl Display>,
    ) {
        self.update(task, subject.into(), None, result.as_ref().err().map(ToString::to_string));
    }

    /// Forgets the failures of a task that has succeeded or has no more work.
    pub fn clear(&self, task: &'static str, subject: impl Into<TaskSubject>) {
        self.update(task, subject.into(), None, None);
    }

    fn update(
        &self,
        task: &'static str,
        subject: TaskSubject,
        expiry: Option<Duration>,
        error: Option<String>,
    ) {
        let mut tasks = locked(&self.0);
        let streaks = tasks.entry(task).or_default();
        let previous = streaks.remove(&subject);
        let Some(error) = error else { return };
        streaks.retain(|_, streak| streak.is_current());
        if streaks.len() < MAX_SUBJECTS {
            let last = Instant::now();
            let was_lasting =
                previous.as_ref().is_some_and(|streak| streak.last - streak.first >= REPORT_AFTER);
            let first = previous.filter(FailureStreak::is_current).map_or(last, |streak| streak.first);
            if !was_lasting && last - first >= REPORT_AFTER {
                tracing::warn!(task, ?subject, error, "a background task keeps failing");
            }
            streaks.insert(subject, FailureStreak { first, last, expiry, error });
        }
    }

    /// Returns the tasks that keep failing.
    #[must_use]
    pub fn lasting(&self) -> Vec<FailingTask> {
        let mut failing = Vec::new();
        for (task, streaks) in locked(&self.0).iter() {
            for (&subject, streak) in streaks.iter().filter(|(_, streak)| streak.is_lasting()) {
                failing.push(FailingTask {
                    task,
                    subject,
                    duration: streak.first.elapsed(),
                    error: streak.error.clone(),
                });
            }
        }
        failing
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_repeated_failures_are_reported_until_they_end() {
        let (failures, group) = (TaskFailures::default(), RaftGroupId(1));
        let errors = || failures.lasting().into_iter().map(|task| task.error).collect::<Vec<_>>();
        for ends_with_success in [false, true] {
            failures.record("flush", group, &Err::<(), _>("first"));
            advance(REPORT_AFTER).await;
            assert!(errors().is_empty());
            failures.record("flush", group, &Err::<(), _>("second"));
            failures.clear("flush", RaftGroupId(2));
            assert_eq!(errors(), ["second"]);
            if ends_with_success {
                failures.record("flush", group, &Ok::<_, String>(()))
            } else {
                advance(EXPIRY).await
            }
            assert!(errors().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_task_cannot_fill_the_registry() {
        let failures = TaskFailures::default();
        (0..1_000).for_each(|id| failures.record_until_success("a", RaftGroupId(id), &Err::<(), _>("e")));
        failures.record_until_success("b", TaskSubject::Broker, &Err::<(), _>("e"));
        advance(EXPIRY * 10).await;
        assert_eq!(failures.lasting().len(), MAX_SUBJECTS + 1);
    }
}
