//! Command-line arguments of `keys`.

use clap::Args;
use clap_complete::ArgValueCompleter;

use crate::command::schema_conversion::DecodeArgs;
use crate::completion_candidates;

#[derive(Debug, Args)]
#[command(
    after_help = "The keys are not sorted, and a key that is written during the listing can repeat. For a large \
        topic, use -q (only keys) or -o ndjson, which print each page as it arrives.\n\nExample: \
        altair-cli keys prices --prefix dairy/"
)]
pub(crate) struct ListKeysArgs {
    /// Topic with key_index=true
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    /// List only the keys that start with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// The prefix is given as base64
    #[arg(long, requires = "prefix")]
    pub(crate) base64: bool,
    /// Stop after this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
}
