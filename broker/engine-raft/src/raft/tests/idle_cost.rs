//! Goal: idle groups are not visited, and brokers that share no group exchange few heartbeats.

use super::*;
use crate::raft::group_manager::monitor_new_group;
use crate::raft::leader_announcement::LeaderAnnouncement;
use crate::raft::peer::state::SLOW_HEARTBEATS_LEVEL;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_groups_that_changed_are_active() {
    let mut brokers = vec![TestBroker::start(1).await];
    let mut active = brokers[0].groups.active_groups();
    assert!(active.take().is_empty());
    for group in 1..=20 {
        create_group(&mut brokers, group, RaftTimingProfile::Partition).await;
        write_with_retry(&[&brokers[0]], group, "first").await;
    }
    assert_eq!(active.take().len(), 20);
    wait_until("all groups are idle", || active.take().is_empty()).await;
    write_with_retry(&[&brokers[0]], 7, "second").await;
    let mut visited = std::collections::BTreeSet::new();
    wait_until("the written group is active", || {
        visited.extend(active.take());
        visited.contains(&GROUP)
    })
    .await;
    // Group 20 may still have been publishing the metrics of its first write.
    assert!(visited.len() <= 2, "{visited:?}");
    brokers[0].groups.close(RaftGroupId(3)).await;
    assert!(active.take().contains(&RaftGroupId(3)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_are_slow_only_between_upgraded_brokers_without_a_common_group() {
    let mut brokers = Vec::new();
    for id in 1..=4 {
        let broker = TestBroker::start(id).await;
        broker.identity.send_modify(|identity| {
            std::sync::Arc::make_mut(identity).feature_level = SLOW_HEARTBEATS_LEVEL;
        });
        brokers.push(broker);
    }
    connect_brokers(&brokers.iter().collect::<Vec<_>>());
    // Brokers 1 and 2 share a group. Broker 4 sends the heartbeats of an earlier release.
    create_group(&mut brokers[..2], 7, RaftTimingProfile::Partition).await;
    leader(&brokers, 7).await;
    brokers[..3].iter().for_each(|broker| broker.groups.peers().set_feature_level(SLOW_HEARTBEATS_LEVEL));
    let detector = &brokers[0].groups.links().failure_detector;
    let is_slow = |id| detector.subscribe_pace(BrokerId(id)).borrow().is_slow;
    wait_until("only the link to broker 3 is slow", || [2, 3, 4].map(is_slow) == [false, true, false]).await;
    let tail =
        |from: usize, to| brokers[from].groups.links().heartbeat_body(BrokerId(to)).concat()[9..].to_vec();
    assert_eq!([tail(0, 3), tail(3, 1)], [vec![1], vec![]], "the golden bytes after the clock");
    wait_until("broker 1 asks its partner for fast heartbeats", || tail(0, 2) == [0]).await;
    let counts = || [2, 3, 4].map(|id| detector.heartbeat_count(BrokerId(id)));
    let before = counts();
    wait_until("30 heartbeats of the partner and of the old broker", || {
        counts()[0] >= before[0] + 30 && counts()[2] >= before[2] + 30
    })
    .await;
    let (fast, slow) = (counts()[0] - before[0], counts()[1] - before[1]);
    assert!(slow * 3 <= fast, "{slow} slow and {fast} fast heartbeats");

    drop(brokers[0].groups.peers().call(BrokerId(3), 99, Bytes::new(), Duration::from_secs(1)).await);
    let remote = brokers[2].groups.links().failure_detector.subscribe_pace(BrokerId(1));
    wait_until("the called broker sends fast heartbeats", || !remote.borrow().is_slow).await;
}

/// On a busy broker, the monitor of a new group first runs after the leader's last message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_leader_of_a_new_group_is_not_deposed() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, GROUP.0, RaftTimingProfile::Partition).await;
    write_with_retry(&Vec::from_iter(&brokers), GROUP.0, "first").await;
    wait_until("every replica has the entry", || {
        brokers.iter().all(|broker| !broker.values(GROUP.0).is_empty())
    })
    .await;
    let follower = &brokers.iter().find(|broker| !broker.is_leader(GROUP.0)).unwrap().groups;
    let running = follower.running_group(GROUP).unwrap();
    let term = running.summary().term;
    // The first calls outlast the heartbeats that follow a new connection.
    for _ in 0..3 {
        monitor_new_group(GROUP.0, running.clone(), follower.links().clone()).await;
        assert!(!follower.links().is_leader_lost(GROUP.0, term));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_lost_replica_does_not_prolong_the_heartbeats_to_the_others() {
    let mut brokers = start_three_brokers().await;
    for group in [7, 8] {
        create_group(&mut brokers, group, RaftTimingProfile::Partition).await;
        write_with_retry(&[&brokers[0]], group, "first").await;
    }
    brokers[2].kill();
    let groups = &brokers[0].groups.links().groups;
    let mut announcement = LeaderAnnouncement::new(groups, BrokerId(3));
    let started_at = tokio::time::Instant::now();
    let recipients = |announcement: &LeaderAnnouncement| {
        Vec::from_iter(announcement.recipients(groups).into_iter().map(|(_, replica)| replica))
    };
    assert_eq!(recipients(&announcement), [replica(7, 3), replica(8, 3)]);

    brokers[0].raft(7).change_membership([replica(7, 1), replica(7, 2)], false).await.unwrap();
    wait_until("the replica is removed", || brokers[0].groups.status(GROUP).unwrap().members.len() == 2)
        .await;
    let after = |seconds| started_at + Duration::from_secs(seconds);
    assert!(announcement.update(groups, after(5)));
    assert_eq!(recipients(&announcement), [replica(8, 3)]);
    assert!(!announcement.update(groups, after(11)));
}
