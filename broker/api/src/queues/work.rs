//! Receive and settle requests. Any broker accepts them and forwards them to the partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::mutant::{self, Mutant};
use engine::metadata::image::MetadataImage;
use engine::queue::{Mode, Queue, QueueId};
use engine::security::{Meter, ResourceKind};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;
use wire::record::OwnedRecord;

use crate::access::spans::{Deed, SpanFacts, trace_of};
use crate::access::trail::AuditNote;
use crate::queues::ask::{Ask, Waiter};
use crate::queues::lease::Lease;
use crate::queues::partition::not_here;
use crate::queues::requests::{LeasedRecord, Outcome, ReceiveRequest, SettleRequest, Settlement};
use crate::queues::{Queues, check};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// How long a broker keeps trying to reach a partition leader. A failover takes less than a second.
const LEADER_WITHIN: Duration = Duration::from_secs(5);
/// Backoff between two attempts to reach a leader.
const PAUSE: Duration = Duration::from_millis(50);
/// Default and maximum number of records and bytes in a receive response.
const RECORDS: usize = 1;
const RECORDS_MAX: usize = 10_000;
const BYTES: usize = 4 << 20;
const BYTES_MAX: usize = 8 << 20;
/// Maximum number of settlements in one request, and of records that they cover in total.
const SETTLEMENTS_MAX: usize = 10_000;
const SETTLED_MAX: u64 = 100_000;
/// Maximum long-poll time of a receive request.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Timeout for requests that should return without waiting: a receive without long polling, or a metadata
/// refresh.
const AT_ONCE: Duration = Duration::from_secs(3);
/// Duration of one readiness poll on a remote leader. It is short because that leader cannot detect that the
/// worker has disconnected.
const READY_WITHIN: Duration = Duration::from_secs(1);

impl Queues {
    /// Leases records to a worker from any partition leader. Returns no records if none become available
    /// within the wait time.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, or the last error if a leader is unavailable and no records were
    /// received.
    ///
    /// # Cancel safety
    /// Records that were already leased are redelivered when their lease expires.
    pub fn receive(
        &self,
        context: &RequestContext,
        request: ReceiveRequest,
    ) -> BoxFuture<'_, Result<Vec<LeasedRecord>, ApiError>> {
        let context = context.clone();
        let admitted = self.admit(&context, Operation::Receive, &[&request.queue]);
        let admitted = admitted.and_then(|pass| self.draw(&context, Meter::Fetched, None, 0).map(|()| pass));
        if mutant::on(Mutant::GoneWorkersServed)
            && let Some(tasks) = self.hub.tasks()
        {
            let (api, (told, answer)) = (self.clone(), oneshot::channel());
            tasks.spawn(
                "gone",
                0,
                async move { drop(told.send(api.lease(admitted, context, request).await)) },
            );
            return Box::pin(async move { answer.await.unwrap_or_else(|_| Err(not_here())) });
        }
        self.lease(admitted, context, request)
    }

    fn lease(
        &self,
        admitted: Result<AuditNote, ApiError>,
        context: RequestContext,
        request: ReceiveRequest,
    ) -> BoxFuture<'_, Result<Vec<LeasedRecord>, ApiError>> {
        let deadline = context.deadline;
        self.serve(admitted, async move {
            let queue = self.users_queue(&request.queue, deadline).await?;
            for topic in &queue.settings.topics.topics {
                self.draw(&context, Meter::Fetched, Some(topic), 0)?;
            }
            let request = checked(request)?;
            let until = deadline.min(Instant::now() + request.wait.min(WAIT_MAX));
            // Subscribe before the first check, so that no metadata change is missed.
            let mut images = self.parts().metadata.watch();
            loop {
                let image = images.borrow_and_update().clone();
                if image.queues.get(&queue.name).is_none_or(|known| known.id != queue.id) {
                    return Err(check::unknown(&request.queue));
                }
                let mut leaders = self.leaders_of_queue(&image, &queue);
                // Rotate the leaders, so that a different one is polled first each time.
                let count = leaders.len().max(1);
                leaders.rotate_left(self.hub.next_turn() % count);
                // A partition without a leader may still have records, so an empty result is reported as an
                // error.
                let mut failure = leaderless(&image, &queue);
                for leader in &leaders {
                    match self.receive_at(*leader, &queue, &request).await {
                        Ok(records) if records.is_empty() => {}
                        Ok(records) => {
                            for one in &records {
                                self.tell_handed_out(&queue, one);
                                self.drawn(&context, Meter::Fetched, &one.topic, bytes_of(&one.record));
                            }
                            return Ok(records);
                        }
                        Err(error) => failure = Some(error),
                    }
                }
                if Instant::now() >= until {
                    return failure.map_or(Ok(Vec::new()), Err);
                }
                if failure.is_some() || leaders.is_empty() {
                    tokio::time::sleep_until(until.min(Instant::now() + PAUSE)).await;
                }
                self.ready_anywhere((&leaders, &mut images), &queue, until).await;
                if self.is_stopping() {
                    return Ok(Vec::new());
                }
            }
        })
    }

    /// Records a span for the delivery in the record's trace.
    fn tell_handed_out(&self, queue: &Queue, leased: &LeasedRecord) {
        if let Some(begun) = self.spans().begin(|| trace_of(&leased.record.headers)) {
            let facts = SpanFacts { deed: Deed::HandOut, ..SpanFacts::of(leased, &queue.name.0) };
            self.spans().end(begun, facts);
        }
    }

    /// Leases the records that a leader has ready, without waiting.
    async fn receive_at(
        &self,
        leader: BrokerId,
        queue: &Arc<Queue>,
        request: &ReceiveRequest,
    ) -> Result<Vec<LeasedRecord>, ApiError> {
        let request = ReceiveRequest { wait: Duration::ZERO, ..request.clone() };
        if leader == self.me {
            return self.receive_here(queue.id, &request).await;
        }
        let Some(tasks) = self.hub.tasks() else { return Err(not_here()) };
        // Use a separate task, so that records in flight to a worker that disconnects are released
        // immediately.
        let (api, queue) = (self.clone(), queue.clone());
        let (told, answer) = oneshot::channel();
        tasks.spawn("receive", 0, async move {
            let received = api.ask_receive(leader, &request, Instant::now() + AT_ONCE).await;
            if let Err(Ok(records)) = told.send(received) {
                api.give_back(&queue, records).await;
            }
        });
        answer.await.unwrap_or_else(|_| Err(not_here()))
    }

    /// Releases leased records that never reached a worker.
    async fn give_back(&self, queue: &Queue, records: Vec<LeasedRecord>) {
        let release = |record: LeasedRecord| Settlement {
            lease: record.lease,
            outcome: Outcome::Release(Duration::ZERO),
        };
        let settlements: Vec<Settlement> = records.into_iter().map(release).collect();
        let all: Vec<usize> = (0..settlements.len()).collect();
        // If the release fails, the records are redelivered when their leases expire.
        let mut answers = vec![Err(not_here()); settlements.len()];
        self.settle_at_leaders(queue, (&settlements, &all), &mut answers).await;
    }

    /// Waits until any leader has records ready, or until the metadata changes.
    async fn ready_anywhere(
        &self,
        (leaders, images): (&[BrokerId], &mut watch::Receiver<Arc<MetadataImage>>),
        queue: &Queue,
        until: Instant,
    ) {
        let mut waits: FuturesUnordered<_> = leaders
            .iter()
            .map(|leader| async move {
                if *leader == self.me {
                    return self.ready_here(queue.id, until).await;
                }
                loop {
                    let last = until.min(Instant::now() + READY_WITHIN);
                    if self.ask_ready(*leader, &queue.name.0, last).await.is_err() {
                        return tokio::time::sleep_until(until.min(Instant::now() + PAUSE)).await;
                    }
                    // A return before `poll_until` means that records are ready. Otherwise poll again until
                    // the overall deadline.
                    if Instant::now() < last || last >= until {
                        return;
                    }
                }
            })
            .collect();
        tokio::select! {
            _ = waits.next(), if !waits.is_empty() => {}
            // Partition leaders may have changed, or the queue may have been deleted.
            _ = timeout_at(until, images.changed()) => {}
            () = self.stopping() => {}
        }
    }

    /// Leases records from the partitions that this broker leads. With a zero wait, returns as soon as it is
    /// known whether any are ready.
    ///
    /// # Errors
    /// `NotLeader` if this broker leads no partition of the queue.
    pub fn receive_here(
        &self,
        queue: QueueId,
        request: &ReceiveRequest,
    ) -> BoxFuture<'_, Result<Vec<LeasedRecord>, ApiError>> {
        let request = request.clone();
        Box::pin(async move {
            let task = self.hub.task_of(queue).ok_or_else(not_here)?;
            let (reply, answer) = oneshot::channel();
            let at_once = request.wait.is_zero();
            let waiter = Waiter {
                most: request.max_records.max(1),
                bytes: request.max_bytes.max(1),
                lease_ms: request.lease.map(|lease| u32::try_from(lease.as_millis()).unwrap_or(u32::MAX)),
                in_order: request.in_order,
                at_once,
                reply,
            };
            if !task.ask(Ask::Receive(waiter)).await {
                return Err(not_here());
            }
            let wait = if at_once { AT_ONCE } else { request.wait };
            Ok(timeout_at(Instant::now() + wait, answer).await.ok().and_then(Result::ok).unwrap_or_default())
        })
    }

    /// Waits until this broker has records of the queue ready for delivery.
    pub(crate) async fn ready_here(&self, queue: QueueId, until: Instant) {
        let Some(task) = self.hub.task_of(queue) else {
            return tokio::time::sleep_until(until.min(Instant::now() + PAUSE)).await;
        };
        let (reply, ready) = oneshot::channel();
        if task.ask(Ask::Ready(reply)).await {
            drop(timeout_at(until, ready).await);
        }
    }

    /// Settles leased records and returns one result per settlement, in order. An accepted settlement is on
    /// the disks of a quorum.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`. Errors of individual settlements are reported in their results.
    ///
    /// # Cancel safety
    /// Settlements that were already submitted are still applied.
    pub fn settle(
        &self,
        context: &RequestContext,
        request: SettleRequest,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        let (deadline, asking) = (context.deadline, context.clone());
        self.serve(self.admit(context, Operation::Settle, &[&request.queue]), async move {
            let queue = self.users_queue(&request.queue, deadline).await?;
            let count = request.settlements.len();
            check_size(&request.settlements)?;
            for settlement in &request.settlements {
                if let Outcome::Extend(by) = settlement.outcome {
                    check::lease(by)?;
                }
            }
            let patience = deadline.min(Instant::now() + LEADER_WITHIN);
            let mut answers: Vec<Result<(), ApiError>> = vec![Err(not_here()); count];
            let mut left: Vec<usize> = (0..count).collect();
            loop {
                self.settle_at_leaders(&queue, (&request.settlements, &left), &mut answers).await;
                // Only an acknowledgement is safe to repeat, and in a keyed queue only if no other kind of
                // settlement has an unknown outcome, since that one may be for an earlier record with the
                // same key.
                let is_done = |at: &usize| request.settlements[*at].outcome == Outcome::Done;
                let in_doubt = |at: &usize| answers[*at].as_ref().is_err_and(|error| !error.definite());
                let may_repeat = queue.settings.mode != Mode::KeyedQueue
                    || !left.iter().any(|at| in_doubt(at) && !is_done(at));
                let is_open = |at: &usize| {
                    let is_done = is_done(at) && may_repeat;
                    let again = |error: &ApiError| if error.definite() { is_moving(error) } else { is_done };
                    answers[*at].as_ref().is_err_and(again)
                };
                left.retain(is_open);
                if left.is_empty() || Instant::now() + PAUSE >= patience {
                    let refused = answers.iter().filter_map(|answer| answer.as_ref().err());
                    refused.for_each(|error| {
                        self.note_trouble(&asking, (ResourceKind::Group, &request.queue), error)
                    });
                    return Ok(answers);
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    async fn settle_at_leaders(
        &self,
        queue: &Queue,
        (settlements, left): (&[Settlement], &[usize]),
        answers: &mut [Result<(), ApiError>],
    ) {
        let image = self.parts().metadata.image();
        let mut shares: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
        for at in left {
            match leader_of(&image, queue, &settlements[*at].lease) {
                Ok(leader) => shares.entry(leader).or_default().push(*at),
                Err(error) => hear(&mut answers[*at], Err(error)),
            }
        }
        let asked = shares.into_iter().map(|(leader, places)| async move {
            let part: Vec<Settlement> = places.iter().map(|at| settlements[*at].clone()).collect();
            let results = if leader == self.me {
                self.settle_here(queue.id, part).await
            } else {
                self.ask_settle(leader, &queue.name.0, part, Instant::now() + LEADER_WITHIN).await
            };
            (places, results)
        });
        for (places, results) in join_all(asked).await {
            places.into_iter().zip(results).for_each(|(at, result)| hear(&mut answers[at], result));
        }
    }

    /// Like [`Queues::settle`], for records in partitions that this broker leads.
    pub fn settle_here(
        &self,
        queue: QueueId,
        settlements: Vec<Settlement>,
    ) -> BoxFuture<'_, Vec<Result<(), ApiError>>> {
        Box::pin(async move {
            let mut answers = vec![Err(not_here()); settlements.len()];
            let (mut read, mut places) = (Vec::with_capacity(settlements.len()), Vec::new());
            for (at, settlement) in settlements.into_iter().enumerate() {
                match settlement.lease.parse::<Lease>() {
                    Ok(lease) => {
                        read.push((lease, settlement));
                        places.push(at);
                    }
                    Err(error) => answers[at] = Err(error),
                }
            }
            let Some(task) = self.hub.task_of(queue).filter(|_| !read.is_empty()) else {
                return answers;
            };
            let (reply, answer) = oneshot::channel();
            if task.ask(Ask::Settle(read, reply)).await
                && let Ok(results) = answer.await
            {
                places.into_iter().zip(results).for_each(|(at, result)| answers[at] = result);
            }
            answers
        })
    }

    /// Looks up a queue by name. Refreshes the metadata on a miss, because another broker may have just
    /// created the queue.
    pub(super) async fn known_queue(&self, name: &str, deadline: Instant) -> Result<Arc<Queue>, ApiError> {
        let metadata = &self.parts().metadata;
        if let Some(queue) = self.queue_in(&metadata.image(), name) {
            return Ok(queue);
        }
        let group = check::name(name)?;
        let is_current = metadata.refresh(deadline.min(Instant::now() + AT_ONCE)).await.is_ok();
        let image = metadata.image();
        match self.queue_in(&image, name) {
            Some(queue) => Ok(queue),
            None if image.consumer_groups.get(&group).is_some() => Err(check::is_stream(name)),
            None if is_current => Err(self.in_doubt(check::unknown(name))),
            None => Err(self.as_far_as_known(&check::unknown(name))),
        }
    }
}

/// Limits the size of a settle request, because the queue task handles no other request while it processes
/// these records.
fn check_size(settlements: &[Settlement]) -> Result<(), ApiError> {
    let count = settlements.len();
    if count > SETTLEMENTS_MAX {
        let message = format!("a request can contain at most {SETTLEMENTS_MAX} settlements, got {count}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let leases = settlements.iter().filter_map(|one| one.lease.parse::<Lease>().ok());
    let records: u64 = leases.map(|lease| lease.last - lease.first + 1).sum();
    if records > SETTLED_MAX {
        let message = format!("a request can settle at most {SETTLED_MAX} records, got {records}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message)
            .reason("every record in each lease range counts, even if ranges overlap")
            .hint("include each record only once, or split the request"));
    }
    Ok(())
}

/// Total size of a record's key, value and headers, in bytes.
fn bytes_of(record: &OwnedRecord) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
    length(&record.key) + length(&record.value) + headers
}

/// The error for the first partition of a queue that has no leader, if there is one.
fn leaderless(image: &MetadataImage, queue: &Queue) -> Option<ApiError> {
    image.covered_topics(&queue.settings.topics).into_iter().find_map(|topic| {
        let silent = topic.partitions.iter().find(|partition| partition.leader_broker().is_none())?;
        Some(route::elsewhere(image, topic, silent))
    })
}

fn checked(request: ReceiveRequest) -> Result<ReceiveRequest, ApiError> {
    let or = |given: usize, default: usize| if given == 0 { default } else { given };
    let max_records = or(request.max_records, RECORDS);
    if max_records > RECORDS_MAX {
        let message = format!("a worker gets at most {RECORDS_MAX} records at once, not {max_records}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let lease = request.lease.map(check::lease).transpose()?;
    Ok(ReceiveRequest {
        max_records,
        max_bytes: or(request.max_bytes, BYTES).min(BYTES_MAX),
        lease,
        ..request
    })
}

/// The broker that leads the partition named in a lease.
fn leader_of(image: &MetadataImage, queue: &Queue, lease: &str) -> Result<BrokerId, ApiError> {
    let lease: Lease = lease.parse()?;
    let name = &lease.of.topic;
    let topic = image.topic(name).filter(|topic| queue.settings.topics.covers(&topic.name));
    let partition = topic.and_then(|topic| topic.partition(lease.of.partition));
    let partition = partition.ok_or_else(|| {
        ApiError::new(
            ErrorCode::UnknownLease,
            format!("queue {:?} does not read partition {}", queue.name.0, lease.of),
        )
    })?;
    partition.leader_broker().ok_or_else(|| {
        ApiError::new(ErrorCode::NoLeader, format!("partition {} has no leader", lease.of)).retry_after_ms(50)
    })
}

/// Merges the result of a retry into the current result. If an earlier attempt may have been applied, a later
/// error does not prove otherwise, so the outcome stays unknown.
fn hear(known: &mut Result<(), ApiError>, answer: Result<(), ApiError>) {
    let is_in_doubt = known.as_ref().is_err_and(|error| !error.definite());
    if answer.is_ok() || !is_in_doubt {
        *known = answer;
    }
}

/// True if the error indicates a leader change that has happened or is in progress.
fn is_moving(error: &ApiError) -> bool {
    use ErrorCode::{NoLeader, NotLeader, NotReady, NotReplica, ShuttingDown, Unavailable};
    matches!(error.code, NoLeader | NotLeader | NotReady | NotReplica | ShuttingDown | Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_one_request_have_a_bound() {
        let of = |lease: &str| Settlement { lease: lease.to_owned(), outcome: Outcome::Done };
        let ranges = |count: usize| vec![of("orders/3@0-9999:1f000000025e6c1a2b"); count];
        assert_eq!(check_size(&ranges(10)), Ok(()));
        assert_eq!(check_size(&ranges(11)).unwrap_err().code, ErrorCode::InvalidRequest);
        assert!(check_size(&vec![of("no lease"); SETTLEMENTS_MAX + 1]).is_err());
    }

    #[test]
    fn a_refusal_after_an_attempt_in_doubt_leaves_the_doubt() {
        let unknown = || Err(ApiError::new(ErrorCode::OutcomeUnknown, "outcome unknown"));
        let mut known = Err(not_here());
        hear(&mut known, unknown());
        hear(&mut known, Err(not_here()));
        assert!(!known.as_ref().unwrap_err().definite());
        hear(&mut known, Ok(()));
        assert_eq!(known, Ok(()));
    }
}
