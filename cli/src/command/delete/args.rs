//! Command-line arguments of `delete`.

use clap::Args;

use crate::command::key_args::KeyArgs;

#[derive(Debug, Args)]
#[command(
    after_help = "By default, writes a tombstone even for a missing key. To delete a whole topic, use topic \
        delete.\n\nExample: altair-cli delete prices milk"
)]
pub(crate) struct DeleteKeyArgs {
    #[command(flatten)]
    pub(crate) target: KeyArgs,
    /// Delete the key only if its newest record has this offset; otherwise exit with code 4
    #[arg(long, value_name = "OFFSET")]
    pub(crate) if_offset: Option<u64>,
    /// If the key does not exist, write nothing and exit with code 0, also with --if-offset
    #[arg(long)]
    pub(crate) if_exists: bool,
}
