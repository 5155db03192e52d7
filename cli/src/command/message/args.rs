//! Command-line arguments of `message`.

use clap::Subcommand;

use crate::command::schema_conversion::DecodeArgs;

/// Subcommands of `message`.
#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Show a record and how each group processed it
    #[command(after_help = "Example: altair-cli message trace orders/3@4711")]
    Trace {
        /// Topic, partition and offset of the record, for example orders/3@4711
        #[arg(value_name = "TOPIC/N@OFFSET")]
        record: String,
        #[command(flatten)]
        decode: DecodeArgs,
    },
}
