//! Tracks delivery results and formats the receipt or summary that `produce` prints.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Acks, DeliveryError, RecordMetadata};
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::super::shown::optional;
use crate::convert::{count_text, counted};
use crate::exit::{ERROR, Failure};
use crate::output::{Row, kind, most};
use crate::terminal;

/// Maximum number of partitions whose offset ranges are listed in the summary table.
const PARTITIONS_SHOWN: usize = 4;

/// Converts a delivery error into the command's failure.
pub(super) fn undelivered(error: DeliveryError) -> Failure {
    match error {
        DeliveryError::Failed(error) => Failure::Api(error),
        // Whatever the underlying error, the user must be told that the outcome is unknown.
        DeliveryError::Unknown(error) if error.definite() => Failure::Api(
            ApiError::new(ErrorCode::OutcomeUnknown, "the record may or may not have been written")
                .reason(format!("{error:#}")),
        ),
        DeliveryError::Unknown(error) => Failure::Api(error),
    }
}

/// The result of delivering one record.
pub(super) type Outcome = Result<RecordMetadata, DeliveryError>;

kind! {
    pub(super) RECEIPT = "receipts" [
        topic "TOPIC", partition "PARTITION" Number, offset "OFFSET" Number,
        "LEVEL" = format!("{}{}", level(written.level), if written.provisional { " (provisional)" } else { "" }),
        on_disk_brokers "PERSISTED ON", leader_epoch "EPOCH" Number + wide, raft_index "RAFT INDEX" Number + wide,
        duplicate "DUPLICATE" + wide
    ] plain_receipt(written: &RecordMetadata)
    topic: "string", "topic that the record was written to" = &*written.topic;
    partition: "number or null", "partition that the record was written to" = written.partition;
    offset: "number or null", "offset of the record; known only with acks=all" = written.offset;
    level: "string", "all (on disk on a majority of replicas), leader (on the leader's disk) or none"
        = level(written.level);
    provisional: "boolean", "true if the record was not yet replicated to a majority of replicas" = written.provisional;
    duplicate: "boolean", "true if an earlier attempt had already written the record" = written.duplicate;
    leader_epoch: "number", "epoch of the leader that accepted the record" = written.leader_epoch;
    raft_index: "number", "index of the Raft log entry that contains the record" = written.raft_index;
    on_disk_brokers: "array of number", "brokers that had persisted the record when it was committed" = &*written.on_disk_brokers;
    timestamp_ms: "number", "timestamp of the record" = written.timestamp_ms;
    schedule_id: "string",
        "delayed records only: the ID for schedule cancel. A delayed record has no partition or offset \
             yet";
}

kind! {
    pub(super) SUMMARY = "summaries" [
        topic "TOPIC", written "WRITTEN" Count, failed "FAILED" Count, unknown "UNKNOWN" Count, bytes "BYTES" Size,
        "SECONDS" Number, "RECORDS/S" Number, "OFFSETS"
    ]
    topic: "string", "topic that the records were written to";
    sent: "number", "records read from the input and sent";
    written: "number", "sent records that were acknowledged";
    failed: "number", "sent records that were definitely not written";
    unknown: "number", "sent records that may or may not have been written";
    first_unwritten: "number or null", "position of the first input record that is not known to be written";
    duplicates: "number", "records that an earlier attempt had already written; they are stored only once";
    bytes: "number", "total size of keys and values before compression";
    elapsed_ms: "number", "time from reading the first byte to the last acknowledgement";
    partitions: "array of object", "partition, records, first_offset, last_offset";
}

fn level(level: Acks) -> &'static str {
    match level {
        Acks::None => "none",
        Acks::Leader => "leader",
        Acks::All => "all",
    }
}

pub(super) fn receipt(written: &RecordMetadata) -> Row {
    let name = format!("{}/{}@{}", written.topic, written.partition, optional(written.offset));
    Row { name, ..plain_receipt(written) }
}

/// Builds the receipt of a delayed record.
pub(super) fn later(written: &RecordMetadata, id: &str) -> Row {
    let mut row = Row { name: id.to_owned(), ..receipt(written) };
    row.add("schedule_id", json!(id));
    row.add("partition", Value::Null);
    row.add("offset", Value::Null);
    row
}

#[derive(Debug, Default)]
struct PartitionReport {
    records: u64,
    first: Option<u64>,
    last: Option<u64>,
}

/// The position of a record in the input and in the send order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The line or record number in the input, starting at 1.
    number: u64,
    /// Number of records sent before this one.
    before: u64,
    /// Number of earlier records with the same `number`. One line can contain several records.
    beside: u64,
}

/// Accumulates the delivery results of a stream of records.
#[derive(Debug, Default)]
pub(super) struct Report {
    topic: String,
    /// The unit of input positions: "line" or "record".
    unit: &'static str,
    pub(super) sent: u64,
    written: u64,
    bytes: u64,
    failed: u64,
    unknown: u64,
    duplicates: u64,
    partitions: BTreeMap<u32, PartitionReport>,
    /// Input position of the last record sent.
    last: u64,
    /// Number of records sent before the first record at `last_number`.
    before_last: u64,
    /// The first record that was not sent or not acknowledged.
    unwritten: Option<Place>,
    cause: Option<DeliveryError>,
    /// The error that prevented a record from being sent.
    refusal: Option<ApiError>,
    elapsed: Duration,
}

impl Report {
    pub(super) fn new(topic: &str, unit: &'static str) -> Self {
        Self { topic: topic.to_owned(), unit, ..Self::default() }
    }

    /// Records that input record `number` was passed to the producer, and returns its position.
    pub(super) fn count(&mut self, number: u64, bytes: usize) -> Place {
        if number != self.last {
            self.before_last = self.sent;
        }
        let place = self.place(number);
        self.sent += 1;
        self.bytes += bytes as u64;
        self.last = number;
        place
    }

    /// Records that input record `number` was rejected. Neither it nor any later record is sent.
    pub(super) fn refuse(&mut self, number: u64, why: ApiError) {
        self.miss(self.place(number));
        self.refusal = Some(why);
    }

    /// Records that the user interrupted the command before the end of the input.
    pub(super) fn interrupt(&mut self) {
        // If the last line had several records, more may remain on it. Resume at that line: duplicates are
        // better than a lost record.
        let has_several = self.sent - self.before_last > 1;
        self.miss(self.place(if has_several { self.last } else { self.last + 1 }));
    }

    /// Returns the position of the next record to send, which has the input position `number`.
    fn place(&self, number: u64) -> Place {
        let beside = if number == self.last { self.sent - self.before_last } else { 0 };
        Place { number, before: self.sent, beside }
    }

    fn miss(&mut self, place: Place) {
        self.unwritten = Some(self.unwritten.map_or(place, |first| first.min(place)));
    }

    /// Records the delivery result of the record at `position`.
    pub(super) fn add(&mut self, place: Place, outcome: Outcome) {
        match outcome {
            Ok(written) => {
                self.written += 1;
                self.duplicates += u64::from(written.duplicate);
                let partition = self.partitions.entry(written.partition).or_default();
                partition.records += 1;
                if let Some(offset) = written.offset {
                    partition.first = Some(partition.first.map_or(offset, |first| first.min(offset)));
                    partition.last = Some(partition.last.map_or(offset, |last| last.max(offset)));
                }
            }
            Err(error) => {
                match &error {
                    DeliveryError::Failed(_) => self.failed += 1,
                    DeliveryError::Unknown(_) => self.unknown += 1,
                }
                self.miss(place);
                // A record that was aborted because another record failed does not reveal the root cause.
                let is_follower = |error: &DeliveryError| error.api().code == ErrorCode::ClientClosed;
                if self.cause.as_ref().is_none_or(|known| is_follower(known) && !is_follower(&error)) {
                    self.cause = Some(error);
                }
            }
        }
    }

    pub(super) fn took(self, elapsed: Duration) -> Self {
        Self { elapsed, ..self }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.cause.is_some()
    }

    /// Returns true if every record that was read has been written.
    pub(super) fn is_whole(&self) -> bool {
        self.unwritten.is_none()
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Marks all sent records as written, without offsets. Used after a transaction commits.
    pub(super) fn wrote_all(&mut self) {
        self.written = self.sent;
    }

    /// Returns the result of the command. An error reports the first failure, the number of affected records,
    /// and where to resume.
    pub(super) fn outcome(&self) -> Result<(), Failure> {
        let Some(first) = self.unwritten else { return Ok(()) };
        let later = match self.written().saturating_sub(first.before) {
            0 => "nothing".to_owned(),
            count => counted(count, "record"),
        };
        let (unit, number) = (self.unit, first.number);
        let beside = match first.beside {
            0 => String::new(),
            count => format!(", plus {} from it", counted(count, "record")),
        };
        let mut standing =
            format!("everything before {unit} {number} was written{beside}, and {later} after it");
        if self.unknown > 0 {
            standing.push_str(&format!(", and possibly {} more", count_text(self.unknown)));
        }
        if number > 1 {
            standing.push_str(&format!("; resume with --start-at {number}"));
            if first.beside > 0 {
                standing.push_str(", which duplicates those records");
            }
        }
        let Some(error) = &self.cause else {
            return Err(match &self.refusal {
                Some(refusal) => Failure::Api(refusal.clone().reason(standing)),
                None => {
                    terminal::note(&format!("interrupted: {standing}"));
                    Failure::Told(ERROR)
                }
            });
        };
        let cause = error.api();
        let (code, message) = if self.unknown > 0 {
            (
                ErrorCode::OutcomeUnknown,
                format!("{} of {} may not have been written", self.unknown, counted(self.sent, "record")),
            )
        } else {
            let failed = count_text(self.failed);
            (cause.code, format!("{failed} of {} could not be written", counted(self.sent, "record")))
        };
        let reason = format!("{cause:#}\n  {standing}");
        Err(Failure::Api(ApiError::new(code, message).reason(reason).hint(cause.hint.clone())))
    }

    pub(super) fn row(&self) -> Row {
        let seconds = self.elapsed.as_secs_f64();
        let rate = if seconds > 0.0 { self.written() as f64 / seconds } else { 0.0 };
        let mut offsets: Vec<String> = self
            .partitions
            .iter()
            .take(most(PARTITIONS_SHOWN))
            .filter_map(|(index, partition)| {
                Some(format!("{index}:{}..{}", partition.first?, partition.last? + 1))
            })
            .collect();
        if let Some(more) = self.partitions.len().checked_sub(most(PARTITIONS_SHOWN)).filter(|more| *more > 0)
        {
            offsets.push(format!("and {more} more partitions"));
        }
        let partitions: Vec<Value> = self
            .partitions
            .iter()
            .map(|(index, p)| {
                json!({"partition": index, "records": p.records, "first_offset": p.first, "last_offset": p.last})
            })
            .collect();
        let json = json!({
            "topic": self.topic, "sent": self.sent, "written": self.written(), "failed": self.failed,
            "unknown": self.unknown, "first_unwritten": self.unwritten.map(|first| first.number),
            "duplicates": self.duplicates, "bytes": self.bytes,
            "elapsed_ms": u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX), "partitions": partitions,
        });
        let own = [
            ("SECONDS", format!("{seconds:.2}")),
            ("RECORDS/S", format!("{rate:.0}")),
            ("OFFSETS", offsets.join(" ")),
        ];
        Row::with(&SUMMARY, json, own)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn written(partition: u32, offset: u64) -> Outcome {
        Ok(RecordMetadata {
            topic: Arc::from("orders"),
            partition,
            offset: Some(offset),
            leader_epoch: 1,
            raft_index: 9,
            level: Acks::All,
            provisional: false,
            duplicate: false,
            on_disk_brokers: Arc::from([1, 2]),
            timestamp_ms: 5,
        })
    }

    #[test]
    fn receipts_come_in_any_order_and_make_one_range_a_partition() {
        let mut report = Report::new("orders", "record");
        for (partition, offset) in [(1, 7), (0, 3), (1, 5), (1, 6)] {
            let place = report.count(offset, 10);
            report.add(place, written(partition, offset));
        }
        let row = report.row();
        assert_eq!(row.json["written"], 4);
        assert_eq!(row.json["bytes"], 40);
        assert_eq!(row.cells[7], "0:3..4 1:5..8");
        assert!(report.outcome().is_ok());
    }

    #[test]
    fn an_unknown_outcome_outweighs_a_failure() {
        let mut report = Report::new("orders", "record");
        let error = |code| ApiError::new(code, "x");
        let place = report.count(1, 10);
        report.add(place, Err(DeliveryError::Failed(error(ErrorCode::RecordTooLarge))));
        let Err(Failure::Api(failed)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(failed.code, ErrorCode::RecordTooLarge);
        report.add(place, Err(DeliveryError::Unknown(error(ErrorCode::ConnectionLost))));
        let Err(Failure::Api(unknown)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(unknown.code, ErrorCode::OutcomeUnknown);
        assert_eq!(
            (report.row().json["failed"].clone(), report.row().json["unknown"].clone()),
            (json!(1), json!(1))
        );
    }

    #[test]
    fn the_user_is_told_where_the_rest_begins_and_why() {
        let mut report = Report::new("orders", "record");
        // Input record 2 is empty and therefore skipped.
        let places = [1, 3, 4, 5].map(|number| report.count(number, 10));
        let failed = |code| Err(DeliveryError::Failed(ApiError::new(code, "x")));
        report.add(places[2], failed(ErrorCode::ClientClosed));
        report.add(places[1], failed(ErrorCode::StorageFull));
        report.add(places[3], written(1, 8));
        report.add(places[0], written(0, 7));
        assert_eq!(report.row().json["first_unwritten"], 3);
        let Err(Failure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(error.code, ErrorCode::StorageFull);
        assert!(error.reason.contains("before record 3 was written, and 1 record after it"), "{error}");
    }

    #[test]
    fn what_is_left_of_an_interrupted_line_is_not_passed_over() {
        for (lines, next) in [([1, 2, 3], 4), ([1, 2, 2], 2)] {
            let mut report = Report::new("orders", "line");
            for line in lines {
                let place = report.count(line, 10);
                report.add(place, written(0, line));
            }
            report.interrupt();
            assert_eq!(report.row().json["first_unwritten"], next);
        }
    }

    #[test]
    fn records_that_are_written_of_the_line_where_it_ends_are_told() {
        let mut report = Report::new("orders", "line");
        for (offset, line) in [(0, 1), (1, 2), (2, 2)] {
            let place = report.count(line, 10);
            report.add(place, written(0, offset));
        }
        report.refuse(2, ApiError::new(ErrorCode::InvalidRequest, "x"));
        let Err(Failure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        for told in [
            "before line 2 was written, plus 2 records from it, and nothing after",
            "duplicates those records",
        ] {
            assert!(error.reason.contains(told), "{error}");
        }
    }
}
