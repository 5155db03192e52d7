//! [`TestCluster`], an in-process cluster with the operations that the mirror tests need.

use std::time::Duration;

use api::{
    Api, CreateMirrorRequest, FetchRequest, Isolation, MirrorSource, MirrorSpec, MirrorState, MirrorStatus,
    MirrorTopicHealth, MirrorTopicStatus, PartitionFetchRequest, PartitionRoutingScope, RequestContext,
};
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use crate::support::rest::{self, http};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until};

/// The name of every mirror in these tests.
pub const MIRROR: &str = "m";

pub struct TestCluster(pub Vec<TestBroker>);

pub fn context() -> RequestContext {
    let context = RequestContext::internal("test", Instant::now() + TEST_TIMEOUT);
    RequestContext { routing_scope: PartitionRoutingScope::Cluster, ..context }
}

/// Returns a request for a mirror of `topics` from the cluster of `source`.
pub fn mirror_request(source: &TestBroker, topics: &[&str]) -> CreateMirrorRequest {
    let source =
        MirrorSource { addresses: vec![source.node.addresses().grpc.to_string()], ..Default::default() };
    let topics = topics.iter().map(ToString::to_string).collect();
    CreateMirrorRequest {
        name: MIRROR.to_owned(),
        spec: MirrorSpec { source, topics, ..Default::default() },
        failback: false,
        users: false,
    }
}

impl TestCluster {
    pub async fn start(brokers: u32) -> Self {
        Self(Box::pin(rest::cluster(brokers)).await)
    }

    pub async fn stop(self) {
        futures::future::join_all(self.0.into_iter().map(TestBroker::stop)).await;
    }

    pub fn api(&self) -> &Api {
        self.0[0].node.api()
    }

    /// Sends a REST request. `request_line` is a method and a path relative to `/api/v1`.
    pub async fn try_send(&self, request_line: &str, body: Value) -> (u16, Value) {
        rest::send(http(&self.0[0]), &request_line.replacen(' ', " /api/v1/", 1), body).await
    }

    pub async fn send(&self, request_line: &str, body: Value) -> Value {
        let (status, response) = self.try_send(request_line, body).await;
        assert!(status < 300, "{request_line}: {response}");
        response
    }

    pub async fn try_write(&self, topic: &str, key: &str, value: Option<&str>) -> (u16, Value) {
        self.try_send("POST messages", json!({ "topic": topic, "partition": 0, "key": key, "value": value }))
            .await
    }

    /// Writes one record to partition 0 for each character of `values`, which is also its key.
    pub async fn write(&self, topic: &str, values: &str) {
        for value in values.chars().map(String::from) {
            let (status, response) = self.try_write(topic, &value, Some(&value)).await;
            assert!(status < 300, "{response}");
        }
    }

    /// Returns the records of a partition from `offset` on, or `None` if they cannot be read.
    pub async fn records(&self, topic: &str, partition: u32, mut offset: u64) -> Option<Vec<OwnedRecord>> {
        let mut records = Vec::new();
        loop {
            let (topic, partition, max_bytes) = (topic.to_owned(), PartitionIndex(partition), 1 << 20);
            let items = vec![PartitionFetchRequest {
                topic,
                partition,
                offset: Offset(offset),
                max_bytes,
                leader_epoch: None,
            }];
            let (wait, isolation) = (Duration::ZERO, Isolation::Committed);
            let request = FetchRequest { items, min_bytes: 1, max_bytes, wait, isolation, filter: None };
            let batches = Vec::from(
                self.api().records.fetch(&context(), request).await.ok()?.pop()?.result.ok()?.batches,
            );
            if batches.is_empty() {
                return Some(records);
            }
            for batch in batches {
                let header = BatchHeader::parse(&batch).unwrap();
                if header.record_count > 0 {
                    let decoded = decode_records(&batch, INFLATED_BYTES_MAX).unwrap();
                    records.extend(decoded.into_iter().filter(|record| record.offset.0 >= offset));
                }
                offset = header.next_offset().0;
            }
        }
    }

    /// Waits until the concatenated values of partition 0, from `offset` on, are `expected`.
    pub async fn expect_values(&self, topic: &str, offset: u64, expected: &str) {
        let read = async || {
            let records = self.records(topic, 0, offset).await?;
            String::from_utf8(records.into_iter().filter_map(|record| record.value).flatten().collect()).ok()
        };
        poll_until(read, |values| values.as_deref() == Some(expected)).await;
    }

    pub async fn create_mirror(&self, request: CreateMirrorRequest) -> Result<MirrorStatus, ApiError> {
        self.api().mirrors.create_mirror(&context(), request).await
    }

    pub async fn mirror(&self, source: &Self, topics: &[&str]) {
        self.create_mirror(mirror_request(&source.0[0], topics)).await.unwrap();
    }

    pub async fn status(&self) -> MirrorStatus {
        self.api().mirrors.mirror_status(&context(), MIRROR.to_owned()).await.unwrap()
    }

    pub async fn wait_for_topic(
        &self,
        topic: &str,
        done: impl Fn(&MirrorTopicStatus) -> bool,
    ) -> MirrorTopicStatus {
        let find = |status: &MirrorStatus| {
            status.topics.iter().find(|found| found.topic == topic && done(found)).cloned()
        };
        find(&poll_until(async || self.status().await, |status| find(status).is_some()).await).unwrap()
    }

    pub async fn expect_stopped(&self, topic: &str, reason: &str) {
        let status = self.wait_for_topic(topic, |status| status.state == MirrorTopicHealth::Stopped).await;
        assert!(status.reason.contains(reason), "{status:?}");
    }

    /// Pauses the mirror, and waits until its copiers have noticed: they then report the lag of a record that
    /// this function writes to `topic`, with the value `p`.
    pub async fn pause(&self, source: &Self, topic: &str) {
        self.api().mirrors.pause_mirror(&context(), MIRROR.to_owned()).await.unwrap();
        source.write(topic, "p").await;
        self.wait_for_topic(topic, |status| status.lag_records == 1).await;
    }

    pub async fn resume(&self) {
        self.api().mirrors.resume_mirror(&context(), MIRROR.to_owned()).await.unwrap();
    }

    pub async fn try_switchover(&self, force: bool) -> Result<MirrorStatus, ApiError> {
        self.api().mirrors.switchover_mirror(&context(), MIRROR.to_owned(), force).await
    }

    pub async fn switchover(&self) {
        let status = self.try_switchover(false).await.unwrap();
        assert_eq!(status.state, MirrorState::Promoted, "{status:?}");
    }

    /// Returns the name of the renamed copy of `topic`, if there is one.
    pub fn diverged_topic(&self, topic: &str) -> Option<String> {
        let (image, prefix) = (self.api().mirrors.watch().borrow().clone(), format!("{topic}.diverged-"));
        image.live_topics().map(|topic| topic.name.clone()).find(|name| name.starts_with(&prefix))
    }
}
