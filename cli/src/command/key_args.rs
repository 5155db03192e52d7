//! The command-line arguments that name one key of a topic.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use clap_complete::ArgValueCompleter;
use client::Client;

use super::schema_conversion::SubjectEncoder;
use crate::completion_candidates;
use crate::exit_codes::CommandFailure;

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// Topic with key_index=true
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    /// Record key
    pub(crate) key: String,
    /// The key is given as base64, like key_base64 in JSON output
    #[arg(long)]
    pub(crate) base64: bool,
    /// Read the key as JSON and encode it with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT", conflicts_with = "base64")]
    pub(crate) key_schema: Option<String>,
}

impl KeyArgs {
    /// Returns the key as the user gave it, before any schema is applied.
    pub(crate) fn parse_key(&self) -> Result<Bytes, CommandFailure> {
        parse_bytes("key", &self.key, self.base64)
    }

    /// Returns the key as it is stored in the topic.
    pub(crate) async fn encode_key(&self, client: &Client) -> Result<Bytes, CommandFailure> {
        let key = self.parse_key()?;
        match SubjectEncoder::load(client, self.key_schema.as_ref(), None).await? {
            Some(encoder) => Ok(encoder.encode("key", &key)?),
            None => Ok(key),
        }
    }
}

/// Converts an argument to bytes. `name` identifies the argument in the error.
pub(crate) fn parse_bytes(name: &str, text: &str, is_base64: bool) -> Result<Bytes, CommandFailure> {
    if !is_base64 {
        return Ok(text.to_owned().into());
    }
    STANDARD.decode(text).map(Bytes::from).map_err(|error| {
        CommandFailure::usage(
            format!("the {name} is not valid base64: {error}"),
            "use standard base64 with padding",
        )
    })
}
