//! Goal: brokers form exactly one cluster in any start order, and no broker can take over the identity of a
//! live broker. Method: as in the parent module, with brokers that are started, killed and copied at critical
//! moments.

use super::*;

/// Longer than a single broker needs to bootstrap a cluster on its own.
const ALONE: Duration = Duration::from_secs(4);

async fn waits(broker: &Broker) -> bool {
    tokio::time::timeout(ALONE, broker.metadata.joined()).await.is_err()
}

async fn stops(broker: &Broker) -> String {
    tokio::time::timeout(PATIENCE, broker.fatal.stopped())
        .await
        .expect("the broker should be rejected and stop")
}

async fn are_one_cluster(brokers: &[Broker]) {
    for broker in brokers {
        broker.joined().await;
    }
    let clusters: std::collections::BTreeSet<Uuid> =
        brokers.iter().map(|broker| broker.metadata.image().cluster_id).collect();
    assert_eq!(clusters.len(), 1);
    for broker in brokers {
        until("every broker knows all other brokers", || {
            broker.metadata.image().brokers.len() == brokers.len()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_new_brokers_than_expected_are_one_cluster() {
    let (_dir, roots) = roots(5);
    let addresses = addresses(5).await;
    let starts = roots.iter().zip(&addresses).zip(1..).map(|((root, addr), id)| {
        start(root, Plan { addr: addr.clone(), ..Plan::new(id, &addresses[..3], 3) })
    });
    let brokers = futures::future::join_all(starts).await;
    are_one_cluster(&brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_that_begin_together_all_vote_and_bear_the_loss_of_two() {
    let (_dir, roots) = roots(5);
    let addresses = addresses(5).await;
    let starts =
        roots.iter().zip(&addresses).zip(1..).map(|((root, addr), id)| {
            start(root, Plan { addr: addr.clone(), ..Plan::new(id, &addresses, 5) })
        });
    let mut brokers = futures::future::join_all(starts).await;
    are_one_cluster(&brokers).await;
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
    brokers[0].create(1, "orders", 3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_expects_itself_only_waits_for_its_seed() {
    let (_dir, roots) = roots(3);
    let seeds = addresses(1).await;
    let two = start(&roots[1], Plan::new(2, &seeds, 1)).await;
    let three = start(&roots[2], Plan::new(3, &seeds, 1)).await;
    assert!(waits(&two).await && waits(&three).await);
    let one = start(&roots[0], Plan { addr: seeds[0].clone(), ..Plan::new(1, &seeds, 1) }).await;
    are_one_cluster(&[one, two, three]).await;
}

/// The seed must rejoin its cluster, although it only lists itself as a seed and could bootstrap a new
/// cluster alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_seed_finds_its_cluster_again_with_an_empty_disk() {
    let (_dir, roots) = roots(4);
    let seeds = addresses(1).await;
    let seed = || Plan { addr: seeds[0].clone(), ..Plan::new(1, &seeds, 1) };
    let one = start(&roots[0], seed()).await;
    let two = start(&roots[1], Plan::new(2, &seeds, 1)).await;
    let three = start(&roots[2], Plan::new(3, &seeds, 1)).await;
    let brokers = [one, two, three];
    are_one_cluster(&brokers).await;
    // Until the change of voters is complete, every majority needs the first broker.
    let is_settled = |broker: &Broker| {
        let votes = broker.metadata.image().metadata_voters.len() == 3;
        votes && broker.metadata.core.status().is_some_and(|status| !status.changing)
    };
    until("all brokers are voters", || brokers.iter().all(is_settled)).await;
    let [one, two, three] = brokers;
    one.kill().await;
    let again = start(&roots[3], seed()).await;
    are_one_cluster(&[again, two, three]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_that_dies_with_its_promise_is_waited_for() {
    let (_dir, roots) = roots(5);
    let addresses = addresses(5).await;
    let plan = |at: usize| Plan {
        addr: addresses[at].clone(),
        ..Plan::new(u32::try_from(at).unwrap() + 1, &addresses[..3], 5)
    };
    let mut brokers = Vec::new();
    for (at, root) in roots.iter().enumerate() {
        brokers.push(start(root, plan(at)).await);
    }
    let promise = roots[4].join("founding");
    until("the last broker has made a Paxos promise", || {
        promise.exists() || brokers[4].metadata.image().is_formed()
    })
    .await;
    brokers.pop().unwrap().kill().await;
    brokers.push(start(&roots[4], plan(4)).await);
    are_one_cluster(&brokers).await;
    assert!(!promise.exists(), "the promise file must be deleted once the broker has a cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promise_to_a_lost_founder_binds_to_no_cluster() {
    let (_dir, roots) = roots(2);
    // The broker accepted a bootstrap proposal for a cluster that was never formed, and then discovers a
    // different cluster.
    let mut promises = crate::metadata::founding::Promises::default();
    let founders = vec![crate::metadata::state::tests::registration(7, 7)];
    let lost = crate::metadata::founding::Birth { cluster_id: Uuid::from_u128(7), founders };
    promises.accept(promises.next(Uuid::from_u128(7)), lost).unwrap();
    promises.save(&OsDisk::new(), &roots[1]).unwrap();
    let one = start(&roots[0], Plan::new(1, &[], 1)).await;
    let two = start(&roots[1], Plan::new(2, std::slice::from_ref(&one.addr), 2)).await;
    are_one_cluster(&[one, two]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn living_broker_keeps_its_number_its_address_and_its_place() {
    let (_dir, roots) = roots(5);
    let (mut brokers, seeds) = three(&roots).await;
    let image = brokers[0].metadata.image();
    let holder = image.broker(BrokerId(3)).unwrap().clone();
    // The duplicate contacts only the other two brokers, not the real holder of the id.
    let twin = start(&roots[3], Plan::new(3, &seeds[..2], 3)).await;
    let reason = stops(&twin).await;
    assert!(reason.contains("node.id 3") && reason.contains(&seeds[2]), "{reason}");
    twin.kill().await;

    // Start a copy of the data directory while the original broker is running.
    let addr = brokers.remove(2).kill().await;
    copy(&roots[2], &roots[4]);
    brokers.push(start(&roots[2], Plan { addr, ..Plan::new(3, &seeds, 3) }).await);
    brokers[2].joined().await;
    let copied = start(&roots[4], Plan::new(3, &seeds[..2], 3)).await;
    let reason = stops(&copied).await;
    // A peer that briefly considers the original dead rejects the copy as an old copy instead.
    let is_taken = reason.contains("node.id 3") && reason.contains(&seeds[2]);
    assert!(is_taken || reason.contains("old copy"), "{reason}");
    copied.kill().await;

    for broker in &brokers {
        assert!(broker.fatal.reason().is_none());
        let now = broker.metadata.image().broker(BrokerId(3)).unwrap().clone();
        assert_eq!((now.incarnation, &now.peer), (holder.incarnation, &holder.peer));
        until("the original broker is not fenced", || {
            let image = broker.metadata.image();
            image.broker(BrokerId(3)).unwrap().state() == BrokerState::Alive
        })
        .await;
    }
}

fn copy(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir_all(&target).unwrap();
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_of_another_name_or_at_a_foreign_address_is_refused() {
    let (_dir, roots) = roots(3);
    let one = start(&roots[0], Plan::new(1, &[], 1)).await;
    one.joined().await;
    let seeds = [one.addr.clone()];
    let stranger = start(&roots[1], Plan { name: "staging", ..Plan::new(2, &seeds, 2) }).await;
    let impostor =
        start(&roots[2], Plan { advertise: Some(one.addr.clone()), ..Plan::new(3, &seeds, 2) }).await;
    let reason = stops(&stranger).await;
    assert!(reason.contains("cluster.name") && reason.contains("staging"), "{reason}");
    let reason = stops(&impostor).await;
    assert!(reason.contains("peer.advertise") && reason.contains("broker 1 answers there"), "{reason}");
    assert_eq!(one.metadata.image().brokers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_the_data_of_another_cluster_knows_who_looks_for_it() {
    let (_dir, roots) = roots(4);
    let (mut brokers, _) = three(&roots).await;
    let other = start(&roots[3], Plan::new(3, &[], 1)).await;
    other.joined().await;
    other.kill().await;
    let addr = brokers.remove(2).kill().await;
    let stranger = start(&roots[3], Plan { addr, ..Plan::new(3, &[], 1) }).await;
    stranger.joined().await;
    let calls = || stranger.metadata.core.groups.peers().strangers();
    until("both other brokers have tried to connect", || calls() == [1, 2].map(BrokerId).into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_nobody_wants_any_more_ends() {
    let (_dir, roots) = roots(3);
    let one = start(&roots[0], Plan::new(1, &[], 1)).await;
    let two = start(&roots[1], Plan::new(2, std::slice::from_ref(&one.addr), 2)).await;
    one.joined().await;
    two.joined().await;
    // A broker of another cluster now listens at the address of its only peer.
    let addr = one.kill().await;
    let stranger = start(&roots[2], Plan { addr, ..Plan::new(1, &[], 1) }).await;
    stranger.joined().await;
    let reason = stops(&two).await;
    assert!(reason.contains("wrong cluster"), "{reason}");
}
