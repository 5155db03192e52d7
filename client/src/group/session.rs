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
use super::membership::{Member, Membership, Step, Subscription, stuck};
use crate::connection::Connection;
use crate::core::ClientCore;
use crate::race::no_address;
use crate::retry::Backoff;
use crate::time::{ms, to_ms};

/// Timeout of one attempt of an RPC that does not long-poll. It is short so that an unresponsive broker does
/// not cause the session to expire.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long joining is retried before the error is reported to the application.
const JOIN_PATIENCE: Duration = Duration::from_secs(15);
/// How long a closing consumer keeps trying to leave the group.
const LEAVE_PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Session {
    core: Arc<ClientCore>,
    config: GroupConfig,
    shared: Arc<Membership>,
    backoff: Backoff,
    /// The member ID of a failed join attempt, which the next attempt reuses.
    joining: Option<String>,
    /// The time of the first of the current run of join failures.
    failing_since: Option<Instant>,
}

impl Session {
    pub(super) fn new(core: Arc<ClientCore>, config: GroupConfig, shared: Arc<Membership>) -> Self {
        Self { core, config, shared, backoff: Backoff::default(), joining: None, failing_since: None }
    }

    /// Runs until the consumer has left the group or is dropped.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let shared = Arc::clone(&self.shared);
        let work = async {
            loop {
                match shared.step(Instant::now()) {
                    Step::Wait => shared.wished().await,
                    Step::Join { id, number, subscription } => self.join(id, number, subscription).await,
                    Step::Beat { member, released, patterned } => {
                        self.beat(member, released, patterned.unwrap_or_default()).await;
                    }
                    Step::GiveUp { member } => {
                        let _ = self.leave(&member.id, true, member.session).await;
                        shared.lost(stuck(ms(self.config.max_poll_interval_ms)));
                    }
                    Step::Leave { id, for_good } => {
                        let left = match (id, self.joining.take()) {
                            (Some(id), _) => self.leave(&id, for_good, LEAVE_PATIENCE).await,
                            (None, Some(id)) => {
                                // The outcome of the join is unknown, so leave on a best-effort basis. If
                                // that fails, the session times out.
                                let _ = self.leave(&id, for_good, ATTEMPT).await;
                                Ok(())
                            }
                            (None, None) => Ok(()),
                        };
                        return shared.gone(left);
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

    async fn join(&mut self, id: Option<String>, number: u64, subscription: Subscription) {
        let random = &self.core.random;
        let id = id.or(self.joining.take()).unwrap_or_else(|| {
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
        let sent = Instant::now();
        let answer = self
            .call(ATTEMPT, |connection| async move { connection.groups().join_group(request).await })
            .await;
        match answer {
            Ok(joined) => {
                self.failing_since = None;
                self.core.coordinator.learn(joined.coordinator_id);
                let member = Member {
                    id: joined.member_id,
                    told: joined.member_epoch,
                    generation: joined.generation,
                    valid_until: sent + ms(joined.valid_ms),
                    session: ms(joined.session_timeout_ms),
                    heartbeat: ms(joined.heartbeat_interval_ms),
                };
                self.shared.joined(number, member, joined.assignment.unwrap_or_default());
            }
            Err(error) => {
                self.joining = Some(id);
                self.join_failed(error).await;
            }
        }
    }

    /// Backs off before the next join attempt, or reports the error to the application if it is permanent or
    /// `JOIN_TIMEOUT` has passed.
    async fn join_failed(&mut self, error: ApiError) {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if !error.retriable() || since.elapsed() >= JOIN_PATIENCE {
            self.failing_since = None;
            self.shared.troubled(error);
            return;
        }
        tracing::debug!(group = %self.config.group_id, %error, "failed to join group, retrying");
        self.pause(error.retry_after_ms).await;
    }

    /// Sends one long-polling heartbeat, to which the broker responds early if the assignment changes. The
    /// RPC is cancelled if the consumer has something new to send.
    async fn beat(&mut self, member: Member, released: Vec<TopicPartition>, patterned: Subscription) {
        // Do not long-poll when releasing partitions, because their next owners are waiting. Also wait at
        // most half of the remaining lease, because the consumer stops reading when the lease expires.
        let lease = member.valid_until.saturating_duration_since(Instant::now());
        let wait = if released.is_empty() { member.heartbeat.min(lease / 2) } else { Duration::ZERO };
        let partition =
            |at: &TopicPartition| pb::PartitionRef { topic: at.topic.clone(), partition: at.partition.0 };
        let request = pb::HeartbeatRequest {
            group_id: self.config.group_id.clone(),
            member_id: member.id.clone(),
            member_epoch: member.told,
            wait_ms: to_ms(wait),
            released: released.iter().map(partition).collect(),
            topics: patterned.topics.into_iter().collect(),
            patterns: patterned.patterns.into_iter().collect(),
        };
        let sent = Instant::now();
        let grace = (member.session / 3).min(ATTEMPT);
        let shared = Arc::clone(&self.shared);
        let answer = {
            let call = self
                .call(wait + grace, |connection| async move { connection.groups().heartbeat(request).await });
            tokio::select! {
                biased;
                answer = call => answer,
                // Cancelling is safe: the next heartbeat repeats the content of this one.
                () = urgent(&shared, &released) => return,
            }
        };
        match answer {
            Ok(answer) => {
                self.backoff.reset();
                self.core.coordinator.learn(answer.coordinator_id);
                let is_news = answer.assignment.is_some();
                self.shared.heard(sent, &released, answer);
                if !is_news && sent.elapsed() < wait / 2 {
                    // The broker responded without long-polling because this connection has too many
                    // requests. The connection to another broker may have capacity.
                    if let Some((id, _)) = self.core.coordinator() {
                        self.core.coordinator.shun(id, Instant::now());
                    }
                    tokio::select! {
                        () = urgent(&self.shared, &[]) => {}
                        () = tokio::time::sleep_until(sent + wait) => {}
                    }
                }
            }
            Err(error) if ends_membership(error.code) => {
                tracing::info!(group = %self.config.group_id, %error, "lost group membership");
                self.shared.lost(error);
            }
            Err(error) => {
                tracing::debug!(group = %self.config.group_id, %error, "failed to send heartbeat");
                self.pause(error.retry_after_ms).await;
            }
        }
    }

    /// Sends a leave request, with retries. Also succeeds if the member has already been removed.
    async fn leave(&mut self, id: &str, for_good: bool, patience: Duration) -> Result<(), ApiError> {
        let request = pb::LeaveGroupRequest {
            group_id: self.config.group_id.clone(),
            member_id: id.to_owned(),
            keep_place: !for_good && self.config.instance_id.is_some(),
        };
        let until = Instant::now() + patience;
        loop {
            let request = request.clone();
            let call = |connection: Connection| async move { connection.groups().leave_group(request).await };
            match self.call(ATTEMPT, call).await {
                Ok(_) => return Ok(()),
                Err(error) if ends_membership(error.code) => return Ok(()),
                Err(error) if !error.retriable() || Instant::now() >= until => return Err(error),
                Err(error) => self.pause(error.retry_after_ms).await,
            }
        }
    }

    /// Sends an RPC to the coordinator, or to any broker if the coordinator is unknown or recently failed.
    async fn call<T, F, Fut>(&self, timeout: Duration, call: F) -> Result<T, ApiError>
    where
        F: FnOnce(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let coordinator = self.core.coordinator();
        let address = match &coordinator {
            Some((_, address)) => address.clone(),
            None => {
                let shunned = self.core.coordinator.shunned(Instant::now());
                let view = self.core.metadata.view();
                let shunned = shunned.and_then(|id| view.brokers.get(&id)).map(|broker| &broker.address);
                let mut addresses = self.core.metadata.addresses();
                addresses.sort_by_key(|address| Some(address) == shunned);
                addresses.into_iter().next().ok_or_else(no_address)?
            }
        };
        let answer =
            self.core.connections.call(&address, timeout, call).await.map_err(|failure| failure.error);
        if let Some((id, _)) = coordinator
            && answer.as_ref().is_err_and(ApiError::retriable)
        {
            self.core.coordinator.shun(id, Instant::now());
        }
        answer
    }

    async fn pause(&mut self, retry_after_ms: u32) {
        let wait = self.backoff.next(&self.core.config.retry, &self.core.random, retry_after_ms);
        tokio::time::sleep(wait).await;
    }
}

/// Waits until the next heartbeat should be sent immediately.
async fn urgent(shared: &Membership, under_way: &[TopicPartition]) {
    while !shared.is_urgent(under_way) {
        shared.wished().await;
    }
}

/// Returns true for error codes that prove that the consumer is no longer a member.
fn ends_membership(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnknownMember | ErrorCode::UnknownGroup | ErrorCode::FencedMemberEpoch)
}
