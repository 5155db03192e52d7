//! Command-line arguments of `produce`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap_complete::ArgValueCompleter;

use crate::backslash_escapes;
use crate::command::produce::record_args::{DelayAndTtlArgs, InputFormatArgs};
use crate::command::schema_conversion::EncodeArgs;
use crate::completion_candidates;
use crate::value_syntax;

/// The flags of `produce` that cannot be combined with a condition.
const CONDITION_CONFLICTS: [&str; 7] = ["atomic", "delay", "at", "rate", "acks", "compression", "partition"];

#[derive(Debug, Args)]
#[command(after_help = "\
Text: UTF-8 and UTF-16 are detected, with or without a byte-order mark; other encodings need --encoding. \
The `lines` format keeps every byte.\n\n\
CSV: quoted text is taken literally, and a quote inside it is doubled. An empty cell gives an empty value, \
but no key and no header. Columns that are not selected are ignored.\n\n\
JSON: an object has the fields key, value, headers, timestamp_ms (or timestamp) and partition; binary data \
goes in key_base64 and value_base64. A null value is a tombstone, and a value that is not a string is \
written as JSON. The fields topic and offset are ignored, and any other field is rejected. Records printed \
by `consume -o json` keep their partition numbers if both topics have the same number of partitions; \
otherwise they are partitioned by key.\n\n\
Failures: when a record fails, the command stops reading the input and writes no later record to that \
partition. Records in flight to other partitions may still be written. The error message reports how many \
were written, and the line number to pass to --start-at to resume. Ctrl-C stops in the same way, after writing \
the records already read. A record cannot be larger than the topic's max_batch_bytes, which is at most 11 \
MiB.\n\n\
Examples:\n  \
    altair-cli produce orders --key a hello\n  \
    seq 1000 | altair-cli produce numbers\n  \
    altair-cli produce users --key-separator : --file users.txt\n  \
    altair-cli produce users --format csv --key-column id --value-column name --file users.csv\n  \
    altair-cli consume a -o json | altair-cli produce b --format json\n  \
    altair-cli produce reminders --delay 10m 'call back'\n  \
    apt-cache dumpavail | altair-cli produce packages --delimiter '\\n\\n' --key-field Package \\\n    \
    --compression zstd")]
pub(crate) struct ProduceArgs {
    /// Topic to write to
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    /// Value of a single record; if omitted, records are read from --file or standard input
    #[arg(conflicts_with_all = ["file", "delimiter", "key_separator", "key_field", "format"])]
    pub(crate) value: Option<String>,
    /// Read records from this file; - is standard input
    #[arg(long, short, value_name = "PATH")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) input: InputFormatArgs,
    #[command(flatten)]
    pub(crate) time: DelayAndTtlArgs,
    #[command(flatten)]
    pub(crate) schemas: EncodeArgs,
    /// Record delimiter; supports the escapes \n \t \r \0 \\ \xNN, and '' makes the whole input one record
    /// [default: \n]
    #[arg(long, short, value_parser = backslash_escapes::unescape, value_name = "TEXT")]
    pub(crate) delimiter: Option<std::vec::Vec<u8>>,
    /// Also write empty records, instead of skipping them
    #[arg(long)]
    pub(crate) keep_empty: bool,
    /// Key for all records
    #[arg(long, short, conflicts_with_all = ["key_separator", "key_field"])]
    pub(crate) key: Option<String>,
    /// Separator between the key and the value in each record, for example :
    #[arg(long, value_parser = backslash_escapes::parse_separator, value_name = "TEXT", conflicts_with = "key_field")]
    pub(crate) key_separator: Option<std::vec::Vec<u8>>,
    /// For multi-line records: use the text after `NAME:` as the key, for example Package for a line
    /// `Package: curl`; the value is still the whole record
    #[arg(long, value_name = "NAME")]
    pub(crate) key_field: Option<String>,
    /// Header for all records; can be repeated
    #[arg(long = "header", short = 'H', value_name = "KEY=VALUE", value_parser = value_syntax::parse_header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Write to this partition, instead of choosing one by key
    #[arg(long, short, value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// When a record counts as written: all (a majority of the replicas have it on disk), leader (the leader
    /// has it on disk), or none (as soon as it is sent)
    #[arg(long, default_value = "all", value_parser = ["all", "leader", "none", "-1", "1", "0"])]
    pub(crate) acks: String,
    /// Compression: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', default_value = "none", value_parser = clap::value_parser!(wire::record::Compression))]
    pub(crate) compression: wire::record::Compression,
    /// Rate limit, in records per second
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) rate: u32,
    /// Fail a record that is not delivered within this time, including retries
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = value_syntax::parse_duration)]
    pub(crate) delivery_timeout: Duration,
    /// Write the records in one transaction, so that consumers see all of them or none. The input is limited
    /// to 12 MiB, counting 32 bytes of overhead per record
    #[arg(long, conflicts_with_all = ["value", "delay", "at", "ttl", "rate", "acks", "compression"])]
    pub(crate) atomic: bool,
    /// Conditional write: write one record only if its key's newest record has this offset; otherwise exit
    /// with code 4. The topic needs key_index=true
    #[arg(long, value_name = "OFFSET", conflicts_with_all = CONDITION_CONFLICTS, conflicts_with = "if_absent")]
    pub(crate) if_offset: Option<u64>,
    /// Conditional write: write one record only if its key does not exist; otherwise exit with code 4. The
    /// topic needs key_index=true
    #[arg(long, conflicts_with_all = CONDITION_CONFLICTS)]
    pub(crate) if_absent: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}
