//! `queue receive`: leases records from a queue and prints them.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use client::{ConsumedRecord, QueueAdmin};
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::limits::FETCH_WAIT_MS_MAX;
use wire::pb;
use wire::pb::settlement::Outcome;

use super::super::record_format::{format_bytes, to_consumed_record};
use super::super::schema_conversion::RecordDecoder;
use super::args::ReceiveArgs;
use crate::context::{CommandContext, millis};
use crate::exit_codes::CommandFailure;
use crate::output::{OutputFormat, kind};
use crate::stderr_messages;
use crate::terminal_escaping;
use crate::yaml_output::to_yaml;

/// Maximum number of records per `Receive` request.
const MAX_RECORDS_PER_REQUEST: u64 = 10_000;
/// Upper bound for `--wait`, which keeps the deadline from overflowing.
const MAX_WAIT: Duration = Duration::from_secs(366 * 24 * 3_600);
/// Backoff after a request that returned no records.
const EMPTY_RESPONSE_BACKOFF: Duration = Duration::from_millis(100);

kind! {
    RECORDS = "records" []
    lease: "string", "lease token for queue ack, release, fail, reject and extend";
    attempt: "number", "delivery attempt, starting at 1";
    lease_until_ms: "number", "lease expiry time in milliseconds since the Unix epoch";
    topic: "string", "topic of the record";
    partition: "number", "partition of the record";
    offset: "number", "offset of the record in the partition";
    timestamp: "string", "record timestamp in RFC 3339 format";
    timestamp_ms: "number", "record timestamp in milliseconds since the Unix epoch";
    key: "string or null", "record key, if it is valid UTF-8";
    key_base64: "string", "base64-encoded key; replaces key if the key is not valid UTF-8";
    value: "string or null", "record value, if it is valid UTF-8";
    value_base64: "string", "base64-encoded value; replaces value if the value is not valid UTF-8";
    key_json: "any", "decoded key, if decoding is on and the key has a registered schema";
    key_schema_id: "number", "ID of the schema with which the key was decoded";
    value_json: "any", "decoded value, if decoding is on and the value has a registered schema";
    value_schema_id: "number", "ID of the schema with which the value was decoded";
    headers: "array of object", "record headers, each with key and either value or value_base64";
}

/// Receives up to `--count` available records. Waits only for the first record.
pub(super) async fn run(context: &CommandContext, args: &ReceiveArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECORDS)?;
    let client = context.client()?;
    let (queues, mut decoder) = (client.queues(), RecordDecoder::new(&client, &args.decode));
    let format = context.chosen_format().unwrap_or(OutputFormat::Table);
    let deadline = Instant::now() + args.wait.min(MAX_WAIT);
    let mut received = 0;
    while received < args.count {
        let wait =
            if received == 0 { deadline.saturating_duration_since(Instant::now()) } else { Duration::ZERO };
        let request = pb::ReceiveRequest {
            queue: args.name.clone(),
            max_records: u32::try_from((args.count - received).min(MAX_RECORDS_PER_REQUEST))
                .unwrap_or(u32::MAX),
            lease_ms: args.lease.map_or(0, millis),
            wait_ms: millis(wait).min(FETCH_WAIT_MS_MAX),
            in_order: true,
            ..Default::default()
        };
        let records = match queues.receive(context.log_request("Queues/Receive", request)).await {
            Ok(response) => response.records,
            // The records already printed have active leases, so do not fail the whole command: the caller
            // should still process them.
            Err(error) if received > 0 => {
                stderr_messages::note(&format!("failed to receive more records: {error}"));
                break;
            }
            Err(error) => return Err(error.into()),
        };
        let contents: Vec<_> = records.iter().map(consumed_record).collect();
        let loaded = decoder.load(&contents).await.map_err(CommandFailure::from);
        if let Err(failure) = loaded.and_then(|()| Ok(print(&records, &decoder, format, received == 0)?)) {
            release_records(&queues, &args.name, &records).await;
            return Err(failure);
        }
        if records.is_empty() {
            if received > 0 || Instant::now() >= deadline {
                break;
            }
            // A broker that is shutting down responds before the wait time is over.
            tokio::time::sleep(EMPTY_RESPONSE_BACKOFF).await;
        }
        received += records.len() as u64;
    }
    if context.out.is_human_readable() {
        stderr_messages::note(&if received == 0 {
            format!("no records received within {}", humantime::format_duration(args.wait))
        } else {
            format!("next: altair-cli queue ack {} LEASE, or release, fail, reject, extend", args.name)
        });
    }
    Ok(())
}

/// Releases records that could not be printed. If the release fails, they are redelivered when their leases
/// expire.
async fn release_records(queues: &QueueAdmin, queue: &str, records: &[pb::LeasedRecord]) {
    let release = |record: &pb::LeasedRecord| pb::Settlement {
        lease: record.lease.clone(),
        outcome: Some(Outcome::ReleaseAfterMs(0)),
    };
    let settlements = records.iter().map(release).collect();
    let _ = queues.settle(pb::SettleRequest { queue: queue.to_owned(), settlements }).await;
}

/// Writes records to standard output and flushes immediately, because their leases are already running.
fn print(
    records: &[pb::LeasedRecord],
    decoder: &RecordDecoder,
    format: OutputFormat,
    is_first: bool,
) -> io::Result<()> {
    if records.is_empty() {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    let is_terminal = out.is_terminal();
    if is_first && matches!(format, OutputFormat::Table | OutputFormat::Wide) {
        writeln!(out, "{:<32} {:>7}  {:<20}  VALUE", "LEASE", "ATTEMPT", "KEY")?;
    }
    for record in records {
        let line = format_record(record, decoder, format);
        if !is_terminal {
            out.write_all(&line)?;
            continue;
        }
        let line = String::from_utf8_lossy(&line);
        let is_document = matches!(format, OutputFormat::Json | OutputFormat::Ndjson | OutputFormat::Yaml);
        let visible = if is_document {
            terminal_escaping::escape_json(&line)
        } else {
            terminal_escaping::escape_text(&line)
        };
        out.write_all(visible.as_bytes())?;
    }
    out.flush()
}

/// Formats a record for output, including the trailing newline.
fn format_record(leased: &pb::LeasedRecord, decoder: &RecordDecoder, format: OutputFormat) -> Vec<u8> {
    let text = match format {
        OutputFormat::Json | OutputFormat::Ndjson => format!("{}\n", leased_json(leased, decoder)),
        OutputFormat::Yaml => format!("---\n{}", to_yaml(&leased_json(leased, decoder))),
        OutputFormat::Name => format!("{}\n", leased.lease),
        OutputFormat::Value | OutputFormat::Help => {
            let (_, value) = decoder.readable(&consumed_record(leased));
            return [value.as_deref().unwrap_or_default(), b"\n"].concat();
        }
        OutputFormat::Table | OutputFormat::Wide => {
            let (key, value) = decoder.readable(&consumed_record(leased));
            let (key, value) = (format_bytes(key.as_ref()), format_bytes(value.as_ref()));
            format!("{:<32} {:>7}  {key:<20}  {value}\n", leased.lease, leased.attempt)
        }
    };
    text.into_bytes()
}

fn consumed_record(leased: &pb::LeasedRecord) -> ConsumedRecord {
    to_consumed_record(&leased.topic, leased.partition, leased.record.clone())
}

fn leased_json(leased: &pb::LeasedRecord, decoder: &RecordDecoder) -> Value {
    let mut json = decoder.record_json(&consumed_record(leased), None);
    json["lease"] = json!(leased.lease);
    json["attempt"] = json!(leased.attempt);
    json["lease_until_ms"] = json!(leased.lease_until_ms);
    json
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn leased() -> pb::LeasedRecord {
        let record = pb::Record {
            key: Some(Bytes::from_static(b"7")),
            value: Some(Bytes::from_static(b"two\ncoffees")),
            ..Default::default()
        };
        pb::LeasedRecord {
            topic: "orders".into(),
            partition: 3,
            record: Some(pb::StoredRecord { offset: 4_711, record: Some(record) }),
            lease: "orders/3@4711:1f".into(),
            attempt: 2,
            lease_until_ms: 5,
        }
    }

    #[test]
    fn every_output_format_except_value_includes_the_lease() {
        let line =
            |format| String::from_utf8(format_record(&leased(), &RecordDecoder::default(), format)).unwrap();
        assert_eq!(line(OutputFormat::Name), "orders/3@4711:1f\n");
        assert_eq!(line(OutputFormat::Value), "two\ncoffees\n");
        assert!(
            line(OutputFormat::Table).ends_with(" 2  7                     two\\ncoffees\n"),
            "{}",
            line(OutputFormat::Table)
        );
        let json: Value = serde_json::from_str(&line(OutputFormat::Json)).unwrap();
        assert_eq!((&json["lease"], &json["offset"]), (&json!("orders/3@4711:1f"), &json!(4_711)));
        let Value::Object(map) = json else { panic!("expected a JSON object") };
        assert!(map.keys().all(|key| RECORDS.fields.iter().any(|(name, ..)| name == key)));
    }
}
