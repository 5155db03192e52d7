use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

/// The first line of every history.
const BEGIN: &str = "{\"t\":0,\"w\":0,\"e\":\"begin\",\"version\":1}\n";

/// Returns a clock that advances by 10 ns each time it is read.
fn ticking_clock() -> RecorderClockFn {
    let now = AtomicU64::new(0);
    Arc::new(move || now.fetch_add(10, Ordering::Relaxed))
}

fn send(vals: Vec<u64>) -> Op {
    let seq = vals[0];
    Op::Send(SendCall { topic: "t".into(), part: 3, producer: 7, idem: true, acks: AckLevel::All, seq, vals })
}

fn receipt(off: Vec<u64>) -> Response {
    Response::Send(SendResponse { off, epoch: 9, index: 40, dup: false })
}

/// Records every event type at least once.
fn record_all(recorder: &HistoryRecorder) {
    let id = recorder.invoke(7, send(vec![value(7, 0), value(7, 1)]));
    recorder.ok(id, receipt(vec![5, 6]));
    let id = recorder.invoke(7, send(vec![value(7, 2)]));
    recorder.fail(id, "NotEnoughReplicas");
    let id = recorder.invoke(8, Op::Poll(PollCall { consumer: 8 }));
    let polled = PolledPartition {
        topic: "t".into(),
        part: 3,
        recs: vec![(5, value(7, 0)), (6, FOREIGN)],
        hw: Some(7),
        start: None,
    };
    recorder.ok(id, Response::Poll(PollResponse { parts: vec![polled] }));
    for to in [SeekTo::Earliest, SeekTo::Latest, SeekTo::Offset(5)] {
        let id = recorder.invoke(8, Op::Seek(SeekCall { consumer: 8, topic: "t".into(), part: 3, to }));
        recorder.ok(id, Response::Seek);
    }
    for kind in [StartOrEndOffset::Start, StartOrEndOffset::End] {
        let query = ListOffsetsCall { topic: "t".into(), part: 3, kind, linearizable: true };
        let id = recorder.invoke(8, Op::ListOffsets(query));
        recorder.ok(id, Response::ListOffsets(ListOffsetsResponse { off: 7 }));
    }
    recorder.fault("kill", "broker 2", FaultOutcome::Indeterminate, "pid 17");
    let id = recorder.invoke(9, Op::Metadata(MetadataCall { broker: 2 }));
    let topic = ObservedTopicMetadata {
        topic: "t".into(),
        id: "1f".into(),
        parts: vec![PartitionLeader { leader: Some(1), epoch: 4 }, PartitionLeader::default()],
    };
    recorder.ok(id, Response::Metadata(MetadataResponse { topics: vec![topic] }));
    let id = recorder.invoke(9, Op::FinalRead(FinalReadCall { topic: "t".into(), part: 3, replica: 2 }));
    let recs = vec![FinalReadRecord { off: 5, val: value(7, 0), epoch: 9, sum: 77 }];
    recorder.ok(id, Response::FinalRead(FinalReadResponse { start: 5, hw: 6, recs }));
    record_group(recorder);
    record_queue(recorder);
    let id = recorder.invoke(7, send(vec![value(7, 3)]));
    recorder.info(id, "RequestTimedOut");
    recorder.invoke(7, send(vec![value(7, 4)]));
}

fn record_group(recorder: &HistoryRecorder) {
    let (group, topic): (Arc<str>, Arc<str>) = ("g".into(), "t".into());
    for from in [None, Some(5)] {
        let (group, topic) = (group.clone(), topic.clone());
        let op = Op::Assign(AssignCall { consumer: 8, group, topic, part: 3, since: 12, from });
        let id = recorder.invoke(8, op);
        recorder.ok(id, Response::Assign);
    }
    let parts = vec![PartitionCommit { topic: topic.clone(), part: 3, off: 6 }];
    let id = recorder.invoke(8, Op::Commit(CommitCall { consumer: 8, group: group.clone(), parts }));
    recorder.ok(id, Response::Commit);
    let op = Op::Release(ReleaseCall { consumer: 8, group: group.clone(), topic: topic.clone(), part: 3 });
    let id = recorder.invoke(8, op);
    recorder.ok(id, Response::Release);
    for off in [None, Some(6)] {
        let query = CommittedOffsetCall { group: group.clone(), topic: topic.clone(), part: 3 };
        let id = recorder.invoke(8, Op::Committed(query));
        recorder.ok(id, Response::Committed(CommittedOffsetResponse { off }));
    }
    let id = recorder.invoke(8, Op::Drain(DrainGroupCall { group, topics: vec![topic] }));
    recorder.ok(id, Response::Drain);
}

fn record_queue(recorder: &HistoryRecorder) {
    let (queue, topic): (Arc<str>, Arc<str>) = ("q".into(), "t".into());
    let topics = vec![topic.clone()];
    let open =
        OpenQueueCall { queue: queue.clone(), topics, keyed: true, dead_letter_topic: Some("q.dlq".into()) };
    let id = recorder.invoke(9, Op::OpenQueue(open));
    recorder.ok(id, Response::OpenQueue);
    let id = recorder.invoke(9, Op::Receive(ReceiveCall { queue: queue.clone(), in_order: false }));
    let received = |off, key: Option<&str>| ReceivedRecord {
        off,
        val: value(7, 0),
        attempt: 2,
        key: key.map(Into::into),
    };
    let recs = vec![received(5, Some("key \"7\"")), received(6, None)];
    let parts = vec![ReceivedPartition { topic: topic.clone(), part: 3, recs }];
    recorder.ok(id, Response::Receive(ReceiveResponse { parts }));
    for action in [SettleAction::Done, SettleAction::Reject, SettleAction::Fail, SettleAction::Release] {
        let settle =
            SettleCall { queue: queue.clone(), topic: topic.clone(), part: 3, off: 5, last: 6, action };
        let id = recorder.invoke(9, Op::Settle(settle));
        recorder.ok(id, Response::Settle);
    }
    let id = recorder.invoke(9, Op::Empty(DrainQueueCall { queue: queue.clone() }));
    recorder.ok(id, Response::Empty);
    let id = recorder.invoke(9, Op::Letters(ListDeadLettersCall { queue }));
    let dead_letter =
        DeadLetter { topic: topic.clone(), part: 3, off: 5, val: value(7, 0), reason: "rejected".into() };
    recorder.ok(id, Response::Letters(DeadLettersResponse { letters: vec![dead_letter] }));
    let vals = vec![value(10, 0)];
    let send = SendCall { topic, part: 3, producer: 10, idem: true, acks: AckLevel::All, seq: 0, vals };
    let id = recorder.invoke(10, Op::Delay(DelayedSendCall { send, delay_ms: 700 }));
    recorder.ok(id, Response::Delay);
    let id = recorder.invoke(9, Op::Arrive(AwaitDelayedRecordsCall {}));
    recorder.ok(id, Response::Arrive);
}

#[test]
fn history_file_matches_in_memory_history() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history.jsonl");
    let memory = HistoryRecorder::memory(ticking_clock());
    let file = HistoryRecorder::file(ticking_clock(), &path).unwrap();
    record_all(&memory);
    record_all(&file);
    file.finish().unwrap();
    let from_file = History::read(&[&path]).unwrap();
    let mut in_memory = memory.history().unwrap();
    assert_eq!(in_memory.calls.len(), 29);
    assert_eq!(in_memory.faults.len(), 1);
    assert_eq!(in_memory.calls[28].completed, None, "the last send has no outcome");
    assert_eq!(in_memory.calls[28].outcome, CallOutcome::Info(String::new()));
    in_memory.files.clone_from(&from_file.files);
    assert_eq!(in_memory, from_file);
}

#[test]
fn identical_calls_produce_identical_files() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str| {
        let path = dir.path().join(name);
        let recorder = HistoryRecorder::file(ticking_clock(), &path).unwrap();
        record_all(&recorder);
        recorder.finish().unwrap();
        std::fs::read(path).unwrap()
    };
    assert_eq!(write("a"), write("b"));
}

#[test]
fn module_doc_example_parses_and_round_trips() {
    let doc = include_str!("../history.rs");
    let lines: String = doc
        .lines()
        .filter_map(|line| line.strip_prefix("//! "))
        .filter(|line| line.starts_with("{\"t\""))
        .map(|line| format!("{line}\n"))
        .collect();
    let history = History::from_bytes("doc", lines.as_bytes()).unwrap();
    assert_eq!((history.calls.len(), history.faults.len(), history.end), (7, 1, 999));
    assert_eq!(history.expectations, Some(RunAssumptions { replicas: 3, ..RunAssumptions::default() }));
    // Serializing the parsed events reproduces the same bytes.
    for line in lines.lines() {
        let event = HistoryEvent::parse(line.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&event).unwrap(), line);
    }
}

#[test]
fn files_are_merged_by_time() {
    let dir = tempfile::tempdir().unwrap();
    let line = |t: u64, id: u64| {
        format!("{{\"t\":{t},\"w\":1,\"e\":\"invoke\",\"id\":{id},\"op\":\"poll\",\"consumer\":1}}\n")
    };
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    std::fs::write(&a, BEGIN.to_owned() + &line(10, 1) + &line(30, 2)).unwrap();
    std::fs::write(&b, BEGIN.to_owned() + &line(10, 1) + &line(20, 2)).unwrap();
    let history = History::read(&[&a, &b]).unwrap();
    let order: Vec<_> = history.calls.iter().map(|call| (call.invoked.t, call.invoked.file)).collect();
    assert_eq!(order, [(10, 0), (10, 1), (20, 1), (30, 0)]);
    let (first, second) = (history.calls[0].invoked, history.calls[1].invoked);
    assert!(
        !first.happens_before(second) && !second.happens_before(first),
        "events with the same time in different files must be unordered"
    );
    assert!(first.happens_before(history.calls[2].invoked));
    assert!(
        history.call_name(&history.calls[2]).ends_with("b#2"),
        "{}",
        history.call_name(&history.calls[2])
    );
}

#[test]
fn corrupt_history_is_rejected_with_line_number_and_hint() {
    let invoke = |t: u64, id: u64| {
        format!("{{\"t\":{t},\"w\":1,\"e\":\"invoke\",\"id\":{id},\"op\":\"poll\",\"consumer\":1}}\n")
    };
    let ok = |t: u64, id: u64| {
        format!("{{\"t\":{t},\"w\":1,\"e\":\"ok\",\"id\":{id},\"op\":\"poll\",\"parts\":[]}}\n")
    };
    let two_values = "{\"t\":1,\"e\":\"invoke\",\"id\":1,\"op\":\"send\",\"topic\":\"t\",\"part\":0,\"producer\":1,\"idem\":true,\"acks\":\"all\",\"seq\":0,\"vals\":[1,2]}\n";
    let cases = [
        (invoke(1, 1) + "\n" + &ok(2, 1), "h:3: EOF"),
        (invoke(1, 1) + &ok(2, 2), "h:3: outcome for call #2, which was never invoked"),
        (invoke(1, 1) + &ok(2, 0), "h:3: outcome for call #0, which was never invoked"),
        (invoke(1, 1) + &ok(2, 1) + &ok(3, 1), "h:4: call #1 has a second outcome; the first is on line 3"),
        (invoke(1, 2), "h:2: found call #2, but expected call #1"),
        (invoke(1, 1) + &invoke(2, 1), "h:3: found call #1, but expected call #2"),
        (invoke(5, 1) + &invoke(4, 2), "h:3: time goes backwards from 5 ns to 4 ns"),
        (invoke(1, 1) + ok(2, 1).trim_end(), "h:3: the last line is truncated; the writer was killed"),
        (invoke(1, 1) + &ok(2, 1)[..30], "h:3: the last line is truncated"),
        (
            invoke(1, 1) + "{\"t\":2,\"e\":\"end\",\"events\":3}\n",
            "h:3: the \"end\" event expects 3 preceding lines, but there are 2",
        ),
        (
            "{\"t\":2,\"e\":\"end\",\"events\":1}\n".to_owned() + &invoke(3, 1),
            "h:3: unexpected line after the \"end\" event",
        ),
        (
            "{\"t\":1,\"e\":\"invoke\",\"op\":\"poll\",\"consumer\":1}\n".to_owned(),
            "h:2: call event is missing \"id\"",
        ),
        (
            "{\"t\":1,\"e\":\"invoke\",\"id\":1,\"consumer\":1}\n".to_owned(),
            "h:2: call event is missing \"op\"",
        ),
        ("{\"t\":1,\"e\":\"invoke\",\"id\":1,\"op\":\"dance\"}\n".to_owned(), "h:2: unknown variant `dance`"),
        ("{\"t\":1,\"e\":\"invoke\",\"id\":1,\"op\":\"poll\"}\n".to_owned(), "h:2: missing field `consumer`"),
        ("{\"t\":-1,\"e\":\"end\",\"events\":0}\n".to_owned(), "h:2: invalid value"),
        (
            two_values.to_owned() + &two_values.replace("\"id\":1", "\"id\":2"),
            "h:3: call #2 sends value 1, which call #1 already sent",
        ),
        (two_values.to_owned() + &ok(2, 1), "h:3: call #1 is a Send request, but has a Poll response"),
        (
            two_values.to_owned() + "{\"t\":2,\"e\":\"ok\",\"id\":1,\"op\":\"send\",\"off\":[4]}\n",
            "h:3: call #1 sent 2 values, but received 1 offsets",
        ),
    ];
    let cases = cases.map(|(text, expected)| (BEGIN.to_owned() + &text, expected));
    let expect = "{\"t\":0,\"e\":\"expect\",\"replicas\":3}\n";
    let header_cases = [
        (String::new(), "the file is empty"),
        ("not json\n".to_owned(), "h:1: expected"),
        (invoke(1, 1), "h:1: missing \"begin\" event"),
        (BEGIN.repeat(2), "h:2: duplicate \"begin\" event"),
        (
            BEGIN.replace("\"version\":1", "\"version\":2"),
            "h:1: unsupported history format version 2 (expected 1)",
        ),
        (BEGIN.replace(",\"version\":1", ""), "h:1: missing field `version`"),
        (BEGIN.to_owned() + expect + expect, "h:3: duplicate \"expect\" event"),
    ];
    for (text, expected) in header_cases.into_iter().chain(cases) {
        let error = History::from_bytes("h", text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}\nfailed with {error}\nexpected {expected}");
    }
}

#[test]
fn missing_file_error_includes_the_path() {
    let error = History::read(&["/nowhere/at/all.jsonl"]).unwrap_err().to_string();
    assert!(error.starts_with("/nowhere/at/all.jsonl: cannot be opened"), "{error}");
}

#[test]
fn events_recorded_after_finish_are_dropped() {
    let recorder = HistoryRecorder::memory(ticking_clock());
    let id = recorder.invoke(1, send(vec![1]));
    recorder.finish().unwrap();
    recorder.ok(id, receipt(vec![0]));
    let history = recorder.history().unwrap();
    assert_eq!(history.calls[0].outcome, CallOutcome::Info(String::new()));
}

#[test]
fn finish_reports_write_errors() {
    struct FullDiskWriter;
    impl std::io::Write for FullDiskWriter {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let recorder = HistoryRecorder::writer(ticking_clock(), Box::new(FullDiskWriter));
    recorder.invoke(1, send(vec![1]));
    assert!(matches!(recorder.finish(), Err(HistoryError::Write { .. })));
}

#[test]
fn value_encodes_worker_and_counter() {
    assert_eq!(value(7, 981), 7 << 40 | 981);
    assert_eq!(value_parts(value(7, 981)), (7, 981));
}
