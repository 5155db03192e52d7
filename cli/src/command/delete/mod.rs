//! The `delete` command: writes a tombstone for one key.

pub(crate) mod args;

use client::{Condition, ProducerRecord};

use self::args::DeleteKeyArgs;
use super::produce::conditional::put_record;
use super::produce::delivery_report::RECEIPT;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::CommandOutput;

pub(crate) async fn run(context: &CommandContext, args: &DeleteKeyArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECEIPT)?;
    let client = context.client()?;
    let key = args.target.encode_key(&client).await?;
    if args.if_exists && client.get(&args.target.topic, key.clone()).await?.is_none() {
        let output = CommandOutput::list(&RECEIPT, Vec::new());
        return context.out.show(output.detail("the key does not exist; nothing was deleted".to_owned()));
    }
    let tombstone = ProducerRecord::tombstone(args.target.topic.as_str(), key);
    put_record(context, tombstone, args.if_offset.map(Condition::Offset)).await
}
