use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::history::{
    AckLevel, CallId, FaultOutcome, FinalReadCall, FinalReadRecord, FinalReadResponse, HistoryRecorder, Op,
    PollCall, PollResponse, PolledPartition, Response, SendCall, SendResponse, value,
};

/// A recorder with a manual clock that the test sets in milliseconds.
struct HistoryBuilder {
    recorder: HistoryRecorder,
    now: Arc<AtomicU64>,
    sent: AtomicU64,
}

impl HistoryBuilder {
    fn new() -> Self {
        let now = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&now);
        let recorder = HistoryRecorder::memory(Arc::new(move || clock.load(Ordering::Relaxed) * 1_000_000));
        Self { recorder, now, sent: AtomicU64::new(0) }
    }

    fn at(&self, ms: u64) -> &HistoryRecorder {
        self.now.store(ms, Ordering::Relaxed);
        &self.recorder
    }

    /// Records the start of worker 7's next send. The n-th send has one record with the value 7:n.
    fn send(&self, ms: u64, part: u32, acks: AckLevel) -> CallId {
        let n = self.sent.fetch_add(1, Ordering::Relaxed);
        let (topic, vals) = ("t".into(), vec![value(7, n)]);
        let send = SendCall { topic, part, producer: 7, idem: acks == AckLevel::All, acks, seq: n, vals };
        self.at(ms).invoke(7, Op::Send(send))
    }

    fn ack(&self, ms: u64, call: CallId, off: u64) {
        let receipt = SendResponse { off: vec![off], ..SendResponse::default() };
        self.at(ms).ok(call, Response::Send(receipt));
    }

    fn final_read(&self, ms: u64, replica: u32, recs: Vec<(u64, u64)>) {
        let call =
            self.at(ms).invoke(9, Op::FinalRead(FinalReadCall { topic: "t".into(), part: 0, replica }));
        let hw = recs.last().map_or(0, |(off, _)| off + 1);
        let recs =
            recs.into_iter().map(|(off, val)| FinalReadRecord { off, val, epoch: 1, sum: 1 }).collect();
        self.recorder.ok(call, Response::FinalRead(FinalReadResponse { start: 0, hw, recs }));
    }

    fn report(&self, expectations: &RunAssumptions) -> Report {
        Report::from_history(&self.recorder.history().unwrap(), expectations)
    }
}

/// Builds the report of a run with three acknowledged records, in which a broker is killed between the first
/// and the second. The last `lost` records are missing from the final reads.
fn report_with_lost_records(lost: usize) -> Report {
    let builder = HistoryBuilder::new();
    let first = builder.send(100, 0, AckLevel::All);
    builder.ack(105, first, 0);
    builder.at(110).fault("kill", "broker 2", FaultOutcome::Installed, "");
    builder.at(110).fault("kill", "broker 3", FaultOutcome::Skipped, "");
    let second = builder.send(120, 0, AckLevel::All);
    let rejected = builder.send(130, 0, AckLevel::All);
    builder.at(900).fail(rejected, "NotLeader");
    builder.ack(1_620, second, 1);
    let third = builder.send(1_700, 0, AckLevel::All);
    builder.ack(1_710, third, 2);
    let leader_acks_send = builder.send(1_720, 1, AckLevel::Leader);
    builder.at(1_730).info(leader_acks_send, "RequestTimedOut");
    let poll = builder.at(1_800).invoke(8, Op::Poll(PollCall { consumer: 8 }));
    let recs = vec![(0, value(7, 0))];
    let part = PolledPartition { topic: "t".into(), part: 0, recs, hw: None, start: None };
    builder.recorder.ok(poll, Response::Poll(PollResponse { parts: vec![part] }));
    let stored: Vec<(u64, u64)> = [(0, value(7, 0)), (1, value(7, 1)), (2, value(7, 3))][..3 - lost].to_vec();
    for replica in [1, 2] {
        builder.final_read(2_000, replica, stored.clone());
    }
    builder.report(&RunAssumptions::default())
}

#[test]
fn clean_run_renders_a_short_report() {
    let expected = "\
verdict      clean: no client observed a violation of the cluster's guarantees
history      1 file, 20 lines, 2.0 s; 1 topic, 2 partitions
acks=all     4 records sent: 3 acknowledged, 1 failed, 0 unknown
acks=leader  1 records sent: 0 acknowledged, 0 failed, 1 unknown
reads        1 records consumed; polls: 1 ok, 0 failed, 0 unknown; 0 seeks
final reads  6 records read from replicas; reads: 2 ok, 0 failed, 0 unknown
queries      offsets: 0 ok, 0 failed, 0 unknown; metadata: 0 ok, 0 failed, 0 unknown
faults       kill 1 (and 1 skipped)
write stalls 1 lasting 0.5 s or more: p50 1.5 s, p90 1.5 s, p99 1.5 s, longest 1.5 s
             t/0: 1.5 s, starting at 0.1 s
note         1 partitions were not read at the end of the run, so data loss in them may go undetected
";
    assert_eq!(report_with_lost_records(0).to_string(), expected);
    assert!(report_with_lost_records(0).is_clean());
}

#[test]
fn lost_records_are_reported_with_history_line_numbers() {
    let report = report_with_lost_records(2);
    let text = report.to_string();
    assert!(text.starts_with("verdict      VIOLATED, 2 findings: lost-write 2\n"), "{text}");
    let evidence = "t/0: value 7:1 at offset 1 was acknowledged in send #2 by worker 7 (0.120000 s..1.620000 s, lines \
         6 and 9)";
    assert!(text.contains(evidence), "{text}");
    assert_eq!((report.lost, report.duplicated, report.violations), (2, 0, 2));
}

#[test]
fn json_report_is_one_line_with_expected_fields() {
    let line = report_with_lost_records(1).json_line();
    assert!(!line.contains('\n'));
    let json: serde_json::Value = serde_json::from_str(&line).unwrap();
    let expected = [
        ("/verdict", "violated".into()),
        ("/violations", 1.into()),
        ("/lost", 1.into()),
        ("/duplicated", 0.into()),
        ("/acked", 3.into()),
        ("/findings/lost-write", 1.into()),
        ("/evidence/0/anomaly", "lost-write".into()),
        ("/evidence/0/place", "t/0".into()),
        ("/sends/all/failed", 1.into()),
        ("/reads/final_reads/ok", 2.into()),
        ("/faults/kill/installed", 1.into()),
        ("/without_ack/windows", 1.into()),
        ("/without_ack/partitions/0/place", "t/0".into()),
        ("/expectations/dense", true.into()),
    ];
    for (pointer, value) in expected {
        assert_eq!(json.pointer(pointer), Some(&value), "{pointer} in {line}");
    }
}

#[test]
fn gap_lasts_from_pending_send_to_next_ack() {
    let builder = HistoryBuilder::new();
    // No send is pending from 10 ms to 5,000 ms, so that period is not a gap.
    let first = builder.send(0, 0, AckLevel::All);
    builder.ack(10, first, 0);
    let second = builder.send(5_000, 0, AckLevel::All);
    builder.ack(5_020, second, 1);
    // A send that fails does not end the gap.
    let failed = builder.send(6_000, 0, AckLevel::All);
    builder.at(6_300).fail(failed, "NotLeader");
    let third = builder.send(6_900, 0, AckLevel::All);
    builder.ack(7_000, third, 2);
    // In partition 1, a second send is still pending after the first ack. It is never acknowledged, so its
    // gap lasts until its outcome.
    let (early, late) = (builder.send(8_000, 1, AckLevel::All), builder.send(8_000, 1, AckLevel::All));
    builder.ack(8_600, early, 0);
    builder.at(9_400).info(late, "RequestTimedOut");
    // Sends with acks=leader or acks=none carry no guarantee and are ignored.
    let leader_acks_send = builder.send(0, 2, AckLevel::Leader);
    builder.at(60_000).info(leader_acks_send, "RequestTimedOut");
    let gaps = builder.report(&RunAssumptions::default()).without_ack;
    let actual: Vec<_> = gaps.partitions.iter().map(|g| (&*g.partition, g.ms, g.from_ms, g.ended)).collect();
    assert_eq!(actual, [("t/0", 1_000, 6_000, true), ("t/1", 800, 8_600, false)]);
    assert_eq!((gaps.windows, gaps.p50_ms, gaps.p90_ms, gaps.longest_ms), (3, 800, 1_000, 1_000));
}
