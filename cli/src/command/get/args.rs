//! Command-line arguments of `get`.

use clap::Args;

use crate::command::key_args::KeyArgs;
use crate::command::schema_conversion::DecodeArgs;

#[derive(Debug, Args)]
#[command(
    after_help = "The exit code is 3 if the key does not exist. -o json prints the whole record, including \
        its offset, which you can pass to produce --if-offset for a conditional write.\n\nExample: \
        altair-cli get prices milk"
)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) target: KeyArgs,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
    /// Wait until the record at this offset is visible to consumers
    #[arg(long, value_name = "OFFSET")]
    pub(crate) min_offset: Option<u64>,
    /// Search this partition, instead of choosing one by key
    #[arg(long, short, value_name = "N")]
    pub(crate) partition: Option<u32>,
}
