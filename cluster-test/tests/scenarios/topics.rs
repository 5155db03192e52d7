//! Topics on a real cluster: invalid requests fail with specific error codes, and all replicas agree.

use anyhow::{Result, ensure};
use client::{ConsumerConfig, Position, ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, eventually};
use std::time::Duration;
use wire::error_code::ErrorCode;
use wire::pb::{
    BrokerState, CreateTopicRequest, DeleteTopicRequest, DescribePartitionsRequest, DescribeTopicsRequest,
    ListBrokersRequest,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_topic_requests_fail_with_specific_error_codes() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 2, 3).await?;
    let request = |name: &str, partitions: u32, rf: u32| CreateTopicRequest {
        name: name.to_owned(),
        partitions,
        replication_factor: rf,
        ..CreateTopicRequest::default()
    };
    for (invalid_request, expected) in [
        (request("orders", 1, 1), ErrorCode::TopicExists),
        (request("", 1, 1), ErrorCode::InvalidTopicName),
        (request("a/b", 1, 1), ErrorCode::InvalidTopicName),
        (request(&"x".repeat(250), 1, 1), ErrorCode::InvalidTopicName),
        (request("many", u32::MAX, 1), ErrorCode::InvalidPartitionCount),
        (request("wide", 1, 5), ErrorCode::NotEnoughBrokers),
        (request("wider", 1, 100), ErrorCode::InvalidReplicationFactor),
    ] {
        let name = invalid_request.name.clone();
        let error =
            client.admin().create_topic(invalid_request).await.expect_err("the request must be rejected");
        ensure!(error.code() == expected, "{name}: {error}");
    }
    let unknown = client
        .admin()
        .delete_topic(DeleteTopicRequest { name: "nothing".to_owned(), dry_run: false })
        .await
        .expect_err("the request must be rejected");
    ensure!(unknown.code() == ErrorCode::UnknownTopic, "{unknown}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replicas_reach_the_same_high_watermark() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 2, 3).await?;
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..500_u32 {
        let record = ProducerRecord::new("orders", format!("value-{number}")).key(format!("key-{number}"));
        drop(producer.send(record).await?);
    }
    producer.flush().await?;
    let request =
        DescribePartitionsRequest { topic: "orders".to_owned(), ..DescribePartitionsRequest::default() };
    eventually(
        "equal high watermarks on all three replicas of each partition",
        Duration::from_secs(30),
        || async {
            let replicas = client.admin().describe_partitions(request.clone()).await.ok()?.replicas;
            let mut high_watermarks = std::collections::BTreeMap::new();
            for replica in &replicas {
                high_watermarks
                    .entry(replica.partition)
                    .or_insert_with(Vec::new)
                    .push(replica.high_watermark);
            }
            let complete = high_watermarks.len() == 2
                && high_watermarks
                    .values()
                    .all(|offsets| offsets.len() == 3 && offsets.iter().all(|end| end == &offsets[0]));
            let total: u64 = high_watermarks.values().filter_map(|offsets| offsets.first()).sum();
            (complete && total == 500).then_some(())
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_past_the_log_end_is_out_of_range() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    let mut consumer = client
        .consumer(ConsumerConfig { offset_reset: client::OffsetReset::Error, ..ConsumerConfig::default() })?;
    consumer.assign([("orders", 0)]).await?;
    consumer.seek("orders", 0, Position::Offset(1_000))?;
    let error =
        consumer.poll(Duration::from_secs(10)).await.expect_err("offset 1000 is past the end of the log");
    ensure!(error.code() == ErrorCode::OffsetOutOfRange, "{error}");
    Ok(())
}

/// A topic that is created while a broker restarts must get the full replication factor, so that it survives
/// a later failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_created_during_a_restart_gets_the_full_replication_factor() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.wait_healthy(&client).await?;
    cluster.brokers.kill(3).await?;
    eventually("broker 3 to be fenced", Duration::from_secs(30), || async {
        let brokers = client.admin().list_brokers(ListBrokersRequest {}).await.ok()?.brokers;
        brokers.iter().any(|broker| broker.id == 3 && broker.state() == BrokerState::Fenced).then_some(())
    })
    .await?;
    let request =
        CreateTopicRequest { name: "orders".to_owned(), partitions: 1, ..CreateTopicRequest::default() };
    let first_attempt = client.admin().create_topic(request.clone()).await;
    cluster.restart(3).await?;
    cluster.wait_healthy(&client).await?;
    // Rejecting the request while a broker is down is also correct.
    if let Err(error) = first_attempt {
        ensure!(error.code() == ErrorCode::NotEnoughBrokers, "{error}");
        client.admin().create_topic(request).await?;
    }
    let request = DescribeTopicsRequest { names: vec!["orders".to_owned()] };
    let described = client.admin().describe_topics(request).await?;
    let replicas = described.topics.first().map(|topic| topic.replication_factor);
    ensure!(replicas == Some(3), "replication factor is {replicas:?}, expected 3");
    Ok(())
}
