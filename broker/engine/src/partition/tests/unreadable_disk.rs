//! Tests a broker whose reads keep failing.

use wire::ids::RaftGroupId;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_read_errors_in_several_replicas_transfers_all_its_leaderships() {
    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(3, 3, TopicConfig::default()).await;
    let led = |broker: &harness::TestBroker| {
        broker.partitions.all().iter().filter(|replica| replica.is_leader()).count()
    };
    wait_until("each broker leads a partition", || brokers.iter().all(|broker| led(broker) == 1)).await;
    let failing = brokers.iter().find(|broker| broker.metadata.is_leader()).unwrap();
    for group in [1, 1, 2, 2] {
        let error = std::io::Error::from_raw_os_error(5);
        failing.partitions.disk_guard().health().record_read_failure(RaftGroupId(group), &error);
    }
    wait_until("the other brokers lead", || {
        !failing.metadata.is_leader() && led(failing) == 0 && brokers.iter().map(led).sum::<usize>() == 3
    })
    .await;
    for broker in brokers {
        broker.stop().await;
    }
}
