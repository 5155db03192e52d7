//! Group membership state shared between a consumer and its session task. The lock is held only briefly.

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

/// The subscribed topic names and patterns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Subscription {
    pub(super) topics: BTreeSet<String>,
    pub(super) patterns: BTreeSet<String>,
}

/// The consumer's membership as confirmed by the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: String,
    /// The latest member epoch received from the coordinator.
    pub(super) told: u64,
    pub(super) generation: u64,
    /// The end of the membership lease. The coordinator does not evict the member before this time.
    pub(super) valid_until: Instant,
    pub(super) session: Duration,
    pub(super) heartbeat: Duration,
}

/// A membership change that `poll` must apply.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum News {
    /// A new assignment, with its epoch and member id.
    Assignment { member: String, epoch: u64, assignment: pb::Assignment },
    /// The membership was lost, and other members own all partitions.
    Lost(ApiError),
}

/// The next action of the session task.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Wait until the consumer requests something.
    Wait,
    Join {
        id: Option<String>,
        number: u64,
        subscription: Subscription,
    },
    Beat {
        member: Member,
        released: Vec<TopicPartition>,
        /// The subscription, if it has patterns. It is resent because the patterns may match topics created
        /// later.
        patterned: Option<Subscription>,
    },
    /// Leave the group because the application exceeded the maximum poll interval.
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
    /// The version of the latest subscription. `joined_version` is the version that the coordinator knows.
    wanted_number: u64,
    joined_number: u64,
    member: Option<Member>,
    news: Option<News>,
    /// The error that prevents joining the group. It is reported once.
    trouble: Option<ApiError>,
    /// Subscribed topics that do not exist. Each is reported once.
    missing: BTreeMap<String, ApiError>,
    released: BTreeSet<TopicPartition>,
    /// When the application started processing records; `None` while it waits in `poll`.
    busy_since: Option<Instant>,
    /// Set when the consumer closes. True if it leaves permanently, so that a static member also releases its
    /// partitions.
    leaving: Option<bool>,
    left: Option<Result<(), ApiError>>,
}

/// The membership state behind a lock, with the notifications that signal changes to it.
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

    // --- Called by the consumer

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

    /// The membership change to apply. It remains pending until [`clear_event`](Self::clear_event).
    pub(super) fn news(&self) -> Option<News> {
        self.state.lock().news.clone()
    }

    /// Clears `event` after the consumer has applied it. A newer event remains pending.
    pub(super) fn done_with(&self, news: &News) {
        let mut state = self.state.lock();
        if state.news.as_ref() == Some(news) {
            state.news = None;
            self.wishes.notify_one();
        }
    }

    /// Takes the error that prevented joining, which allows the session task to try again.
    pub(super) fn take_trouble(&self) -> Option<ApiError> {
        let trouble = self.state.lock().trouble.take();
        if trouble.is_some() {
            self.wishes.notify_one();
        }
        trouble
    }

    /// Records that a subscribed topic does not exist. The topic is read once it is created, but the error is
    /// reported because the name may be misspelled.
    pub(super) fn lacks(&self, topic: &str, error: ApiError) {
        self.state.lock().missing.insert(topic.to_owned(), error);
        self.news.notify_one();
    }

    /// Takes the next missing-topic error. Returns `None` if that topic is no longer subscribed.
    pub(super) fn take_missing(&self) -> Option<ApiError> {
        let mut state = self.state.lock();
        let (topic, error) = state.missing.pop_first()?;
        let is_wanted = state.wanted.as_ref().is_some_and(|wanted| wanted.topics.contains(&topic));
        is_wanted.then_some(error)
    }

    /// Queues partitions to be reported as released in the next heartbeat.
    pub(super) fn release(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.state.lock().released.extend(partitions);
        self.wishes.notify_one();
    }

    /// Cancels the release of a partition that the consumer reads again, if the release has not been sent
    /// yet.
    pub(super) fn keep(&self, at: &TopicPartition) {
        self.state.lock().released.remove(at);
    }

    /// The end of the membership lease; `None` if the consumer is not a member.
    pub(super) fn valid_until(&self) -> Option<Instant> {
        self.state.lock().member.as_ref().map(|member| member.valid_until)
    }

    /// Records whether the application is processing records or waiting in `poll`. The session task checks
    /// this between heartbeats.
    pub(super) fn set_busy(&self, busy: bool) {
        self.state.lock().busy_since = busy.then(Instant::now);
    }

    /// Waits until there may be a change.
    pub(super) async fn changed(&self) {
        self.news.notified().await;
    }

    /// Asks the session task to leave the group and exit.
    pub(super) fn leave(&self, for_good: bool) {
        self.state.lock().leaving = Some(for_good);
        self.wishes.notify_one();
    }

    /// The result of leaving the group, once it is known.
    pub(super) fn left(&self) -> Option<Result<(), ApiError>> {
        self.state.lock().left.clone()
    }

    // --- Called by the session task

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

    /// Returns true if the long-polling heartbeat should be replaced immediately: the consumer is leaving,
    /// changed its subscription, or released more partitions.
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

    /// Handles the response to a heartbeat that was sent at `sent_at`.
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

    /// Records that the membership was lost. The session task rejoins only after the consumer has handled the
    /// event.
    pub(super) fn lost(&self, error: ApiError) {
        let mut state = self.state.lock();
        state.member = None;
        state.released.clear();
        state.joined_number = 0;
        state.news = Some(News::Lost(error));
        self.news.notify_one();
    }

    /// Records an error that prevents joining, for `poll` to report.
    pub(super) fn troubled(&self, error: ApiError) {
        self.state.lock().trouble = Some(error);
        self.news.notify_one();
    }

    /// Records the result of leaving the group.
    pub(super) fn gone(&self, how: Result<(), ApiError>) {
        self.state.lock().left = Some(how);
        self.news.notify_one();
    }
}

/// Builds the error for an application that exceeded the maximum poll interval.
pub(super) fn stuck(max: Duration) -> ApiError {
    let message = format!("poll was not called for {} ms, so the consumer left its group", max.as_millis());
    ApiError::new(ErrorCode::Timeout, message)
        .hint("lower max_poll_records to process fewer records per poll, or raise max_poll_interval_ms")
}
