//! The background task that maintains a consumer's group membership. It joins, sends long-polling heartbeats,
//! releases partitions and leaves.
//!
//! **Invariant:** the membership lease is measured from before the request was sent, so the coordinator never
//! evicts a consumer that still considers itself a member.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::config::GroupConfig;
use super::membership_state::{
    ConfirmedMembership, NextSessionAction, SharedMembershipState, SubscribedTopicsAndPatterns,
    poll_interval_exceeded_error,
};
use crate::connection_pool::CheckedOutConnection;
use crate::hedged_requests::no_address_error;
use crate::retry::Backoff;
use crate::shared_client_state::ClientCore;
use crate::time::{ms, to_ms};

/// Timeout of one attempt of an RPC that does not long-poll. It is short so that an unresponsive broker does
/// not cause the session to expire.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long joining is retried before the error is reported to the application.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a closing consumer keeps trying to leave the group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct GroupHeartbeatTask {
    core: Arc<ClientCore>,
    config: GroupConfig,
    membership: Arc<SharedMembershipState>,
    backoff: Backoff,
    /// The member ID of a failed join attempt, which the next attempt reuses.
    pending_member_id: Option<String>,
    /// The time of the first of the current run of join failures.
    failing_since: Option<Instant>,
}

impl GroupHeartbeatTask {
    pub(super) fn new(
        core: Arc<ClientCore>,
        config: GroupConfig,
        membership: Arc<SharedMembershipState>,
    ) -> Self {
        Self {
            core,
            config,
            membership,
            backoff: Backoff::default(),
            pending_member_id: None,
            failing_since: None,
        }
    }

    /// Runs until the consumer has left the group or is dropped.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let membership = Arc::clone(&self.membership);
        let work = async {
            loop {
                match membership.next_action(Instant::now()) {
                    NextSessionAction::Wait => membership.wait_for_request().await,
                    NextSessionAction::Join { id, subscription_version, subscription } => {
                        self.join(id, subscription_version, subscription).await
                    }
                    NextSessionAction::Heartbeat { member, released, pattern_subscription } => {
                        self.send_heartbeat(member, released, pattern_subscription.unwrap_or_default()).await;
                    }
                    NextSessionAction::PollIntervalExceeded { member } => {
                        let _ = self.leave(&member.id, true, member.session_timeout).await;
                        membership.on_membership_lost(poll_interval_exceeded_error(ms(self
                            .config
                            .max_poll_interval_ms)));
                    }
                    NextSessionAction::Leave { id, permanent } => {
                        let leave_result = match (id, self.pending_member_id.take()) {
                            (Some(id), _) => self.leave(&id, permanent, LEAVE_TIMEOUT).await,
                            (None, Some(id)) => {
                                // The outcome of the join is unknown, so leave on a best-effort basis. If
                                // that fails, the session times out.
                                let _ = self.leave(&id, permanent, ATTEMPT_TIMEOUT).await;
                                Ok(())
                            }
                            (None, None) => Ok(()),
                        };
                        return membership.on_left(leave_result);
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    async fn join(
        &mut self,
        id: Option<String>,
        subscription_version: u64,
        subscription: SubscribedTopicsAndPatterns,
    ) {
        let random = &self.core.random;
        let id = id.or(self.pending_member_id.take()).unwrap_or_else(|| {
            uuid::Builder::from_random_bytes(Uuid::from_u64_pair(random.next(), random.next()).into_bytes())
                .into_uuid()
                .to_string()
        });
        let request = pb::JoinGroupRequest {
            group_id: self.config.group_id.clone(),
            member_id: id.clone(),
            instance_id: self.config.instance_id.clone().unwrap_or_default(),
            client_id: self.core.config.client_id.clone(),
            topics: subscription.topics.into_iter().collect(),
            patterns: subscription.patterns.into_iter().collect(),
            assignor: self.config.assignor.map(|assignor| assignor.name().to_owned()).unwrap_or_default(),
            session_timeout_ms: self.config.session_timeout_ms,
        };
        let sent_at = Instant::now();
        let response = self
            .call(ATTEMPT_TIMEOUT, |connection| async move { connection.groups().join_group(request).await })
            .await;
        match response {
            Ok(joined) => {
                self.failing_since = None;
                self.core.coordinator.update(joined.coordinator_id);
                let member = ConfirmedMembership {
                    id: joined.member_id,
                    epoch: joined.member_epoch,
                    generation: joined.generation,
                    valid_until: sent_at + ms(joined.valid_ms),
                    session_timeout: ms(joined.session_timeout_ms),
                    heartbeat_interval: ms(joined.heartbeat_interval_ms),
                };
                self.membership.on_joined(
                    subscription_version,
                    member,
                    joined.assignment.unwrap_or_default(),
                );
            }
            Err(error) => {
                self.pending_member_id = Some(id);
                self.handle_join_error(error).await;
            }
        }
    }

    /// Backs off before the next join attempt, or reports the error to the application if it is permanent or
    /// `JOIN_TIMEOUT` has passed.
    async fn handle_join_error(&mut self, error: ApiError) {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if !error.retriable() || since.elapsed() >= JOIN_TIMEOUT {
            self.failing_since = None;
            self.membership.on_join_failed(error);
            return;
        }
        tracing::debug!(group = %self.config.group_id, %error, "failed to join group, retrying");
        self.back_off(error.retry_after_ms).await;
    }

    /// Sends one long-polling heartbeat, to which the broker responds early if the assignment changes. The
    /// RPC is cancelled if the consumer has something new to send.
    async fn send_heartbeat(
        &mut self,
        member: ConfirmedMembership,
        released: Vec<TopicPartition>,
        pattern_subscription: SubscribedTopicsAndPatterns,
    ) {
        // Do not long-poll when releasing partitions, because their next owners are waiting. Also wait at
        // most half of the remaining lease, because the consumer stops reading when the lease expires.
        let lease = member.valid_until.saturating_duration_since(Instant::now());
        let wait =
            if released.is_empty() { member.heartbeat_interval.min(lease / 2) } else { Duration::ZERO };
        let partition =
            |tp: &TopicPartition| pb::PartitionRef { topic: tp.topic.clone(), partition: tp.partition.0 };
        let request = pb::HeartbeatRequest {
            group_id: self.config.group_id.clone(),
            member_id: member.id.clone(),
            member_epoch: member.epoch,
            wait_ms: to_ms(wait),
            released: released.iter().map(partition).collect(),
            topics: pattern_subscription.topics.into_iter().collect(),
            patterns: pattern_subscription.patterns.into_iter().collect(),
        };
        let sent_at = Instant::now();
        let grace = (member.session_timeout / 3).min(ATTEMPT_TIMEOUT);
        let membership = Arc::clone(&self.membership);
        let response = {
            let call = self
                .call(wait + grace, |connection| async move { connection.groups().heartbeat(request).await });
            tokio::select! {
                biased;
                response = call => response,
                // Cancelling is safe: the next heartbeat repeats the content of this one.
                () = wait_for_immediate_heartbeat(&membership, &released) => return,
            }
        };
        match response {
            Ok(response) => {
                self.backoff.reset();
                self.core.coordinator.update(response.coordinator_id);
                let has_assignment = response.assignment.is_some();
                self.membership.on_heartbeat_response(sent_at, &released, response);
                if !has_assignment && sent_at.elapsed() < wait / 2 {
                    // The broker responded without long-polling because this connection has too many
                    // requests. The connection to another broker may have capacity.
                    if let Some((id, _)) = self.core.coordinator() {
                        self.core.coordinator.avoid(id, Instant::now());
                    }
                    tokio::select! {
                        () = wait_for_immediate_heartbeat(&self.membership, &[]) => {}
                        () = tokio::time::sleep_until(sent_at + wait) => {}
                    }
                }
            }
            Err(error) if ends_membership(error.code) => {
                tracing::info!(group = %self.config.group_id, %error, "lost group membership");
                self.membership.on_membership_lost(error);
            }
            Err(error) => {
                tracing::debug!(group = %self.config.group_id, %error, "failed to send heartbeat");
                self.back_off(error.retry_after_ms).await;
            }
        }
    }

    /// Sends a leave request, with retries. Also succeeds if the member has already been removed.
    async fn leave(&mut self, id: &str, permanent: bool, timeout: Duration) -> Result<(), ApiError> {
        let request = pb::LeaveGroupRequest {
            group_id: self.config.group_id.clone(),
            member_id: id.to_owned(),
            keep_place: !permanent && self.config.instance_id.is_some(),
        };
        let deadline = Instant::now() + timeout;
        loop {
            let request = request.clone();
            let call = |connection: CheckedOutConnection| async move {
                connection.groups().leave_group(request).await
            };
            match self.call(ATTEMPT_TIMEOUT, call).await {
                Ok(_) => return Ok(()),
                Err(error) if ends_membership(error.code) => return Ok(()),
                Err(error) if !error.retriable() || Instant::now() >= deadline => return Err(error),
                Err(error) => self.back_off(error.retry_after_ms).await,
            }
        }
    }

    /// Sends an RPC to the coordinator, or to any broker if the coordinator is unknown or recently failed.
    async fn call<T, F, Fut>(&self, timeout: Duration, call: F) -> Result<T, ApiError>
    where
        F: FnOnce(CheckedOutConnection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let coordinator = self.core.coordinator();
        let address = match &coordinator {
            Some((_, address)) => address.clone(),
            None => {
                let avoided = self.core.coordinator.avoided_broker(Instant::now());
                let view = self.core.metadata.view();
                let avoided = avoided.and_then(|id| view.brokers.get(&id)).map(|broker| &broker.address);
                let mut addresses = self.core.metadata.addresses();
                addresses.sort_by_key(|address| Some(address) == avoided);
                addresses.into_iter().next().ok_or_else(no_address_error)?
            }
        };
        let response =
            self.core.connections.call(&address, timeout, call).await.map_err(|failure| failure.error);
        if let Some((id, _)) = coordinator
            && response.as_ref().is_err_and(ApiError::retriable)
        {
            self.core.coordinator.avoid(id, Instant::now());
        }
        response
    }

    async fn back_off(&mut self, retry_after_ms: u32) {
        let wait = self.backoff.next_delay(&self.core.config.retry, &self.core.random, retry_after_ms);
        tokio::time::sleep(wait).await;
    }
}

/// Waits until the next heartbeat should be sent immediately.
async fn wait_for_immediate_heartbeat(
    membership: &SharedMembershipState,
    in_flight_releases: &[TopicPartition],
) {
    while !membership.needs_immediate_heartbeat(in_flight_releases) {
        membership.wait_for_request().await;
    }
}

/// Returns true for error codes that prove that the consumer is no longer a member.
fn ends_membership(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnknownMember | ErrorCode::UnknownGroup | ErrorCode::FencedMemberEpoch)
}
