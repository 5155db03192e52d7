//! The first election of a partition whose initializer is replaced.

use openraft::raft::VoteRequest;
use raft_store::Vote;

use super::*;
use crate::partition::lifecycle::group_initialization::{LIVE_CANDIDATE_TIMEOUT, take_over_initialization};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_takes_over_only_if_the_candidate_sends_no_entries() {
    let mut brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    // Broker 1 stays alive, but opens no replicas. It is the initializer of the cluster's first partition.
    brokers[0].partitions.shutdown(Duration::from_secs(10)).await.unwrap();
    brokers[1].create_topic(1, 3, TopicConfig::default()).await;
    let voters = &brokers[1..];
    wait_until("the voters are open", || voters.iter().all(|broker| broker.replica().is_some())).await;
    let replica = voters[0].replica().unwrap();
    let mut local = voters[0].metadata.image().local_replicas_of(replica.group(), BrokerId(2)).remove(0);
    let candidate = local.partition.replica(local.partition.preferred).unwrap();
    assert_eq!(candidate.broker, BrokerId(1));
    // The candidate opens its replica later than the voters, as on a slow disk.
    tokio::time::sleep(LIVE_CANDIDATE_TIMEOUT / 10).await;
    let voted_at = Instant::now();
    for voter in voters {
        let request = VoteRequest::new(Vote::new(1, candidate.id.0), None);
        voter.replica().unwrap().core().group.vote(request).await.unwrap();
    }

    Arc::make_mut(&mut local.partition).initializer = replica.id();
    let shared = &voters[0].partitions.0;
    // If the controller finds broker 1 impaired, either voter can also take over by itself.
    let has_leader = || voters.iter().filter_map(TestBroker::replica).any(|voter| voter.is_leader());
    while shared.is_open(&replica)
        && !has_leader()
        && !take_over_initialization(shared, &replica, &local).await
    {
        assert!(voted_at.elapsed() < TEST_TIMEOUT, "the voter waits for the candidate forever");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(voted_at.elapsed() >= LIVE_CANDIDATE_TIMEOUT);

    brokers.remove(0).kill().await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 1, Some((7, 0)))).await;
    for broker in brokers {
        broker.kill().await;
    }
}
