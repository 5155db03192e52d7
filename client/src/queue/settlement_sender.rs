//! Sends settlements (acknowledge, release, fail, reject) and lease extensions to a queue. One RPC is in
//! flight at a time, and it carries the settlements queued since the previous one. Extensions go first, so that
//! a lease does not expire while its outcome waits behind others.
//!
//! A settlement is retried until it is confirmed, is rejected permanently, or reaches its deadline. Retrying
//! is safe because brokers recognize a lease that was already settled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::settlement::Outcome as SettleAction;

use super::lease::Lease;
use super::rpc::{QueueRpcClient, may_come_from_proxy};
use crate::error::{CallFailure, ClientError};
use crate::non_poisoning_locks::Mutex;
use crate::retry::Backoff;
use crate::shared_client_state::ClientCore;
use crate::time::ms;

/// Maximum number of settlements in one RPC.
const MAX_SETTLEMENTS_PER_RPC: usize = 10_000;
/// Approximate maximum size of the failure reasons and lease tokens in one RPC, far below the message size
/// limit.
const MAX_BYTES_PER_RPC: usize = 1 << 20;
/// A settlement is retried until its lease expires, but for at least this long. After a failover, brokers
/// accept a settlement for an old lease if the record has not been redelivered.
const MIN_RETRY_DURATION: Duration = Duration::from_secs(60);
/// Backoff before retrying a settlement that failed on one partition. Other partitions are not blocked.
const SETTLE_RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A client's settlers, keyed by queue name. All workers of a queue share one settler.
#[derive(Debug, Default)]
pub(crate) struct SettlementSendersByQueue(Mutex<BTreeMap<String, Weak<SettlementSender>>>);

/// Batches, sends and retries the settlements of one queue.
#[derive(Debug)]
pub(crate) struct SettlementSender {
    pub(super) rpc: QueueRpcClient,
    /// Settlements not yet sent. Bounded by the number of records leased to the workers.
    pending: Mutex<SettlementQueue>,
    sender_wakeup: Notify,
}

/// The settlements waiting to be sent.
#[derive(Debug, Default)]
struct SettlementQueue {
    settlements: Vec<PendingSettlement>,
    /// True while the sender task is running.
    is_sending: bool,
}

/// A settlement or lease extension that the broker has not confirmed yet.
#[derive(Debug)]
struct PendingSettlement {
    lease: Arc<Lease>,
    action: SettleAction,
    reply: oneshot::Sender<Result<(), ClientError>>,
    /// The earliest time to send it (retry backoff).
    not_before: Instant,
    /// The time after which it is no longer retried.
    deadline: Instant,
    /// True if it was rejected as part of a range. It is then retried alone, because any record in the range
    /// may have caused the rejection.
    send_alone: bool,
    /// True if an earlier attempt had an unknown outcome.
    outcome_unknown: bool,
}

enum NextSettlementStep {
    Send(Vec<PendingSettlement>),
    WaitUntil(Instant),
    Exit,
}

impl SettlementSendersByQueue {
    /// Returns the settler of a queue, creating it if necessary.
    pub(crate) fn get_or_create(&self, core: &Arc<ClientCore>, queue: String) -> Arc<SettlementSender> {
        let mut settlers = self.0.lock();
        if let Some(settler) = settlers.get(&queue).and_then(Weak::upgrade) {
            return settler;
        }
        settlers.retain(|_, settler| settler.strong_count() > 0);
        let rpc = QueueRpcClient::new(Arc::clone(core), queue.clone());
        let settler =
            Arc::new(SettlementSender { rpc, pending: Mutex::default(), sender_wakeup: Notify::new() });
        settlers.insert(queue, Arc::downgrade(&settler));
        settler
    }
}

impl PendingSettlement {
    fn new(lease: Arc<Lease>, action: SettleAction, reply: oneshot::Sender<Result<(), ClientError>>) -> Self {
        let now = Instant::now();
        let deadline = lease.expires_at().unwrap_or(now).max(now + MIN_RETRY_DURATION);
        Self { lease, action, reply, not_before: now, deadline, send_alone: false, outcome_unknown: false }
    }

    fn size_bytes(&self) -> usize {
        let reason = match &self.action {
            SettleAction::Failed(reason) | SettleAction::Rejected(reason) => reason.len(),
            SettleAction::Done(_) | SettleAction::ReleaseAfterMs(_) | SettleAction::ExtendMs(_) => 0,
        };
        self.lease.token().len() + reason
    }

    /// Returns true if this settlement can be merged with those of adjacent records into a range.
    fn is_mergeable(&self) -> bool {
        !self.send_alone && matches!(self.action, SettleAction::Done(_) | SettleAction::ExtendMs(_))
    }

    fn is_extension(&self) -> bool {
        matches!(self.action, SettleAction::ExtendMs(_))
    }

    /// Returns true for a lease extension of a record whose outcome has since been confirmed.
    fn is_obsolete(&self) -> bool {
        self.is_extension() && self.lease.is_confirmed()
    }

    fn complete(self, result: Result<(), ClientError>) {
        if !self.is_extension() {
            self.lease.mark_confirmed();
        }
        // The caller may have dropped the receiver.
        drop(self.reply.send(result));
    }
}

impl SettlementQueue {
    fn next_step(&mut self, now: Instant) -> NextSettlementStep {
        let (mut ready, mut bytes) = (Vec::new(), 0);
        // The first pass fills at most half of the RPC, so that extensions cannot starve outcomes.
        for (only_extensions, divisor) in [(true, 2), (false, 1)] {
            let mut count = ready.len();
            ready.extend(self.settlements.extract_if(.., |entry| {
                let has_space =
                    count < MAX_SETTLEMENTS_PER_RPC / divisor && bytes < MAX_BYTES_PER_RPC / divisor;
                let fits = has_space && entry.not_before <= now && (entry.is_extension() || !only_extensions);
                if fits {
                    (count, bytes) = (count + 1, bytes + entry.size_bytes());
                }
                fits
            }));
        }
        if !ready.is_empty() {
            return NextSettlementStep::Send(ready);
        }
        match self.settlements.iter().map(|entry| entry.not_before).min() {
            Some(send_at) => NextSettlementStep::WaitUntil(send_at),
            None => {
                self.is_sending = false;
                NextSettlementStep::Exit
            }
        }
    }
}

impl SettlementSender {
    /// Queues a settlement or lease extension, and returns a receiver for its result.
    pub(super) fn submit(
        self: &Arc<Self>,
        lease: Arc<Lease>,
        action: SettleAction,
    ) -> oneshot::Receiver<Result<(), ClientError>> {
        let (reply, receiver) = oneshot::channel();
        if self.enqueue(PendingSettlement::new(lease, action, reply)) {
            self.rpc.core.tasks.spawn(Arc::clone(self).run_sender());
        }
        receiver
    }

    /// Adds a settlement to the queue. Returns true if the caller must start the sender task.
    fn enqueue(&self, entry: PendingSettlement) -> bool {
        let mut pending = self.pending.lock();
        pending.settlements.push(entry);
        let is_sending = std::mem::replace(&mut pending.is_sending, true);
        drop(pending);
        if is_sending {
            self.sender_wakeup.notify_one();
        }
        !is_sending
    }

    /// Requeues settlements for a retry at `not_before`. Called only by the running sender task.
    fn requeue(&self, batch: Vec<PendingSettlement>, not_before: Instant) {
        self.pending
            .lock()
            .settlements
            .extend(batch.into_iter().map(|entry| PendingSettlement { not_before, ..entry }));
    }

    /// The sender task: sends settlements until the queue is empty.
    async fn run_sender(self: Arc<Self>) {
        let mut backoff = Backoff::default();
        loop {
            let step = self.pending.lock().next_step(Instant::now());
            let batch = match step {
                NextSettlementStep::Send(batch) => batch,
                NextSettlementStep::WaitUntil(send_at) => {
                    tokio::select! {
                        () = self.sender_wakeup.notified() => {}
                        () = tokio::time::sleep_until(send_at) => {}
                    }
                    continue;
                }
                NextSettlementStep::Exit => return,
            };
            let (obsolete, batch): (Vec<PendingSettlement>, Vec<PendingSettlement>) =
                batch.into_iter().partition(PendingSettlement::is_obsolete);
            obsolete.into_iter().for_each(|entry| entry.complete(Ok(())));
            if batch.is_empty() {
                continue;
            }
            let sent_at = Instant::now();
            let (settlements, groups) = merge_into_ranges(batch);
            match self.rpc.send_settlements(settlements).await {
                Ok(response) => {
                    backoff.reset();
                    let retries = handle_response(groups, response, sent_at);
                    // This broker may be stopping, or may not know the partition's new leader.
                    if retries.iter().any(|entry| !entry.send_alone || entry.outcome_unknown) {
                        self.rpc.switch_broker();
                    }
                    self.requeue(retries, Instant::now() + SETTLE_RETRY_BACKOFF);
                }
                Err(failure) => {
                    let retries = handle_rpc_failure(groups, &failure);
                    let delay = backoff.next_delay(
                        &self.rpc.core.config.retry,
                        &self.rpc.core.random,
                        failure.error.retry_after_ms,
                    );
                    // Later settlements wait too, so that they do not overtake earlier ones of the same key.
                    if !retries.is_empty() {
                        tokio::time::sleep(delay).await;
                    }
                    self.requeue(retries, Instant::now());
                }
            }
        }
    }
}

/// Merges settlements of consecutive records into ranges. Returns the protocol settlements and, for each, the
/// pending settlements that it covers.
fn merge_into_ranges(
    mut batch: Vec<PendingSettlement>,
) -> (Vec<pb::Settlement>, Vec<Vec<PendingSettlement>>) {
    // Extensions precede outcomes. The sort is stable, so other settlements of the same record keep their order.
    batch.sort_by(|a, b| {
        (!a.is_extension(), a.lease.split_token()).cmp(&(!b.is_extension(), b.lease.split_token()))
    });
    let mut groups: Vec<Vec<PendingSettlement>> = Vec::new();
    for entry in batch {
        match groups.last_mut() {
            Some(group) if group.last().is_some_and(|last| extends_range(last, &entry)) => group.push(entry),
            _ => groups.push(vec![entry]),
        }
    }
    let settlement = |group: &Vec<PendingSettlement>| {
        let (first, last) = (group.first()?, group.last()?);
        let lease = match last.lease.split_token() {
            Some((_, offset)) => first.lease.range_token(offset),
            None => first.lease.token().to_owned(),
        };
        Some(pb::Settlement { lease, outcome: Some(first.action.clone()) })
    };
    (groups.iter().filter_map(settlement).collect(), groups)
}

fn extends_range(last: &PendingSettlement, next: &PendingSettlement) -> bool {
    let (Some((batch, offset)), Some((next_batch, next_offset))) =
        (last.lease.split_token(), next.lease.split_token())
    else {
        return false;
    };
    let is_next = batch == next_batch && next_offset == offset + 1;
    is_next && last.is_mergeable() && next.is_mergeable() && last.action == next.action
}

/// Completes the settlements according to the broker's response. Returns those that must be retried.
fn handle_response(
    groups: Vec<Vec<PendingSettlement>>,
    response: pb::SettleResponse,
    sent_at: Instant,
) -> Vec<PendingSettlement> {
    let mut rejections: Vec<Option<ApiError>> = Vec::new();
    rejections.resize_with(groups.len(), || None);
    for rejected in response.refused {
        if let Some(slot) = rejections.get_mut(rejected.at as usize) {
            *slot = Some(rejected.error.unwrap_or_default().into());
        }
    }
    let mut retries = Vec::new();
    for (group, rejection) in groups.into_iter().zip(rejections) {
        let is_range = group.len() > 1;
        for entry in group {
            match &rejection {
                None => {
                    if let SettleAction::ExtendMs(duration_ms) = entry.action {
                        entry.lease.set_expiry(sent_at + ms(duration_ms));
                    }
                    entry.complete(Ok(()));
                }
                Some(error) if is_range && error.definite() => {
                    retries.push(PendingSettlement { send_alone: true, ..entry })
                }
                Some(error) => retries.extend(handle_settlement_error(entry, error, error.definite())),
            }
        }
    }
    retries
}

/// Handles the failure of a whole RPC. Returns the settlements that must be retried.
fn handle_rpc_failure(groups: Vec<Vec<PendingSettlement>>, failure: &CallFailure) -> Vec<PendingSettlement> {
    let batch = groups.into_iter().flatten();
    batch.filter_map(|entry| handle_settlement_error(entry, &failure.error, failure.definite)).collect()
}

/// Handles a settlement that was rejected or whose outcome is unknown. Either reports the result to the
/// caller or returns the settlement for a retry.
fn handle_settlement_error(
    entry: PendingSettlement,
    error: &ApiError,
    definite: bool,
) -> Option<PendingSettlement> {
    let outcome_unknown = entry.outcome_unknown || !definite;
    if error.code == ErrorCode::LeaseLost {
        let is_done = matches!(entry.action, SettleAction::Done(_));
        // The mark applies to the whole key batch. A record that the worker gave up, or whose outcome has overtaken
        // its extension, says nothing about the lease of the record that is running.
        if is_done || !entry.lease.is_settled() {
            entry.lease.mark_lost();
        }
        // After an earlier attempt with an unknown outcome, `LeaseLost` may mean that the earlier attempt
        // already gave up the lease. That does not apply to an acknowledgement or extension: the broker would
        // have confirmed a repeated one.
        let assume_applied = entry.outcome_unknown && !is_done && !entry.is_extension();
        let result = if assume_applied { Ok(()) } else { Err(ClientError::Failed(error.clone())) };
        entry.complete(result);
        return None;
    }
    if (error.retriable() || may_come_from_proxy(error.code) || !definite) && Instant::now() < entry.deadline
    {
        return Some(PendingSettlement { outcome_unknown, ..entry });
    }
    let error = error.clone();
    entry.complete(Err(if outcome_unknown {
        ClientError::Unknown(error)
    } else {
        ClientError::Failed(error)
    }));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    type SettleResultReceiver = oneshot::Receiver<Result<(), ClientError>>;

    fn pending_settlement(lease: &str, action: SettleAction) -> (PendingSettlement, SettleResultReceiver) {
        let (reply, receiver) = oneshot::channel();
        (PendingSettlement::new(Arc::new(Lease::new(lease.to_owned(), None)), action, reply), receiver)
    }

    fn settle_error(index: u32, code: ErrorCode) -> pb::SettleError {
        pb::SettleError { at: index, error: Some(ApiError::new(code, "no").into()) }
    }

    #[tokio::test]
    async fn consecutive_settlements_are_merged_into_a_range() {
        let done = |lease: &str| pending_settlement(lease, SettleAction::Done(true)).0;
        let batch = vec![
            done("orders/3@12:a"),
            done("orders/3@10:a"),
            pending_settlement("orders/3@13:a", SettleAction::Failed("why".into())).0,
            done("orders/3@11:a"),
            done("orders/3@14:b"),
            done("a lease of another kind"),
        ];
        let (settlements, groups) = merge_into_ranges(batch);
        let leases: Vec<_> = settlements.iter().map(|settlement| settlement.lease.as_str()).collect();
        assert_eq!(leases, ["a lease of another kind", "orders/3@10-12:a", "orders/3@13:a", "orders/3@14:b"]);
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [1, 3, 1, 1]);
    }

    #[tokio::test]
    async fn lost_lease_does_not_fail_other_records_in_range() {
        let (first, mut first_result) = pending_settlement("orders/3@10:a", SettleAction::Done(true));
        let (second, mut second_result) = pending_settlement("orders/3@11:a", SettleAction::Done(true));
        let (settlements, groups) = merge_into_ranges(vec![first, second]);
        assert_eq!(settlements.len(), 1);
        let lost = pb::SettleResponse { refused: vec![settle_error(0, ErrorCode::LeaseLost)] };
        let retries = handle_response(groups, lost, Instant::now());
        assert!(
            first_result.try_recv().is_err() && second_result.try_recv().is_err(),
            "no result is reported before the individual retries"
        );

        let (settlements, groups) = merge_into_ranges(retries);
        assert_eq!(settlements.len(), 2);
        let lost = pb::SettleResponse { refused: vec![settle_error(1, ErrorCode::LeaseLost)] };
        assert!(handle_response(groups, lost, Instant::now()).is_empty());
        assert!(matches!(first_result.try_recv(), Ok(Ok(()))));
        assert!(matches!(second_result.try_recv(), Ok(Err(ClientError::Failed(_)))));
    }

    #[tokio::test]
    async fn lease_is_extended_until_its_queued_outcome_is_confirmed() {
        let done = |offset| pending_settlement(&format!("orders/3@{offset}:a"), SettleAction::Done(true)).0;
        let settlements: Vec<_> = (0..=MAX_SETTLEMENTS_PER_RPC).map(done).collect();
        let lease = Arc::clone(&settlements[MAX_SETTLEMENTS_PER_RPC].lease);
        lease.mark_settled();
        let extension = || {
            PendingSettlement::new(Arc::clone(&lease), SettleAction::ExtendMs(1_000), oneshot::channel().0)
        };
        let mut queue = SettlementQueue { settlements, is_sending: true };
        queue.settlements.push(extension());
        let mut send = || {
            let NextSettlementStep::Send(batch) = queue.next_step(Instant::now()) else { panic!("no RPC") };
            let (settlements, groups) = merge_into_ranges(batch);
            handle_response(groups, pb::SettleResponse::default(), Instant::now());
            settlements.into_iter().map(|settlement| settlement.lease).collect::<Vec<_>>()
        };
        assert_eq!(send(), ["orders/3@10000:a", "orders/3@0-9998:a"]);
        assert!(lease.expires_at().is_some() && !extension().is_obsolete());
        assert_eq!(send(), ["orders/3@9999-10000:a"]);
        assert!(extension().is_obsolete());
    }

    #[tokio::test]
    async fn refused_release_of_a_follower_keeps_the_running_lease() {
        let running = Lease::new("orders/3@10:a".to_owned(), None);
        let follower = Arc::new(Lease::new("orders/3@11:a".to_owned(), None).join_key_batch(&running));
        let refuse = |action| {
            let entry = PendingSettlement::new(Arc::clone(&follower), action, oneshot::channel().0);
            handle_settlement_error(entry, &ApiError::new(ErrorCode::LeaseLost, "revoked"), true);
            running.is_lost()
        };
        follower.mark_settled();
        assert!(!refuse(SettleAction::ReleaseAfterMs(0)) && !refuse(SettleAction::ExtendMs(1_000)));
        assert!(refuse(SettleAction::Done(true)));
    }

    #[tokio::test(start_paused = true)]
    async fn settlement_is_retried_until_confirmed_or_deadline() {
        let (entry, mut receiver) = pending_settlement("orders/3@10:a", SettleAction::Failed("why".into()));
        let no_response = CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "no answer"));
        let mut retries = handle_rpc_failure(vec![vec![entry]], &no_response);
        assert_eq!(retries.len(), 1);
        // The first attempt ended the lease, but its response was lost.
        let lost = ApiError::new(ErrorCode::LeaseLost, "it ran out");
        assert!(handle_settlement_error(retries.remove(0), &lost, true).is_none());
        assert!(matches!(receiver.try_recv(), Ok(Ok(()))));

        // For an acknowledgement, `LeaseLost` is a real failure: another worker processes the record again.
        let (entry, mut receiver) = pending_settlement("orders/3@10:a", SettleAction::Done(true));
        let mut retries = handle_rpc_failure(vec![vec![entry]], &no_response);
        assert!(handle_settlement_error(retries.remove(0), &lost, true).is_none());
        assert!(matches!(receiver.try_recv(), Ok(Err(ClientError::Failed(_)))));

        let (entry, mut receiver) = pending_settlement("orders/3@10:a", SettleAction::Done(true));
        tokio::time::advance(MIN_RETRY_DURATION).await;
        assert!(handle_rpc_failure(vec![vec![entry]], &no_response).is_empty());
        assert!(matches!(receiver.try_recv(), Ok(Err(ClientError::Unknown(_)))));
    }
}
