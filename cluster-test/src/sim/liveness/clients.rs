//! The clients of the liveness phase. Each has its own connections, and offers operations at a fixed rate.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Buf;
use client::{
    Client, ClientConfig, ConsumerConfig, ErrorCode, GroupConfig, Guarantee, NewQueue, NewTopic, OffsetReset,
    Position, ProducerConfig, ProducerRecord,
};
use disk::locked;
use futures::future::try_join_all;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::latency_log::LatencyLog;
use crate::sim::network_adapters::SingleBrokerConnector;
use crate::sim::trace::Trace;

/// The number of names under which clients record their latencies.
pub(super) const CLIENT_COUNT: usize = 7;
/// Every broker leads at least one partition of each topic, and follows the others.
const PARTITIONS: u32 = 5;
const INTERVAL: Duration = Duration::from_millis(200);
/// The interval of operations that consist of many requests.
const LONG_INTERVAL: Duration = Duration::from_secs(1);
/// Reports a late operation in the trace.
const TRACED_LATENCY: Duration = Duration::from_millis(300);
const BULK_TOPIC: &str = "liveness-bulk";
const GROUP_TOPIC: &str = "liveness-group";
const TRANSACTION_TOPIC: &str = "liveness-transactions";
const QUEUE_TOPIC: &str = "liveness-queue";
const KEY_TOPIC: &str = "liveness-keys";

/// The state that the clients share with the simulation driver.
pub(super) struct LivenessClients {
    pub(super) config: ClientConfig,
    /// Every topic has a replica on every broker, so that each partition keeps a healthy majority.
    pub(super) brokers: u32,
    pub(super) trace: Trace,
    /// The size of the producer's records. It sends 25 per second.
    pub(super) record_bytes: AtomicUsize,
    /// If true, each key is also looked up through two fixed brokers, of which at least one must forward the request.
    pub(super) forwards_lookups: AtomicBool,
    pub(super) latencies: Mutex<LatencyLog>,
    pub(super) stop: CancellationToken,
}

/// The partition and the send time, in milliseconds, of each record that the consumer has not read yet.
type UnreadRecords = Mutex<BTreeSet<(u32, u128)>>;

impl LivenessClients {
    /// Runs the clients until they are stopped and every record has been read. Fails if a record is lost or duplicated.
    pub(super) async fn run(&self) -> Result<()> {
        self.create_resources().await?;
        let (unread, start) = (UnreadRecords::default(), Instant::now());
        futures::try_join!(
            Box::pin(self.produce(&unread, start)),
            Box::pin(self.consume(&unread, start)),
            Box::pin(self.commit_offsets()),
            Box::pin(self.commit_transactions()),
            Box::pin(self.process_jobs()),
            Box::pin(self.look_up_keys()),
            Box::pin(self.create_topics()),
        )
        .map(drop)
    }

    fn connect(&self, number: u64) -> Result<Client> {
        let random_seed = self.config.random_seed.map(|seed| seed.wrapping_add(number));
        Ok(Client::start(ClientConfig { random_seed, ..self.config.clone() })?)
    }

    fn new_topic(&self, name: &str) -> NewTopic {
        NewTopic::new(name)
            .partitions(PARTITIONS)
            .replication_factor(self.brokers)
            .ready_within(Duration::from_secs(10))
    }

    async fn create_resources(&self) -> Result<()> {
        let client = self.connect(0)?;
        let bulk =
            self.new_topic(BULK_TOPIC).config("segment_bytes", 2 << 20).config("retention_bytes", 16 << 20);
        let keys = self.new_topic(KEY_TOPIC).config("cleanup_policy", "compact").config("key_index", true);
        let others = [GROUP_TOPIC, TRANSACTION_TOPIC, QUEUE_TOPIC].map(|name| self.new_topic(name));
        for topic in [bulk, keys].into_iter().chain(others) {
            match client.admin().create_topic(topic).await {
                Err(error) if error.code() == ErrorCode::TopicExists => {}
                result => drop(result?),
            }
        }
        client
            .queues()
            .create_queue(
                NewQueue::new(QUEUE_TOPIC).topic(QUEUE_TOPIC).lease(Duration::from_secs(2)).discard(100),
            )
            .await?;
        Ok(())
    }

    /// Offers `operation` once per `interval`, and records its latency if it succeeds. `copies` calls share the name.
    async fn offer(
        &self,
        name: &'static str,
        interval: Duration,
        copies: u32,
        mut operation: impl AsyncFnMut(u32) -> Result<()>,
    ) -> Result<()> {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0.. {
            ticks.tick().await;
            if self.stop.is_cancelled() {
                break;
            }
            let started = Instant::now();
            let (result, latency) = (operation(number).await, started.elapsed());
            if result.is_err() || latency > TRACED_LATENCY {
                let error = result.as_ref().err().map(ToString::to_string);
                self.trace
                    .record(format_args!("liveness: {name} {number} took {latency:?}, error {error:?}"));
            }
            if result.is_ok() {
                locked(&self.latencies).record(name, interval / copies, latency);
            }
        }
        Ok(())
    }

    async fn produce(&self, unread: &UnreadRecords, start: Instant) -> Result<()> {
        let producer = &self.connect(1)?.producer(ProducerConfig::default())?;
        let partitions = (0..PARTITIONS).map(|partition| {
            self.offer("producer", INTERVAL, PARTITIONS, async move |_| {
                let sent_ms = start.elapsed().as_millis();
                let padding = vec![1; self.record_bytes.load(Ordering::Relaxed)];
                let value = [&sent_ms.to_be_bytes()[..], &padding].concat();
                locked(unread).insert((partition, sent_ms));
                producer.send(ProducerRecord::new(BULK_TOPIC, value).partition(partition)).await?.await?;
                Ok(())
            })
        });
        try_join_all(partitions).await.map(drop)
    }

    async fn consume(&self, unread: &UnreadRecords, start: Instant) -> Result<()> {
        let mut consumer = self.connect(2)?.consumer(ConsumerConfig::default())?;
        consumer.assign_topic(BULK_TOPIC).await?;
        consumer.seek_all(Position::Offset(0));
        while !self.stop.is_cancelled() || !locked(unread).is_empty() {
            for record in consumer.poll(INTERVAL).await? {
                let (partition, sent_ms) =
                    (record.partition, record.value.unwrap_or_default().try_get_u128()?);
                let expected = locked(unread).range((partition, 0)..).next().copied();
                ensure!(
                    expected == Some((partition, sent_ms)),
                    "read the record ({partition}, {sent_ms}) instead of {expected:?}"
                );
                locked(unread).remove(&(partition, sent_ms));
                let latency = start.elapsed() - Duration::from_millis(sent_ms.try_into()?);
                locked(&self.latencies).record("consumer", INTERVAL / PARTITIONS, latency);
            }
        }
        Ok(())
    }

    async fn commit_offsets(&self) -> Result<()> {
        let client = self.connect(3)?;
        let producer = client.producer(ProducerConfig::default())?;
        let consumer = ConsumerConfig { offset_reset: OffsetReset::Earliest, ..ConsumerConfig::default() };
        let mut member = client.group_consumer(GroupConfig {
            guarantee: Guarantee::Manual,
            consumer,
            ..GroupConfig::new(GROUP_TOPIC)
        })?;
        member.subscribe([GROUP_TOPIC])?;
        self.offer("group commits", INTERVAL, 1, async |number| {
            producer.send(small_record(GROUP_TOPIC, number)).await?.await?;
            ensure!(!member.poll(LONG_INTERVAL).await?.is_empty(), "the member received no record");
            member.commit().await?;
            Ok(())
        })
        .await?;
        Ok(member.close().await?)
    }

    async fn commit_transactions(&self) -> Result<()> {
        let producer = self.connect(4)?.producer(ProducerConfig::default())?;
        self.offer("transactions", LONG_INTERVAL / 2, 1, async |number| {
            let mut transaction = producer.begin();
            transaction.send(small_record(TRANSACTION_TOPIC, number))?;
            transaction.send(small_record(TRANSACTION_TOPIC, number + 1))?;
            transaction.commit().await?;
            Ok(())
        })
        .await
    }

    async fn process_jobs(&self) -> Result<()> {
        let client = self.connect(5)?;
        let (producer, worker) = (client.producer(ProducerConfig::default())?, client.queue(QUEUE_TOPIC));
        self.offer("queue", LONG_INTERVAL / 2, 1, async |number| {
            producer.send(small_record(QUEUE_TOPIC, number)).await?.await?;
            for job in worker.receive().await? {
                job.done().await?;
            }
            Ok(())
        })
        .await
    }

    async fn look_up_keys(&self) -> Result<()> {
        let client = self.connect(6)?;
        let pin = |address: &String| {
            Client::start(ClientConfig {
                connect: Arc::new(SingleBrokerConnector(address.clone())),
                ..self.config.clone()
            })
        };
        let pinned = self.config.bootstrap.iter().take(2).map(pin).collect::<Result<Vec<_>, _>>()?;
        self.offer("key lookups", INTERVAL, 1, async |number| {
            let key = number.to_string();
            client.put(ProducerRecord::new(KEY_TOPIC, "value").key(key.clone())).await?;
            for reader in
                pinned.iter().filter(|_| self.forwards_lookups.load(Ordering::Relaxed)).chain([&client])
            {
                ensure!(reader.get(KEY_TOPIC, key.clone()).await?.is_some(), "the key is missing");
            }
            Ok(())
        })
        .await
    }

    async fn create_topics(&self) -> Result<()> {
        let client = self.connect(7)?;
        self.offer("topic creation", LONG_INTERVAL, 1, async |number| {
            client.admin().create_topic(self.new_topic(&format!("liveness-{number}")).partitions(1)).await?;
            Ok(())
        })
        .await
    }
}

fn small_record(topic: &str, number: u32) -> ProducerRecord {
    ProducerRecord::new(topic, "value").partition(number % PARTITIONS)
}
