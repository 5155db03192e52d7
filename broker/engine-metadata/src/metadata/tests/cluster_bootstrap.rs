//! Goal: brokers form exactly one cluster in any start order, and no broker can take over the identity of a
//! live broker. Method: as in the parent module, with brokers that are started, killed and copied at critical
//! moments.

use super::*;

/// Longer than a single broker needs to bootstrap a cluster on its own.
const SOLO_BOOTSTRAP_WAIT: Duration = Duration::from_secs(4);

async fn is_still_waiting(broker: &TestBroker) -> bool {
    tokio::time::timeout(SOLO_BOOTSTRAP_WAIT, broker.metadata.wait_until_joined()).await.is_err()
}

async fn wait_for_fatal_error(broker: &TestBroker) -> String {
    tokio::time::timeout(TEST_TIMEOUT, broker.fatal.stopped())
        .await
        .expect("the broker should be rejected and stop")
}

async fn assert_one_cluster(brokers: &[TestBroker]) {
    for broker in brokers {
        broker.wait_joined().await;
    }
    let clusters: std::collections::BTreeSet<Uuid> =
        brokers.iter().map(|broker| broker.metadata.image().cluster_id).collect();
    assert_eq!(clusters.len(), 1);
    for broker in brokers {
        wait_until("every broker knows all other brokers", || {
            broker.metadata.image().brokers.len() == brokers.len()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_brokers_than_bootstrap_expect_form_one_cluster() {
    let (_dir, roots) = data_dirs(5);
    let addresses = free_addresses(5);
    let starts = roots.iter().zip(&addresses).zip(1..).map(|((root, addr), id)| {
        start_broker(
            root,
            TestBrokerOptions { addr: addr.clone(), ..TestBrokerOptions::new(id, &addresses[..3], 3) },
        )
    });
    let brokers = futures::future::join_all(starts).await;
    assert_one_cluster(&brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_initial_brokers_all_vote_and_tolerate_two_failures() {
    let (_dir, roots) = data_dirs(5);
    let addresses = free_addresses(5);
    let starts = roots.iter().zip(&addresses).zip(1..).map(|((root, addr), id)| {
        start_broker(
            root,
            TestBrokerOptions { addr: addr.clone(), ..TestBrokerOptions::new(id, &addresses, 5) },
        )
    });
    let mut brokers = futures::future::join_all(starts).await;
    assert_one_cluster(&brokers).await;
    for broker in &brokers {
        assert_eq!(
            broker.metadata.image().metadata_voters.len(),
            5,
            "all initial brokers vote, although metadata_voters is 3"
        );
    }
    for broker in brokers.drain(..2) {
        broker.kill().await;
    }
    brokers[0].create_topic(1, "orders", 3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_bootstrap_expect_1_waits_for_its_seed() {
    let (_dir, roots) = data_dirs(3);
    let seeds = free_addresses(1);
    let two = start_broker(&roots[1], TestBrokerOptions::new(2, &seeds, 1)).await;
    let three = start_broker(&roots[2], TestBrokerOptions::new(3, &seeds, 1)).await;
    assert!(is_still_waiting(&two).await && is_still_waiting(&three).await);
    let one = start_broker(
        &roots[0],
        TestBrokerOptions { addr: seeds[0].clone(), ..TestBrokerOptions::new(1, &seeds, 1) },
    )
    .await;
    assert_one_cluster(&[one, two, three]).await;
}

/// The seed must rejoin its cluster, although it only lists itself as a seed and could bootstrap a new
/// cluster alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_seed_rejoins_its_cluster_with_an_empty_disk() {
    let (_dir, roots) = data_dirs(4);
    let seeds = free_addresses(1);
    let seed = || TestBrokerOptions { addr: seeds[0].clone(), ..TestBrokerOptions::new(1, &seeds, 1) };
    let one = start_broker(&roots[0], seed()).await;
    let two = start_broker(&roots[1], TestBrokerOptions::new(2, &seeds, 1)).await;
    let three = start_broker(&roots[2], TestBrokerOptions::new(3, &seeds, 1)).await;
    let brokers = [one, two, three];
    assert_one_cluster(&brokers).await;
    // Until the change of voters is complete, every majority needs the first broker.
    let has_stable_voters = |broker: &TestBroker| {
        let all_vote = broker.metadata.image().metadata_voters.len() == 3;
        all_vote && broker.metadata.core.status().is_some_and(|status| !status.membership_changing)
    };
    wait_until("all brokers are voters", || brokers.iter().all(has_stable_voters)).await;
    let [one, two, three] = brokers;
    one.kill().await;
    let restarted = start_broker(&roots[3], seed()).await;
    assert_one_cluster(&[restarted, two, three]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_completes_after_a_broker_crashes_with_a_paxos_promise() {
    let (_dir, roots) = data_dirs(5);
    let addresses = free_addresses(5);
    let options = |index: usize| TestBrokerOptions {
        addr: addresses[index].clone(),
        ..TestBrokerOptions::new(u32::try_from(index).unwrap() + 1, &addresses[..3], 5)
    };
    let mut brokers = Vec::new();
    for (index, root) in roots.iter().enumerate() {
        brokers.push(start_broker(root, options(index)).await);
    }
    let promise_file = roots[4].join("founding");
    wait_until("the last broker has made a Paxos promise", || {
        promise_file.exists() || brokers[4].metadata.image().is_formed()
    })
    .await;
    brokers.pop().unwrap().kill().await;
    brokers.push(start_broker(&roots[4], options(4)).await);
    assert_one_cluster(&brokers).await;
    assert!(!promise_file.exists(), "the promise file must be deleted once the broker has a cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_bootstrap_does_not_prevent_joining_another_cluster() {
    let (_dir, roots) = data_dirs(2);
    // The broker accepted a bootstrap proposal for a cluster that was never formed, and then discovers a
    // different cluster.
    let mut promises = crate::metadata::bootstrap::paxos::AcceptorState::default();
    let initial_voters = vec![crate::metadata::state::tests::registration(7, 7)];
    let abandoned = crate::metadata::bootstrap::paxos::BootstrapProposal {
        cluster_id: Uuid::from_u128(7),
        initial_voters,
    };
    promises.accept(promises.next_ballot(Uuid::from_u128(7)), abandoned).unwrap();
    promises.save(&OsDisk::new(), &roots[1]).unwrap();
    let one = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    let two = start_broker(&roots[1], TestBrokerOptions::new(2, std::slice::from_ref(&one.addr), 2)).await;
    assert_one_cluster(&[one, two]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_broker_cannot_be_displaced_by_a_duplicate() {
    let (_dir, roots) = data_dirs(5);
    let (mut brokers, seeds) = start_three_brokers(&roots).await;
    let image = brokers[0].metadata.image();
    let holder = image.broker(BrokerId(3)).unwrap().clone();
    // The duplicate contacts only the other two brokers, not the real holder of the id.
    let duplicate = start_broker(&roots[3], TestBrokerOptions::new(3, &seeds[..2], 3)).await;
    let reason = wait_for_fatal_error(&duplicate).await;
    assert!(reason.contains("node.id 3") && reason.contains(&seeds[2]), "{reason}");
    duplicate.kill().await;

    // Start a copy of the data directory while the original broker is running.
    let addr = brokers.remove(2).kill().await;
    copy_dir(&roots[2], &roots[4]);
    brokers.push(
        start_broker(&roots[2], TestBrokerOptions { addr, ..TestBrokerOptions::new(3, &seeds, 3) }).await,
    );
    brokers[2].wait_joined().await;
    let copied = start_broker(&roots[4], TestBrokerOptions::new(3, &seeds[..2], 3)).await;
    let reason = wait_for_fatal_error(&copied).await;
    // A peer that briefly considers the original dead rejects the copy as an old copy instead.
    let is_id_in_use = reason.contains("node.id 3") && reason.contains(&seeds[2]);
    assert!(is_id_in_use || reason.contains("old copy"), "{reason}");
    copied.kill().await;

    for broker in &brokers {
        assert!(broker.fatal.reason().is_none());
        let current = broker.metadata.image().broker(BrokerId(3)).unwrap().clone();
        assert_eq!((current.incarnation, &current.peer), (holder.incarnation, &holder.peer));
        wait_until("the original broker is not fenced", || {
            let image = broker.metadata.image();
            image.broker(BrokerId(3)).unwrap().state() == BrokerState::Alive
        })
        .await;
    }
}

fn copy_dir(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir_all(&target).unwrap();
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_cluster_name_or_advertised_address_is_rejected() {
    let (_dir, roots) = data_dirs(3);
    let one = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    one.wait_joined().await;
    let seeds = [one.addr.clone()];
    let foreign = start_broker(
        &roots[1],
        TestBrokerOptions { cluster_name: "staging", ..TestBrokerOptions::new(2, &seeds, 2) },
    )
    .await;
    let impostor = start_broker(
        &roots[2],
        TestBrokerOptions { advertise: Some(one.addr.clone()), ..TestBrokerOptions::new(3, &seeds, 2) },
    )
    .await;
    let reason = wait_for_fatal_error(&foreign).await;
    assert!(reason.contains("cluster.name") && reason.contains("staging"), "{reason}");
    let reason = wait_for_fatal_error(&impostor).await;
    assert!(
        reason.contains("peer.advertise") && reason.contains("broker 1 responds at that address"),
        "{reason}"
    );
    assert_eq!(one.metadata.image().brokers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_data_of_another_cluster_reports_foreign_peers() {
    let (_dir, roots) = data_dirs(4);
    let (mut brokers, _) = start_three_brokers(&roots).await;
    let other = start_broker(&roots[3], TestBrokerOptions::new(3, &[], 1)).await;
    other.wait_joined().await;
    other.kill().await;
    let addr = brokers.remove(2).kill().await;
    let foreign =
        start_broker(&roots[3], TestBrokerOptions { addr, ..TestBrokerOptions::new(3, &[], 1) }).await;
    foreign.wait_joined().await;
    let foreign_peers = || foreign.metadata.core.groups.peers().foreign_peers();
    wait_until("both other brokers have tried to connect", || foreign_peers() == [1, 2].map(BrokerId).into())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_stops_when_its_only_peer_belongs_to_another_cluster() {
    let (_dir, roots) = data_dirs(3);
    let one = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    let two = start_broker(&roots[1], TestBrokerOptions::new(2, std::slice::from_ref(&one.addr), 2)).await;
    one.wait_joined().await;
    two.wait_joined().await;
    let other = start_broker(&roots[2], TestBrokerOptions::new(1, &[], 1)).await;
    other.wait_joined().await;
    other.kill().await;
    // A broker of another cluster now listens at the address of its only peer.
    let addr = one.kill().await;
    let foreign =
        start_broker(&roots[2], TestBrokerOptions { addr, ..TestBrokerOptions::new(1, &[], 1) }).await;
    foreign.wait_joined().await;
    let reason = wait_for_fatal_error(&two).await;
    assert!(reason.contains("wrong cluster"), "{reason}");
}
