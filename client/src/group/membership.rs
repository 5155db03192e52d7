//! State shared by a consumer and the task that keeps its session. Locked only for a few lines at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use crate::sync::Mutex;
use crate::time::ms;

/// Topics by name and by pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Subscription {
    pub(super) topics: BTreeSet<String>,
    pub(super) patterns: BTreeSet<String>,
}

/// The member as the coordinator knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: String,
    /// The latest epoch that it received.
    pub(super) told: u64,
    pub(super) generation: u64,
    /// It is certainly a member until then.
    pub(super) valid_until: Instant,
    pub(super) session: Duration,
    pub(super) heartbeat: Duration,
}

/// A change that `poll` must handle.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum News {
    /// A new assignment, with its epoch and member id.
    Assignment { member: String, epoch: u64, assignment: pb::Assignment },
    /// It is not a member any more; other members own everything.
    Lost(ApiError),
}

/// What the session task has to do next.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Nothing, until the consumer requests something.
    Wait,
    Join {
        id: Option<String>,
        number: u64,
        subscription: Subscription,
    },
    Beat {
        member: Member,
        released: Vec<TopicPartition>,
        /// With what it joined, if there are patterns: they may find topics later.
        patterned: Option<Subscription>,
    },
    /// The application does not call `poll` any more.
    GiveUp {
        member: Member,
    },
    Leave {
        id: Option<String>,
        for_good: bool,
    },
}

#[derive(Debug, Default)]
struct State {
    wanted: Option<Subscription>,
    /// Number of the latest subscription, and of the one that the coordinator knows.
    wanted_number: u64,
    joined_number: u64,
    member: Option<Member>,
    news: Option<News>,
    /// Why it cannot become a member; reported once.
    trouble: Option<ApiError>,
    /// Topics that it names and that are not there; each is reported once.
    missing: BTreeMap<String, ApiError>,
    released: BTreeSet<TopicPartition>,
    /// Since when the application has been processing records; `None` = it waits in `poll`.
    busy_since: Option<Instant>,
    /// Set when the consumer closes; true if it will not come back.
    leaving: Option<bool>,
    left: Option<Result<(), ApiError>>,
}

/// The shared state with its notifications.
#[derive(Debug)]
pub(super) struct Membership {
    state: Mutex<State>,
    busy_max: Duration,
    /// Wakes `poll`.
    news: Notify,
    /// Wakes the session task.
    wishes: Notify,
}

impl Membership {
    pub(super) fn new(busy_max: Duration) -> Self {
        Self { state: Mutex::default(), busy_max, news: Notify::new(), wishes: Notify::new() }
    }

    // --- for the consumer

    pub(super) fn subscribe(&self, subscription: Subscription) {
        let mut state = self.state.lock();
        if state.wanted.as_ref() != Some(&subscription) {
            state.wanted = Some(subscription);
            state.wanted_number += 1;
            self.wishes.notify_one();
        }
    }

    pub(super) fn subscription(&self) -> Subscription {
        self.state.lock().wanted.clone().unwrap_or_default()
    }

    pub(super) fn member(&self) -> Option<Member> {
        self.state.lock().member.clone()
    }

    /// The current change to handle; it stays until [`done_with`](Self::done_with).
    pub(super) fn news(&self) -> Option<News> {
        self.state.lock().news.clone()
    }

    /// The consumer has handled the change. A newer one stays.
    pub(super) fn done_with(&self, news: &News) {
        let mut state = self.state.lock();
        if state.news.as_ref() == Some(news) {
            state.news = None;
            self.wishes.notify_one();
        }
    }

    /// Why it cannot become a member. Reading the error allows another attempt.
    pub(super) fn take_trouble(&self) -> Option<ApiError> {
        let trouble = self.state.lock().trouble.take();
        if trouble.is_some() {
            self.wishes.notify_one();
        }
        trouble
    }

    /// A topic that is not there. It is read once it is, but its name may also be misspelt.
    pub(super) fn lacks(&self, topic: &str, error: ApiError) {
        self.state.lock().missing.insert(topic.to_owned(), error);
        self.news.notify_one();
    }

    /// Why nothing comes of one of the topics.
    pub(super) fn take_missing(&self) -> Option<ApiError> {
        let mut state = self.state.lock();
        let (topic, error) = state.missing.pop_first()?;
        let is_wanted = state.wanted.as_ref().is_some_and(|wanted| wanted.topics.contains(&topic));
        is_wanted.then_some(error)
    }

    /// The consumer does not read these partitions any more.
    pub(super) fn release(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.state.lock().released.extend(partitions);
        self.wishes.notify_one();
    }

    /// The consumer reads this partition again: cancels an earlier release if it was not sent yet.
    pub(super) fn keep(&self, at: &TopicPartition) {
        self.state.lock().released.remove(at);
    }

    /// Until when it is certainly a member; `None` = it is not one.
    pub(super) fn valid_until(&self) -> Option<Instant> {
        self.state.lock().member.as_ref().map(|member| member.valid_until)
    }

    /// Notes whether the application is processing records or waits in `poll`. Checked between two
    /// heartbeats.
    pub(super) fn set_busy(&self, busy: bool) {
        self.state.lock().busy_since = busy.then(Instant::now);
    }

    /// Waits until there may be a change.
    pub(super) async fn changed(&self) {
        self.news.notified().await;
    }

    /// Asks the session task to leave the group and to end.
    pub(super) fn leave(&self, for_good: bool) {
        self.state.lock().leaving = Some(for_good);
        self.wishes.notify_one();
    }

    /// Result of leaving.
    pub(super) fn left(&self) -> Option<Result<(), ApiError>> {
        self.state.lock().left.clone()
    }

    // --- for the session task

    pub(super) async fn wished(&self) {
        self.wishes.notified().await;
    }

    pub(super) fn step(&self, now: Instant) -> Step {
        let state = self.state.lock();
        let id = state.member.as_ref().map(|member| member.id.clone());
        if let Some(for_good) = state.leaving {
            return Step::Leave { id, for_good };
        }
        let is_lost = matches!(state.news, Some(News::Lost(_)));
        let Some(subscription) = state.wanted.as_ref().filter(|_| !is_lost && state.trouble.is_none()) else {
            return Step::Wait;
        };
        if let Some(member) = &state.member
            && state.busy_since.is_some_and(|since| now.saturating_duration_since(since) >= self.busy_max)
        {
            return Step::GiveUp { member: member.clone() };
        }
        match &state.member {
            Some(member) if state.joined_number == state.wanted_number => {
                let released = state.released.iter().cloned().collect();
                let patterned = Some(subscription).filter(|wanted| !wanted.patterns.is_empty()).cloned();
                Step::Beat { member: member.clone(), released, patterned }
            }
            _ => Step::Join { id, number: state.wanted_number, subscription: subscription.clone() },
        }
    }

    /// True if a waiting heartbeat should be replaced by a new one.
    pub(super) fn is_urgent(&self, under_way: &[TopicPartition]) -> bool {
        let state = self.state.lock();
        state.leaving.is_some()
            || state.joined_number != state.wanted_number
            || state.released.iter().any(|at| !under_way.contains(at))
    }

    pub(super) fn joined(&self, number: u64, member: Member, assignment: pb::Assignment) {
        let mut state = self.state.lock();
        state.joined_number = number;
        state.news = Some(News::Assignment { member: member.id.clone(), epoch: member.told, assignment });
        state.member = Some(member);
        self.news.notify_one();
    }

    /// Handles the answer to a heartbeat that was sent at `sent`.
    pub(super) fn heard(&self, sent: Instant, released: &[TopicPartition], answer: pb::HeartbeatResponse) {
        let mut state = self.state.lock();
        for at in released {
            state.released.remove(at);
        }
        let Some(member) = &mut state.member else { return };
        let was_valid = member.valid_until > Instant::now();
        let valid = sent + ms(answer.valid_ms);
        member.valid_until = member.valid_until.max(valid);
        member.told = answer.member_epoch;
        member.generation = answer.generation;
        let member = member.id.clone();
        if let Some(assignment) = answer.assignment {
            state.news = Some(News::Assignment { member, epoch: answer.member_epoch, assignment });
            self.news.notify_one();
        } else if !was_valid {
            self.news.notify_one();
        }
    }

    /// It is not a member any more. It joins again only after the consumer has handled that.
    pub(super) fn lost(&self, error: ApiError) {
        let mut state = self.state.lock();
        state.member = None;
        state.released.clear();
        state.joined_number = 0;
        state.news = Some(News::Lost(error));
        self.news.notify_one();
    }

    /// It cannot become a member.
    pub(super) fn troubled(&self, error: ApiError) {
        self.state.lock().trouble = Some(error);
        self.news.notify_one();
    }

    /// It has left the group.
    pub(super) fn gone(&self, how: Result<(), ApiError>) {
        self.state.lock().left = Some(how);
        self.news.notify_one();
    }
}

/// The application has not called `poll` for too long.
pub(super) fn stuck(max: Duration) -> ApiError {
    let message = format!("poll was not called for {} ms, so the consumer left its group", max.as_millis());
    ApiError::new(ErrorCode::Timeout, message)
        .hint("lower max_poll_records to process fewer records per poll, or raise max_poll_interval_ms")
}
