//! Buffers the attempts of one webhook subscription for its log topic. Delivery never waits for the log: entries that
//! do not fit or cannot be written are dropped and counted.

use std::time::Duration;

use api::{Api, LeasedRecord, RecordIdentity, WebhookAttempt};
use bytes::Bytes;
use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse, TaskScope};
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;
use tokio::sync::mpsc;

/// Maximum number of buffered entries of one subscription. An entry has about 300 bytes.
const MAX_SUBSCRIPTION_ENTRIES: usize = 20_000;
/// Even with the longest names, this many entries fit into a batch of 1 MiB.
const MAX_BATCH_ENTRIES: usize = 500;
/// How long the writer collects entries after a batch that was not full.
const LINGER: Duration = Duration::from_millis(100);

/// One attempt to deliver one record. It omits the error text and the response, which can quote the URL or a header.
#[derive(Serialize)]
struct DeliveryLogEntry<'a> {
    subscription: &'a str,
    position: String,
    attempt: u32,
    webhook_id: &'a str,
    time_ms: i64,
    status: u16,
    duration_ms: u32,
    succeeded: bool,
    error_code: Option<&'a str>,
}

/// The sending side of a log. After it is dropped, its task writes the remaining entries and ends.
pub(crate) struct DeliveryLog {
    subscription: String,
    entries: mpsc::Sender<(Bytes, MemoryReservation)>,
    memory: MemoryBudget,
    dropped: Counter,
}

impl DeliveryLog {
    /// Starts the writer. Entries are buffered only while half of the memory for webhooks is free for deliveries.
    pub(crate) fn start(
        api: Api,
        tasks: &TaskScope,
        (subscription, topic): (String, String),
        memory: MemoryBudget,
        dropped: Counter,
    ) -> Self {
        let (entries, mut receiver) = mpsc::channel(MAX_SUBSCRIPTION_ENTRIES);
        let (key, stop) = (Bytes::from(subscription.clone()), tasks.token());
        let log = Self { subscription, entries, memory, dropped: dropped.clone() };
        tasks.spawn("delivery log", async move {
            let mut batch = Vec::new();
            while let count @ 1.. = receiver.recv_many(&mut batch, MAX_BATCH_ENTRIES).await {
                let (values, _reservations): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
                if api.queues.write_delivery_log(topic.clone(), key.clone(), values).await.is_err() {
                    dropped.inc_by(count as u64);
                }
                if receiver.len() < MAX_BATCH_ENTRIES {
                    stop.run_until_cancelled(tokio::time::sleep(LINGER)).await;
                }
            }
        });
        log
    }

    pub(crate) fn append(&self, records: &[LeasedRecord], attempt: &WebhookAttempt, succeeded: bool) {
        // Only a record that cannot be decoded fails without a request.
        let error_code = if attempt.fault.is_empty() { "not_sent" } else { &attempt.fault };
        for leased in records {
            let entry = DeliveryLogEntry {
                subscription: &self.subscription,
                position: RecordIdentity::new(&leased.topic, leased.partition, &leased.record).position(),
                attempt: leased.attempt,
                webhook_id: &attempt.id,
                time_ms: attempt.time_ms,
                status: attempt.status,
                duration_ms: attempt.took_ms,
                succeeded,
                error_code: (!succeeded).then_some(error_code),
            };
            let has_memory =
                self.memory.available(MemoryUse::Webhooks) >= self.memory.used(MemoryUse::Webhooks);
            match (self.entries.try_reserve(), serde_json::to_vec(&entry)) {
                (Ok(slot), Ok(json)) if has_memory => {
                    let mut reservation = self.memory.reservation(MemoryUse::Webhooks);
                    reservation.resize(json.capacity() + size_of::<(Bytes, MemoryReservation)>());
                    slot.send((json.into(), reservation));
                }
                _ => _ = self.dropped.inc(),
            }
        }
    }
}
