//! Group membership state shared between a consumer and its session task. The lock is held only briefly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use crate::non_poisoning_locks::Mutex;
use crate::time::ms;

/// The subscribed topic names and patterns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SubscribedTopicsAndPatterns {
    pub(super) topics: BTreeSet<String>,
    pub(super) patterns: BTreeSet<String>,
}

/// The consumer's membership as confirmed by the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConfirmedMembership {
    pub(super) id: String,
    /// The latest member epoch received from the coordinator.
    pub(super) epoch: u64,
    pub(super) generation: u64,
    /// The end of the membership lease. The coordinator does not evict the member before this time.
    pub(super) valid_until: Instant,
    pub(super) session_timeout: Duration,
    pub(super) heartbeat_interval: Duration,
}

/// A membership change that `poll` must apply.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum MembershipEvent {
    /// A new assignment, with its epoch and member id.
    Assignment { member: String, epoch: u64, assignment: pb::Assignment },
    /// The membership was lost, and other members own all partitions.
    Lost(ApiError),
}

/// The next action of the session task.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum NextSessionAction {
    /// Wait until the consumer requests something.
    Wait,
    Join {
        id: Option<String>,
        subscription_version: u64,
        subscription: SubscribedTopicsAndPatterns,
    },
    Heartbeat {
        member: ConfirmedMembership,
        released: Vec<TopicPartition>,
        /// The subscription, if it has patterns. It is resent because the patterns may match topics created
        /// later.
        pattern_subscription: Option<SubscribedTopicsAndPatterns>,
    },
    /// Leave the group because the application exceeded the maximum poll interval.
    PollIntervalExceeded {
        member: ConfirmedMembership,
    },
    Leave {
        id: Option<String>,
        permanent: bool,
    },
}

#[derive(Debug, Default)]
struct MembershipState {
    subscription: Option<SubscribedTopicsAndPatterns>,
    /// The version of the latest subscription. `joined_version` is the version that the coordinator knows.
    subscription_version: u64,
    joined_version: u64,
    member: Option<ConfirmedMembership>,
    pending_event: Option<MembershipEvent>,
    /// The error that prevents joining the group. It is reported once.
    join_error: Option<ApiError>,
    /// Subscribed topics that do not exist. Each is reported once.
    missing_topics: BTreeMap<String, ApiError>,
    released: BTreeSet<TopicPartition>,
    /// When the application started processing records; `None` while it waits in `poll`.
    busy_since: Option<Instant>,
    /// Set when the consumer closes. True if it leaves permanently, so that a static member also releases its
    /// partitions.
    leaving: Option<bool>,
    leave_result: Option<Result<(), ApiError>>,
}

/// The membership state behind a lock, with the notifications that signal changes to it.
#[derive(Debug)]
pub(super) struct SharedMembershipState {
    state: Mutex<MembershipState>,
    max_poll_interval: Duration,
    /// Wakes `poll`.
    consumer_wakeup: Notify,
    /// Wakes the session task.
    session_wakeup: Notify,
}

impl SharedMembershipState {
    pub(super) fn new(max_poll_interval: Duration) -> Self {
        Self {
            state: Mutex::default(),
            max_poll_interval,
            consumer_wakeup: Notify::new(),
            session_wakeup: Notify::new(),
        }
    }

    // --- Called by the consumer

    pub(super) fn subscribe(&self, subscription: SubscribedTopicsAndPatterns) {
        let mut state = self.state.lock();
        if state.subscription.as_ref() != Some(&subscription) {
            state.subscription = Some(subscription);
            state.subscription_version += 1;
            self.session_wakeup.notify_one();
        }
    }

    pub(super) fn subscription(&self) -> SubscribedTopicsAndPatterns {
        self.state.lock().subscription.clone().unwrap_or_default()
    }

    pub(super) fn member(&self) -> Option<ConfirmedMembership> {
        self.state.lock().member.clone()
    }

    /// The membership change to apply. It remains pending until [`clear_event`](Self::clear_event).
    pub(super) fn pending_event(&self) -> Option<MembershipEvent> {
        self.state.lock().pending_event.clone()
    }

    /// Clears `event` after the consumer has applied it. A newer event remains pending.
    pub(super) fn clear_event(&self, event: &MembershipEvent) {
        let mut state = self.state.lock();
        if state.pending_event.as_ref() == Some(event) {
            state.pending_event = None;
            self.session_wakeup.notify_one();
        }
    }

    /// Takes the error that prevented joining, which allows the session task to try again.
    pub(super) fn take_join_error(&self) -> Option<ApiError> {
        let join_error = self.state.lock().join_error.take();
        if join_error.is_some() {
            self.session_wakeup.notify_one();
        }
        join_error
    }

    /// Records that a subscribed topic does not exist. The topic is read once it is created, but the error is
    /// reported because the name may be misspelled.
    pub(super) fn report_missing_topic(&self, topic: &str, error: ApiError) {
        self.state.lock().missing_topics.insert(topic.to_owned(), error);
        self.consumer_wakeup.notify_one();
    }

    /// Takes the next missing-topic error. Returns `None` if that topic is no longer subscribed.
    pub(super) fn take_missing_topic_error(&self) -> Option<ApiError> {
        let mut state = self.state.lock();
        let (topic, error) = state.missing_topics.pop_first()?;
        let is_subscribed =
            state.subscription.as_ref().is_some_and(|current| current.topics.contains(&topic));
        is_subscribed.then_some(error)
    }

    /// Queues partitions to be reported as released in the next heartbeat.
    pub(super) fn release(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.state.lock().released.extend(partitions);
        self.session_wakeup.notify_one();
    }

    /// Cancels the release of a partition that the consumer reads again, if the release has not been sent
    /// yet.
    pub(super) fn cancel_release(&self, tp: &TopicPartition) {
        self.state.lock().released.remove(tp);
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
        self.consumer_wakeup.notified().await;
    }

    /// Asks the session task to leave the group and exit.
    pub(super) fn leave(&self, permanent: bool) {
        self.state.lock().leaving = Some(permanent);
        self.session_wakeup.notify_one();
    }

    /// The result of leaving the group, once it is known.
    pub(super) fn leave_result(&self) -> Option<Result<(), ApiError>> {
        self.state.lock().leave_result.clone()
    }

    // --- Called by the session task

    pub(super) async fn wait_for_request(&self) {
        self.session_wakeup.notified().await;
    }

    pub(super) fn next_action(&self, now: Instant) -> NextSessionAction {
        let state = self.state.lock();
        let id = state.member.as_ref().map(|member| member.id.clone());
        if let Some(permanent) = state.leaving {
            return NextSessionAction::Leave { id, permanent };
        }
        let is_lost = matches!(state.pending_event, Some(MembershipEvent::Lost(_)));
        let Some(subscription) =
            state.subscription.as_ref().filter(|_| !is_lost && state.join_error.is_none())
        else {
            return NextSessionAction::Wait;
        };
        if let Some(member) = &state.member
            && state
                .busy_since
                .is_some_and(|since| now.saturating_duration_since(since) >= self.max_poll_interval)
        {
            return NextSessionAction::PollIntervalExceeded { member: member.clone() };
        }
        match &state.member {
            Some(member) if state.joined_version == state.subscription_version => {
                let released = state.released.iter().cloned().collect();
                let pattern_subscription =
                    Some(subscription).filter(|current| !current.patterns.is_empty()).cloned();
                NextSessionAction::Heartbeat { member: member.clone(), released, pattern_subscription }
            }
            _ => NextSessionAction::Join {
                id,
                subscription_version: state.subscription_version,
                subscription: subscription.clone(),
            },
        }
    }

    /// Returns true if the long-polling heartbeat should be replaced immediately: the consumer is leaving,
    /// changed its subscription, or released more partitions.
    pub(super) fn needs_immediate_heartbeat(&self, in_flight_releases: &[TopicPartition]) -> bool {
        let state = self.state.lock();
        state.leaving.is_some()
            || state.joined_version != state.subscription_version
            || state.released.iter().any(|tp| !in_flight_releases.contains(tp))
    }

    pub(super) fn on_joined(
        &self,
        subscription_version: u64,
        member: ConfirmedMembership,
        assignment: pb::Assignment,
    ) {
        let mut state = self.state.lock();
        state.joined_version = subscription_version;
        state.pending_event =
            Some(MembershipEvent::Assignment { member: member.id.clone(), epoch: member.epoch, assignment });
        state.member = Some(member);
        self.consumer_wakeup.notify_one();
    }

    /// Handles the response to a heartbeat that was sent at `sent_at`.
    pub(super) fn on_heartbeat_response(
        &self,
        sent_at: Instant,
        released: &[TopicPartition],
        response: pb::HeartbeatResponse,
    ) {
        let mut state = self.state.lock();
        for tp in released {
            state.released.remove(tp);
        }
        let Some(member) = &mut state.member else { return };
        let was_valid = member.valid_until > Instant::now();
        let lease_end = sent_at + ms(response.valid_ms);
        member.valid_until = member.valid_until.max(lease_end);
        member.epoch = response.member_epoch;
        member.generation = response.generation;
        let member = member.id.clone();
        if let Some(assignment) = response.assignment {
            state.pending_event =
                Some(MembershipEvent::Assignment { member, epoch: response.member_epoch, assignment });
            self.consumer_wakeup.notify_one();
        } else if !was_valid {
            self.consumer_wakeup.notify_one();
        }
    }

    /// Records that the membership was lost. The session task rejoins only after the consumer has handled the
    /// event.
    pub(super) fn on_membership_lost(&self, error: ApiError) {
        let mut state = self.state.lock();
        state.member = None;
        state.released.clear();
        state.joined_version = 0;
        state.pending_event = Some(MembershipEvent::Lost(error));
        self.consumer_wakeup.notify_one();
    }

    /// Records an error that prevents joining, for `poll` to report.
    pub(super) fn on_join_failed(&self, error: ApiError) {
        self.state.lock().join_error = Some(error);
        self.consumer_wakeup.notify_one();
    }

    /// Records the result of leaving the group.
    pub(super) fn on_left(&self, result: Result<(), ApiError>) {
        self.state.lock().leave_result = Some(result);
        self.consumer_wakeup.notify_one();
    }
}

/// Builds the error for an application that exceeded the maximum poll interval.
pub(super) fn poll_interval_exceeded_error(max: Duration) -> ApiError {
    let message = format!("poll was not called for {} ms, so the consumer left its group", max.as_millis());
    ApiError::new(ErrorCode::Timeout, message)
        .hint("lower max_poll_records to process fewer records per poll, or raise max_poll_interval_ms")
}
