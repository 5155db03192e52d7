//! Incremental fetch sessions (KIP-227). The differential test compares their protocol with Kafka's.

use kafka_server::apis::fetch::{FetchRequestPartition, FetchRequestTopic, PartitionData, Request, Response};
use wire::record::Compression;

use crate::support::kafka::{FETCH, RawKafkaClient, batch};
use crate::support::{self, start_with};

/// A consumer of the topic `orders` with one fetch session.
pub struct SessionConsumer {
    client: RawKafkaClient,
    pub request: Request,
    pub leader_epoch: i32,
    /// The throttle time of the last response.
    pub throttle_time_ms: i32,
}

impl SessionConsumer {
    pub fn new(client: RawKafkaClient) -> Self {
        Self {
            client,
            request: Request { session_epoch: 0, isolation_level: 1, min_bytes: 1, ..Default::default() },
            leader_epoch: -1,
            throttle_time_ms: 0,
        }
    }

    /// Sends the given partitions with their offsets, and returns the partitions of the response.
    pub async fn fetch(&mut self, changed: &[(i32, i64)]) -> Vec<PartitionData> {
        let partitions = changed.iter().map(|&(partition, fetch_offset)| FetchRequestPartition {
            partition,
            fetch_offset,
            current_leader_epoch: self.leader_epoch,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        });
        let topic = FetchRequestTopic {
            topic: "orders".into(),
            partitions: partitions.collect(),
            ..Default::default()
        };
        self.request.topics = vec![topic];
        let response: Response = self.client.call_flexible(FETCH, 12, &self.request).await;
        assert!(response.error_code == 0 && response.session_id != 0, "{response:?}");
        self.request.session_id = response.session_id;
        self.request.session_epoch += 1;
        self.throttle_time_ms = response.throttle_time_ms;
        response.responses.into_iter().flat_map(|topic| topic.partitions).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_partitions_are_omitted_and_still_end_the_wait() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 8).await;
    let mut producer = RawKafkaClient::connect(&broker).await;
    let mut consumer = SessionConsumer::new(RawKafkaClient::connect(&broker).await);
    consumer.request.max_wait_ms = 10;
    assert_eq!(consumer.fetch(&[0, 1, 2, 3, 4, 5, 6, 7].map(|index| (index, 0))).await.len(), 8);
    assert!(consumer.fetch(&[]).await.is_empty());
    assert_eq!(broker.node.api().access.metrics().fetch_sessions.partitions.get(), 8);

    // The wait is longer than any test runs.
    consumer.request.max_wait_ms = 500_000;
    let (record, mut changed) = (batch(&["a"], Compression::None), Vec::new());
    for index in [5, 2, 2, 7, 5] {
        let (fetched, (error, offset)) =
            tokio::join!(consumer.fetch(&changed), producer.produce("orders", index, -1, &record));
        let returned: Vec<_> =
            fetched.iter().map(|data| (data.partition_index, data.high_watermark)).collect();
        changed = vec![(index, offset + 1)];
        assert_eq!((error, &returned), (0, &changed));
    }
}
