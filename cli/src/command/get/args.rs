//! Command-line arguments of `get`.

use clap::Args;
use clap_complete::ArgValueCompleter;

use crate::command::schema_conversion::DecodeArgs;
use crate::completion_candidates;

#[derive(Debug, Args)]
#[command(
    after_help = "The exit code is 3 if the key does not exist. -o json prints the whole record, including \
        its offset, which you can pass to produce --if-offset for a conditional write.\n\nExample: \
        altair-cli get prices milk"
)]
pub(crate) struct GetArgs {
    /// Topic to read
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    /// Key to look up
    pub(crate) key: String,
    /// The key is given as base64, like key_base64 in JSON output
    #[arg(long)]
    pub(crate) base64: bool,
    /// Read the key as JSON and encode it with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT", conflicts_with = "base64")]
    pub(crate) key_schema: Option<String>,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
    /// Wait until the record at this offset is visible to consumers
    #[arg(long, value_name = "OFFSET")]
    pub(crate) min_offset: Option<u64>,
    /// Search this partition, instead of choosing one by key
    #[arg(long, short, value_name = "N")]
    pub(crate) partition: Option<u32>,
}
