//! Tracks delivery results and formats the receipt or summary that `produce` prints.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Acks, DeliveryError, RecordMetadata};
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::super::format_helpers::or_dash;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::output::{Row, display_limit, kind};
use crate::stderr_messages;
use crate::value_syntax::{format_count, pluralize};

/// Maximum number of partitions whose offset ranges are listed in the summary table.
const MAX_PARTITIONS_SHOWN: usize = 4;

/// Converts a delivery error into the command's failure.
pub(super) fn delivery_failure(error: DeliveryError) -> CommandFailure {
    match error {
        DeliveryError::Failed(error) => CommandFailure::Api(error),
        // Whatever the underlying error, the user must be told that the outcome is unknown.
        DeliveryError::Unknown(error) if error.definite() => CommandFailure::Api(
            ApiError::new(ErrorCode::OutcomeUnknown, "the record may or may not have been written")
                .reason(format!("{error:#}")),
        ),
        DeliveryError::Unknown(error) => CommandFailure::Api(error),
    }
}

/// The result of delivering one record.
pub(super) type DeliveryResult = Result<RecordMetadata, DeliveryError>;

kind! {
    pub(crate) RECEIPT = "receipts" [
        topic "TOPIC", partition "PARTITION" Number, offset "OFFSET" Number,
        "LEVEL" = format!("{}{}", acks_name(written.level), if written.provisional { " (provisional)" } else { "" }),
        on_disk_brokers "PERSISTED ON", leader_epoch "EPOCH" Number + wide, raft_index "RAFT INDEX" Number + wide,
        duplicate "DUPLICATE" + wide
    ] plain_receipt(written: &RecordMetadata)
    topic: "string", "topic that the record was written to" = &*written.topic;
    partition: "number or null", "partition that the record was written to" = written.partition;
    offset: "number or null", "offset of the record; known only with acks=all" = written.offset;
    level: "string", "acks level: all (a majority of the replicas have the record on disk), leader (the leader has it \
         on disk) or none"
        = acks_name(written.level);
    provisional: "boolean", "true if the record was not yet replicated to a majority of replicas" = written.provisional;
    duplicate: "boolean", "true if an earlier attempt had already written the record" = written.duplicate;
    leader_epoch: "number", "epoch of the leader that accepted the record" = written.leader_epoch;
    raft_index: "number", "index of the Raft log entry that contains the record" = written.raft_index;
    on_disk_brokers: "array of number", "brokers that had persisted the record when it was committed" = &*written.on_disk_brokers;
    timestamp_ms: "number", "timestamp of the record" = written.timestamp_ms;
    schedule_id: "string",
        "delayed records only: the ID for `delayed cancel`. A delayed record has no partition or offset \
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

fn acks_name(acks_name: Acks) -> &'static str {
    match acks_name {
        Acks::None => "none",
        Acks::Leader => "leader",
        Acks::All => "all",
    }
}

pub(super) fn receipt(written: &RecordMetadata) -> Row {
    let name = format!("{}/{}@{}", written.topic, written.partition, or_dash(written.offset));
    Row { name, ..plain_receipt(written) }
}

/// Builds the receipt of a delayed record.
pub(super) fn delayed_receipt(written: &RecordMetadata, id: &str) -> Row {
    let mut row = Row { name: id.to_owned(), ..receipt(written) };
    row.add("schedule_id", json!(id));
    row.add("partition", Value::Null);
    row.add("offset", Value::Null);
    row
}

#[derive(Debug, Default)]
struct PartitionWriteSummary {
    records: u64,
    first: Option<u64>,
    last: Option<u64>,
}

/// The position of a record in the input and in the send order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InputPosition {
    /// The line or record number in the input, starting at 1.
    number: u64,
    /// Number of records sent before this one.
    sent_before: u64,
    /// Number of earlier records with the same `number`. One line can contain several records.
    earlier_on_line: u64,
}

/// Accumulates the delivery results of a stream of records.
#[derive(Debug, Default)]
pub(super) struct ProduceReport {
    topic: String,
    /// The unit of input positions: "line" or "record".
    unit: &'static str,
    pub(super) sent: u64,
    written: u64,
    bytes: u64,
    failed: u64,
    unknown: u64,
    duplicates: u64,
    partitions: BTreeMap<u32, PartitionWriteSummary>,
    /// Input position of the last record sent.
    last_number: u64,
    /// Number of records sent before the first record at `last_number`.
    sent_before_last: u64,
    /// The first record that was not sent or not acknowledged.
    first_unwritten: Option<InputPosition>,
    cause: Option<DeliveryError>,
    /// The error that prevented a record from being sent.
    rejection: Option<ApiError>,
    elapsed: Duration,
}

impl ProduceReport {
    pub(super) fn new(topic: &str, unit: &'static str) -> Self {
        Self { topic: topic.to_owned(), unit, ..Self::default() }
    }

    /// Records that input record `number` was passed to the producer, and returns its position.
    pub(super) fn record_sent(&mut self, number: u64, bytes: usize) -> InputPosition {
        if number != self.last_number {
            self.sent_before_last = self.sent;
        }
        let position = self.next_position(number);
        self.sent += 1;
        self.bytes += bytes as u64;
        self.last_number = number;
        position
    }

    /// Records that input record `number` was rejected. Neither it nor any later record is sent.
    pub(super) fn record_rejected(&mut self, number: u64, error: ApiError) {
        self.mark_unwritten(self.next_position(number));
        self.rejection = Some(error);
    }

    /// Records that the user interrupted the command before the end of the input.
    pub(super) fn interrupt(&mut self) {
        // If the last line had several records, more may remain on it. Resume at that line: duplicates are
        // better than a lost record.
        let has_several = self.sent - self.sent_before_last > 1;
        self.mark_unwritten(self.next_position(if has_several {
            self.last_number
        } else {
            self.last_number + 1
        }));
    }

    /// Returns the position of the next record to send, which has the input position `number`.
    fn next_position(&self, number: u64) -> InputPosition {
        let earlier_on_line = if number == self.last_number { self.sent - self.sent_before_last } else { 0 };
        InputPosition { number, sent_before: self.sent, earlier_on_line }
    }

    fn mark_unwritten(&mut self, position: InputPosition) {
        self.first_unwritten = Some(self.first_unwritten.map_or(position, |first| first.min(position)));
    }

    /// Records the delivery result of the record at `position`.
    pub(super) fn record_result(&mut self, position: InputPosition, outcome: DeliveryResult) {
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
                self.mark_unwritten(position);
                // A record that was aborted because another record failed does not reveal the root cause.
                let is_secondary = |error: &DeliveryError| error.api().code == ErrorCode::ClientClosed;
                if self.cause.as_ref().is_none_or(|known| is_secondary(known) && !is_secondary(&error)) {
                    self.cause = Some(error);
                }
            }
        }
    }

    pub(super) fn with_elapsed(self, elapsed: Duration) -> Self {
        Self { elapsed, ..self }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.cause.is_some()
    }

    /// Returns true if every record that was read has been written.
    pub(super) fn is_complete(&self) -> bool {
        self.first_unwritten.is_none()
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Marks all sent records as written, without offsets. Used after a transaction commits.
    pub(super) fn mark_all_written(&mut self) {
        self.written = self.sent;
    }

    /// Returns the result of the command. An error reports the first failure, the number of affected records,
    /// and where to resume.
    pub(super) fn outcome(&self) -> Result<(), CommandFailure> {
        let Some(first) = self.first_unwritten else { return Ok(()) };
        let written_after = match self.written().saturating_sub(first.sent_before) {
            0 => "nothing".to_owned(),
            count => pluralize(count, "record"),
        };
        let (unit, number) = (self.unit, first.number);
        let earlier_on_line = match first.earlier_on_line {
            0 => String::new(),
            count => format!(" (as well as {} from that position)", pluralize(count, "record")),
        };
        let mut progress = format!(
            "everything before {unit} {number} was written{earlier_on_line}, and {written_after} after \
             that position"
        );
        if self.unknown > 0 {
            progress.push_str(&format!(", and possibly {} more", format_count(self.unknown)));
        }
        if number > 1 {
            progress.push_str(&format!("; resume with --start-at {number}"));
            if first.earlier_on_line > 0 {
                progress.push_str(", which duplicates the records already written from that position");
            }
        }
        let Some(error) = &self.cause else {
            return Err(match &self.rejection {
                Some(rejection) => CommandFailure::Api(rejection.clone().reason(progress)),
                None => {
                    stderr_messages::note(&format!("interrupted: {progress}"));
                    CommandFailure::Reported(ERROR)
                }
            });
        };
        let cause = error.api();
        let (code, message) = if self.unknown > 0 {
            (
                ErrorCode::OutcomeUnknown,
                format!("{} of {} may not have been written", self.unknown, pluralize(self.sent, "record")),
            )
        } else {
            let failed = format_count(self.failed);
            (cause.code, format!("{failed} of {} could not be written", pluralize(self.sent, "record")))
        };
        let reason = format!("{cause:#}\n  {progress}");
        Err(CommandFailure::Api(ApiError::new(code, message).reason(reason).hint(cause.hint.clone())))
    }

    pub(super) fn row(&self) -> Row {
        let seconds = self.elapsed.as_secs_f64();
        let rate = if seconds > 0.0 { self.written() as f64 / seconds } else { 0.0 };
        let mut offsets: Vec<String> = self
            .partitions
            .iter()
            .take(display_limit(MAX_PARTITIONS_SHOWN))
            .filter_map(|(index, partition)| {
                Some(format!("{index}:{}..{}", partition.first?, partition.last? + 1))
            })
            .collect();
        if let Some(more) =
            self.partitions.len().checked_sub(display_limit(MAX_PARTITIONS_SHOWN)).filter(|more| *more > 0)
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
            "unknown": self.unknown, "first_unwritten": self.first_unwritten.map(|first| first.number),
            "duplicates": self.duplicates, "bytes": self.bytes,
            "elapsed_ms": u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX), "partitions": partitions,
        });
        let cell_overrides = [
            ("SECONDS", format!("{seconds:.2}")),
            ("RECORDS/S", format!("{rate:.0}")),
            ("OFFSETS", offsets.join(" ")),
        ];
        Row::from_json_with_cells(&SUMMARY, json, cell_overrides)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn written(partition: u32, offset: u64) -> DeliveryResult {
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
    fn out_of_order_acks_yield_one_offset_range_per_partition() {
        let mut report = ProduceReport::new("orders", "record");
        for (partition, offset) in [(1, 7), (0, 3), (1, 5), (1, 6)] {
            let position = report.record_sent(offset, 10);
            report.record_result(position, written(partition, offset));
        }
        let row = report.row();
        assert_eq!(row.json["written"], 4);
        assert_eq!(row.json["bytes"], 40);
        assert_eq!(row.cells[7], "0:3..4 1:5..8");
        assert!(report.outcome().is_ok());
    }

    #[test]
    fn unknown_outcome_takes_precedence_over_failure() {
        let mut report = ProduceReport::new("orders", "record");
        let error = |code| ApiError::new(code, "x");
        let position = report.record_sent(1, 10);
        report.record_result(position, Err(DeliveryError::Failed(error(ErrorCode::RecordTooLarge))));
        let Err(CommandFailure::Api(failed)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(failed.code, ErrorCode::RecordTooLarge);
        report.record_result(position, Err(DeliveryError::Unknown(error(ErrorCode::ConnectionLost))));
        let Err(CommandFailure::Api(unknown)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(unknown.code, ErrorCode::OutcomeUnknown);
        assert_eq!(
            (report.row().json["failed"].clone(), report.row().json["unknown"].clone()),
            (json!(1), json!(1))
        );
    }

    #[test]
    fn error_reports_root_cause_and_resume_position() {
        let mut report = ProduceReport::new("orders", "record");
        // Input record 2 is empty and therefore skipped.
        let positions = [1, 3, 4, 5].map(|number| report.record_sent(number, 10));
        let failed = |code| Err(DeliveryError::Failed(ApiError::new(code, "x")));
        report.record_result(positions[2], failed(ErrorCode::ClientClosed));
        report.record_result(positions[1], failed(ErrorCode::StorageFull));
        report.record_result(positions[3], written(1, 8));
        report.record_result(positions[0], written(0, 7));
        assert_eq!(report.row().json["first_unwritten"], 3);
        let Err(CommandFailure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        assert_eq!(error.code, ErrorCode::StorageFull);
        assert!(error.reason.contains("before record 3 was written, and 1 record after that"), "{error}");
    }

    #[test]
    fn interrupt_resumes_at_partially_sent_line() {
        for (lines, next) in [([1, 2, 3], 4), ([1, 2, 2], 2)] {
            let mut report = ProduceReport::new("orders", "line");
            for line in lines {
                let position = report.record_sent(line, 10);
                report.record_result(position, written(0, line));
            }
            report.interrupt();
            assert_eq!(report.row().json["first_unwritten"], next);
        }
    }

    #[test]
    fn error_reports_records_written_from_the_failed_line() {
        let mut report = ProduceReport::new("orders", "line");
        for (offset, line) in [(0, 1), (1, 2), (2, 2)] {
            let position = report.record_sent(line, 10);
            report.record_result(position, written(0, offset));
        }
        report.record_rejected(2, ApiError::new(ErrorCode::InvalidRequest, "x"));
        let Err(CommandFailure::Api(error)) = report.outcome() else { panic!("expected an API error") };
        for expected in [
            "before line 2 was written (as well as 2 records from that position), and nothing after",
            "duplicates the records already written",
        ] {
            assert!(error.reason.contains(expected), "{error}");
        }
    }
}
