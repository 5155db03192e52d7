//! Planned changes of the leader.

use uuid::Uuid;
use wire::ids::{GroupId, TopicId};

use super::*;
use crate::metadata::command::{CreateTopic, SerializedQueue};
use crate::queue::{QueueDefinition, QueueId, QueueSettings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_broker_gets_no_leadership_back() {
    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let group = wait_for_leader(&brokers).await.replica().unwrap().group();
    let is_candidate =
        || brokers[1].groups.peers().accepts_leadership(brokers[0].metadata.broker_id(), group);
    wait_until("the broker accepts leadership", is_candidate).await;
    brokers[0].groups.peers().decline_leadership();
    wait_until("the broker declines leadership", || !is_candidate()).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_returns_to_preferred_replica() {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 1, Some((7, 0)))).await;
    let group = wait_for_leader(&brokers).await.replica().unwrap().group();
    let image = brokers[0].metadata.image();
    let (_, partition) = image.group(group).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let offline = brokers.iter().position(|broker| broker.metadata.broker_id() == preferred).unwrap();
    wait_until("the preferred replica leads", || brokers[offline].is_leader()).await;
    brokers.remove(offline).kill().await;
    wait_for_leader(&brokers).await;
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    wait_until("the preferred replica leads again", || restarted.is_leader()).await;
    brokers.push(restarted);
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(1, 1, Some((7, 1)))).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_fails_for_an_in_sync_follower_that_is_not_running() {
    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    wait_until("all replicas are open", || brokers.iter().all(|broker| broker.replica().is_some())).await;
    let group = brokers[0].replica().unwrap().group();
    let preferred = brokers[0].metadata.image().group(group).unwrap().1.preferred;
    let is_preferred = |broker: &&TestBroker| broker.replica().unwrap().id() == preferred;
    let leader = brokers.iter().find(is_preferred).unwrap();
    let follower = brokers.iter().find(|broker| !is_preferred(broker)).unwrap();
    let id = follower.replica().unwrap().id();
    wait_until("the preferred replica leads", || leader.is_leader()).await;
    assert!(leader.groups.probe_follower(group, id, test_deadline() - Instant::now()).await);
    follower.partitions.shutdown(Duration::from_secs(10)).await.unwrap();
    assert!(!leader.groups.probe_follower(group, id, Duration::from_millis(300)).await);
    for broker in brokers {
        broker.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_broker_transfers_partitions_with_queues_first() {
    let broker = start_single_broker(&FaultyDisk::without_crashes()).await;
    broker.create_topic(1, 1, TopicConfig::default()).await;
    let id = TopicId(Uuid::max());
    let topic = CreateTopic {
        id,
        name: "events".into(),
        partitions: 1,
        replication_factor: 1,
        config: TopicConfig::default(),
        overridden: [].into(),
        time_ms: 0,
    };
    broker.metadata.propose(Command::CreateTopic(topic), TEST_TIMEOUT).await.unwrap();
    let order =
        || Vec::from_iter(broker.partitions.active_leaders().iter().map(|led| led.topic_partition().topic));
    wait_until("both topics have a leader", || order() == [TOPIC, id]).await;
    let (name, settings) = (GroupId("hook".into()), QueueSettings::default());
    let mut queue = QueueDefinition { id: QueueId(id.0), name, version: 1, created_ms: 1, settings };
    queue.settings.topics.topics = ["events".to_owned()].into();
    broker
        .metadata
        .propose(Command::PutQueue(SerializedQueue::new(&queue).unwrap()), TEST_TIMEOUT)
        .await
        .unwrap();
    wait_until("the queue's topic comes first", || order() == [id, TOPIC]).await;
    broker.stop().await;
}
