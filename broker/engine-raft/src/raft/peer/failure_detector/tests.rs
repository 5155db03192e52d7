//! Tests of the failure detector.

use std::sync::Arc;
use std::time::Duration;

use super::LinkDirection::{self, Inbound, Outbound};
use super::{BrokerId, FailureDetector, Hello, PeerLiveness};

fn hello(process: u64) -> Arc<Hello> {
    let mut hello = crate::raft::test_hello();
    hello.process_id = process;
    Arc::new(hello)
}

const PEER: BrokerId = BrokerId(3);

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(700);

/// Sweeps after each `gap` until the peer is dead, and returns the number of sweeps.
async fn sweeps_until_dead(detector: &FailureDetector, gap: Duration) -> u32 {
    for sweeps in 1..1_000 {
        tokio::time::advance(gap).await;
        detector.sweep();
        if detector.liveness(PEER) == PeerLiveness::Dead {
            return sweeps;
        }
    }
    panic!("the peer is never declared dead");
}

/// Delivers frames in the given directions for ten timeouts, and returns the liveness.
async fn deliver(detector: &FailureDetector, session: u64, directions: &[LinkDirection]) -> PeerLiveness {
    for _ in 0..70 {
        assert!(directions.iter().all(|direction| detector.record_contact(PEER, session, Some(*direction))));
        tokio::time::advance(INTERVAL).await;
        detector.sweep();
    }
    detector.liveness(PEER)
}

#[tokio::test(start_paused = true)]
async fn peer_is_dead_while_only_one_direction_delivers() {
    for working in [Inbound, Outbound] {
        let detector = FailureDetector::new(TIMEOUT, INTERVAL);
        let session = detector.record_handshake(&hello(1), None).unwrap();
        assert_eq!(deliver(&detector, session, &[working]).await, PeerLiveness::Alive, "not enabled");
        detector.enable_one_way_detection();
        assert_eq!(deliver(&detector, session, &[working]).await, PeerLiveness::Dead);
        assert!(detector.has_one_way_link(PEER));
        assert_eq!(detector.broken_directions(PEER).outbound, working == Inbound);
        assert_eq!(deliver(&detector, session, &[Inbound, Outbound]).await, PeerLiveness::Alive);
    }
}

#[test]
fn inbound_handshake_alone_does_not_revive_a_peer() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.enable_one_way_detection();
    detector.record_handshake(&hello(1), None).unwrap();
    detector.on_connection_refused(PEER);
    let session = detector.record_handshake(&hello(1), None).unwrap();
    assert_eq!(detector.liveness(PEER), PeerLiveness::Dead);
    assert!(detector.record_contact(PEER, session, Some(Inbound)));
    assert_eq!(detector.liveness(PEER), PeerLiveness::Alive);
}

#[test]
fn refusals_of_a_firewall_close_the_working_connection_only_once() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.enable_one_way_detection();
    for (process, stays_open) in [(1, false), (1, true), (2, false)] {
        let session = detector.record_handshake(&hello(process), Some("c:3")).unwrap();
        detector.on_connection_refused(PEER);
        assert_eq!(detector.is_session_current(PEER, session), stays_open);
    }
}

#[tokio::test]
async fn overtaken_handshake_does_not_replace_a_newer_identity() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    let newer = Arc::new(Hello { identity_version: 1, ..Hello::clone(&hello(1)) });
    for (received, expected) in [(newer.clone(), newer.clone()), (hello(1), newer), (hello(2), hello(2))] {
        detector.record_handshake(&received, Some("c:3")).unwrap();
        assert_eq!(detector.hello(PEER), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn peer_is_unstable_after_its_disk_was_full() {
    let (detector, mut full) = (FailureDetector::new(TIMEOUT, INTERVAL), Hello::clone(&hello(1)));
    (full.identity.rejects_writes, full.identity.low_on_disk) = (true, true);
    for hello in [Arc::new(full), hello(1)] {
        detector.record_handshake(&hello, Some("c:3")).unwrap();
    }
    assert!(!detector.is_stable(PEER));
}

#[tokio::test(start_paused = true)]
async fn peer_in_a_crash_loop_is_unstable() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    for (process, is_stable) in [(1, true), (2, true), (3, false)] {
        detector.record_handshake(&hello(process), Some("c:3")).unwrap();
        assert_eq!(detector.is_stable(PEER), is_stable, "process {process}");
    }
    tokio::time::advance(super::UNSTABLE_PERIOD).await;
    assert!(detector.is_stable(PEER));
}

#[tokio::test(start_paused = true)]
async fn silent_peer_becomes_suspect_and_then_dead() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    assert_eq!(detector.liveness(PEER), PeerLiveness::Dead);
    let session = detector.record_handshake(&hello(1), None).unwrap();
    assert_eq!(detector.liveness(PEER), PeerLiveness::Alive);
    for _ in 0..4 {
        tokio::time::advance(INTERVAL).await;
        detector.sweep();
    }
    assert_eq!(detector.liveness(PEER), PeerLiveness::Suspect);
    assert!(detector.record_contact(PEER, session, Some(Inbound)));
    assert_eq!(detector.liveness(PEER), PeerLiveness::Alive);
    assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, 7);
}

#[tokio::test(start_paused = true)]
async fn local_stall_does_not_count_as_silence_of_the_peer() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    let session = detector.record_handshake(&hello(1), None).unwrap();
    tokio::time::advance(10 * TIMEOUT).await;
    detector.sweep();
    assert_eq!(detector.liveness(PEER), PeerLiveness::Alive);
    assert!(detector.record_contact(PEER, session, Some(Inbound)), "the connection stays open");
    assert_eq!(sweeps_until_dead(&detector, 10 * TIMEOUT).await, 7, "a real failure is still detected");
}

#[tokio::test(start_paused = true)]
async fn false_positive_extends_the_timeout_temporarily() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    for expected in [7, 14, 28, 28] {
        detector.record_handshake(&hello(1), None).unwrap();
        assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, expected);
    }
    let session = detector.record_handshake(&hello(1), None).unwrap();
    tokio::time::advance(super::EXTENDED_TIMEOUT_PERIOD).await;
    detector.sweep();
    assert!(detector.record_contact(PEER, session, Some(Inbound)));
    assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, 7);
}

#[tokio::test(start_paused = true)]
async fn restart_or_long_outage_does_not_extend_the_timeout() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.record_handshake(&hello(1), None).unwrap();
    sweeps_until_dead(&detector, INTERVAL).await;
    detector.record_handshake(&hello(2), None).unwrap();
    assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, 7);
    for _ in 0..50 {
        sweeps_until_dead(&detector, INTERVAL).await;
    }
    detector.record_handshake(&hello(2), None).unwrap();
    assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, 7);
}

#[tokio::test(start_paused = true)]
async fn timeout_is_long_only_for_a_peer_that_may_send_slow_heartbeats() {
    for (accepts_slow, is_partner, is_slow, sweeps) in [
        (None, false, false, 7),
        (Some(true), true, false, 7),
        (Some(false), false, false, 70),
        (Some(true), false, true, 70),
    ] {
        let detector = FailureDetector::new(TIMEOUT, INTERVAL);
        detector.record_handshake(&hello(1), None).unwrap();
        detector.set_partners(|_| is_partner);
        detector.record_heartbeat(PEER, accepts_slow);
        assert_eq!(detector.subscribe_pace(PEER).borrow().is_slow, is_slow);
        assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, sweeps, "{accepts_slow:?} {is_partner}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_to_a_slow_peer_starts_a_full_short_timeout() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.record_handshake(&hello(1), None).unwrap();
    detector.record_heartbeat(PEER, Some(true));
    for _ in 0..9 {
        tokio::time::advance(INTERVAL).await;
        detector.sweep();
    }
    detector.monitor_closely(PEER);
    assert_eq!(sweeps_until_dead(&detector, INTERVAL).await, 7);
}

#[test]
fn dead_peer_is_revived_only_by_a_new_handshake() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    let old = detector.record_handshake(&hello(1), None).unwrap();
    detector.on_connection_refused(PEER);
    assert_eq!(detector.liveness(PEER), PeerLiveness::Dead);
    assert!(
        !detector.record_contact(PEER, old, Some(Inbound)),
        "bytes from an old session do not count as contact"
    );
    assert_eq!(detector.liveness(PEER), PeerLiveness::Dead);
    let new = detector.record_handshake(&hello(2), None).unwrap();
    assert!(detector.record_contact(PEER, new, Some(Inbound)));
    assert_eq!(detector.health()[&PEER].process_count, 2);
}

#[test]
fn broker_id_is_reserved_until_its_holder_is_dead_or_replaced() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    let session = detector.record_handshake(&hello(1), None).unwrap();
    let error = detector.record_handshake(&hello(2), None).unwrap_err();
    assert_eq!(error.peer_addr, "c:3", "the error names the current holder of the ID");
    assert!(
        detector.record_handshake(&hello(2), Some("d:4")).is_err(),
        "the live process is at a different address"
    );
    assert!(detector.record_contact(PEER, session, Some(Inbound)), "the live process is unaffected");
    assert_eq!((detector.hello(PEER).unwrap().process_id, detector.health()[&PEER].process_count), (1, 1));

    let restarted = detector.record_handshake(&hello(2), Some("c:3")).unwrap();
    assert!(
        !detector.record_contact(PEER, session, Some(Inbound))
            && detector.record_contact(PEER, restarted, Some(Inbound))
    );
    detector.on_connection_refused(PEER);
    assert!(detector.record_handshake(&hello(3), None).is_ok(), "the ID is free again");
}

#[test]
fn refused_connection_is_ignored_for_linked_or_unseen_peers() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.monitor(PEER);
    detector.on_connection_refused(PEER);
    assert_eq!(detector.liveness(PEER), PeerLiveness::Suspect);
    detector.record_handshake(&hello(1), None).unwrap();
    detector.on_link_opened(PEER);
    detector.on_connection_refused(PEER);
    assert_eq!(detector.liveness(PEER), PeerLiveness::Alive);
}

#[test]
fn peer_is_connected_until_its_last_link_closes() {
    let detector = FailureDetector::new(TIMEOUT, INTERVAL);
    detector.record_handshake(&hello(1), None).unwrap();
    let is_connected = || detector.health().iter().any(|(_, health)| health.connected);
    (0..2).for_each(|_| detector.on_link_opened(PEER));
    detector.on_link_closed(PEER);
    assert!(is_connected(), "one of the two links is still open");
    detector.on_link_closed(PEER);
    assert!(!is_connected());
}
