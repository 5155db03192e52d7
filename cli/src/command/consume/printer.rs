//! Prints consumed records to standard output.
//!
//! Writes run on a separate thread, so the command still reacts to signals when standard output blocks, for
//! example in a paused pager.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ConsumedRecord};
use serde_json::Value;
use tokio::task::JoinHandle;
use wire::api_error::ApiError;

use super::super::record_format::format_bytes;
use super::super::schema_conversion::RecordDecoder;
use super::args::ConsumeArgs;
use crate::context::CommandContext;
use crate::output::OutputFormat;
use crate::stderr_messages;
use crate::terminal_escaping;
use crate::value_syntax::{pluralize, time_text};
use crate::yaml_output::to_yaml;

/// Maximum time to wait for the final flush when the command ends.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes records to standard output.
pub(super) struct RecordPrinter {
    format: OutputFormat,
    delimiter: Vec<u8>,
    /// True if standard output is a terminal, in which case control characters are escaped.
    on_terminal: bool,
    client: Client,
    decoder: RecordDecoder,
    /// True if `prepare` failed or was cancelled, so that its records were not printed.
    has_unprinted_records: bool,
    /// Partition count of each topic read. Filled only for output formats that include it.
    partitions: BTreeMap<Arc<str>, u32>,
    /// Formatted output that has not been passed to the writer thread yet.
    buffer: Vec<u8>,
    pending_write: Option<JoinHandle<io::Result<Vec<u8>>>>,
    pub(super) printed: u64,
}

impl RecordPrinter {
    /// Creates a printer. `client` should be the consuming client, which already has the topic metadata.
    pub(super) fn new(context: &CommandContext, args: &ConsumeArgs, client: Client) -> Self {
        Self {
            format: context.chosen_format().unwrap_or(OutputFormat::Value),
            delimiter: args.delimiter.clone(),
            on_terminal: io::stdout().is_terminal(),
            decoder: RecordDecoder::new(&client, &args.decode),
            has_unprinted_records: false,
            client,
            partitions: BTreeMap::new(),
            buffer: Vec::new(),
            pending_write: None,
            printed: 0,
        }
    }

    /// Fetches what [`print`](Self::print) needs for these records.
    pub(super) async fn prepare(&mut self, records: &[ConsumedRecord]) -> Result<(), ApiError> {
        self.has_unprinted_records = !records.is_empty();
        self.load_partition_counts(records).await;
        self.decoder.load(records).await?;
        self.has_unprinted_records = false;
        Ok(())
    }

    /// Looks up the partition counts of these records' topics, if the output format includes them.
    async fn load_partition_counts(&mut self, records: &[ConsumedRecord]) {
        if !matches!(self.format, OutputFormat::Json | OutputFormat::Ndjson | OutputFormat::Yaml) {
            return;
        }
        for run in records.chunk_by(|a, b| a.topic == b.topic) {
            let Some(first) = run.first() else { continue };
            match self.client.partitions(&first.topic).await {
                Ok(count) => self.partitions.insert(Arc::clone(&first.topic), count),
                Err(_) => self.partitions.remove(&first.topic),
            };
        }
    }

    fn json(&self, record: &ConsumedRecord) -> Value {
        self.decoder.record_json(record, self.partitions.get(&record.topic).copied())
    }

    /// Formats a record into the buffer. [`flush`](Self::flush) writes it out.
    pub(super) fn print(&mut self, record: &ConsumedRecord) {
        match self.format {
            OutputFormat::Value | OutputFormat::Help => {
                let (_, value) = self.decoder.readable(record);
                let value = value.as_deref().unwrap_or_default();
                if self.on_terminal {
                    self.put(&terminal_escaping::escape_text(&String::from_utf8_lossy(value)));
                } else {
                    self.buffer.extend_from_slice(value);
                }
                self.buffer.extend_from_slice(&self.delimiter);
            }
            OutputFormat::Json | OutputFormat::Ndjson => {
                self.put_document(&format!("{}\n", self.json(record)))
            }
            OutputFormat::Yaml => self.put_document(&format!("---\n{}", to_yaml(&self.json(record)))),
            OutputFormat::Name => {
                self.put(&format!("{}/{}@{}\n", record.topic, record.partition, record.offset));
            }
            OutputFormat::Table | OutputFormat::Wide => self.put_row(record),
        }
        self.printed += 1;
    }

    fn put(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }

    fn put_document(&mut self, document: &str) {
        if self.on_terminal {
            self.put(&terminal_escaping::escape_json(document))
        } else {
            self.put(document)
        }
    }

    fn put_row(&mut self, record: &ConsumedRecord) {
        if self.printed == 0 {
            self.put(&format!("{:>9} {:>12}  {:<24}  {:<20}  VALUE\n", "PARTITION", "OFFSET", "TIME", "KEY"));
        }
        let (key, value) = self.decoder.readable(record);
        let (time, key, value) =
            (time_text(record.timestamp_ms), format_bytes(key.as_ref()), format_bytes(value.as_ref()));
        self.put(&format!("{:>9} {:>12}  {time:<24}  {key:<20}  {value}\n", record.partition, record.offset));
    }

    /// Waits until all buffered output has been written.
    ///
    /// # Errors
    /// Fails if the pipe is closed or the destination disk is full.
    ///
    /// # Cancel safety
    /// Cancel safe: the write continues in the background, and the next call waits for it.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        loop {
            if let Some(pending_write) = &mut self.pending_write {
                let written = pending_write.await;
                self.pending_write = None;
                let mut spare_buffer = written.map_err(io::Error::other)??;
                if self.buffer.is_empty() {
                    spare_buffer.clear();
                    self.buffer = spare_buffer;
                }
            }
            if self.buffer.is_empty() {
                return Ok(());
            }
            let bytes = std::mem::take(&mut self.buffer);
            self.pending_write = Some(tokio::task::spawn_blocking(move || {
                let mut out = io::stdout().lock();
                out.write_all(&bytes)?;
                out.flush()?;
                Ok(bytes)
            }));
        }
    }

    /// Flushes the remaining output when the command ends. Returns false if records were not printed, for
    /// example because the reader is blocked.
    ///
    /// # Errors
    /// See [`flush`](Self::flush).
    pub(super) async fn finish(&mut self, context: &CommandContext) -> io::Result<bool> {
        let Ok(written) = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, self.flush()).await else {
            return Ok(false);
        };
        written?;
        if context.is_verbose() {
            stderr_messages::note(&format!("read {}", pluralize(self.printed, "record")));
        }
        Ok(!self.has_unprinted_records)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::super::RECORDS;
    use super::*;
    use crate::command::record_format::record_json;

    #[test]
    fn non_utf8_key_is_encoded_as_base64() {
        let record = ConsumedRecord {
            topic: "orders".into(),
            partition: 1,
            offset: 7,
            timestamp_ms: 0,
            key: Some(Bytes::from_static(&[0xff, 0])),
            value: Some(Bytes::from_static("grün\n".as_bytes())),
            headers: vec![("h".into(), Bytes::from_static(b"1"))],
        };
        let json = record_json(&record, Some(3));
        assert_eq!(json["key_base64"], "/wA=");
        assert_eq!(json["value"], "grün\n");
        assert_eq!(json["headers"], json!([{"key": "h", "value": "1"}]));
        assert!(json.get("key").is_none());
        let Value::Object(map) = json else { panic!("expected a JSON object") };
        assert!(map.keys().all(|key| RECORDS.fields.iter().any(|(name, ..)| name == key)));
        assert_eq!(format_bytes(record.value.as_ref()), "grün\\n");
    }
}
