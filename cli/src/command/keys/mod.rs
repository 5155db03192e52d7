//! The `keys` command: lists the keys of a topic by prefix.

pub(crate) mod args;

use client::{ConsumedRecord, ListKeysOptions};

use self::args::ListKeysArgs;
use super::consume::RECORDS;
use super::key_args::parse_bytes;
use super::record_format::{format_bytes, format_preview};
use super::schema_conversion::RecordDecoder;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, OutputSchema, Row, columns};

const MAX_PAGE_KEYS: u32 = 1000;
const KEYS: OutputSchema = OutputSchema {
    columns: columns!["KEY", partition "PARTITION" Number, offset "OFFSET" Number, timestamp_ms "TIME" Time + wide, "VALUE"],
    ..RECORDS
};

pub(crate) async fn run(context: &CommandContext, args: &ListKeysArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&KEYS)?;
    let prefix = parse_bytes("prefix", args.prefix.as_deref().unwrap_or_default(), args.base64)?;
    let (client, mut options) = (context.client()?, ListKeysOptions::default().prefix(prefix));
    let mut decoder = RecordDecoder::new(&client, &args.decode);
    let (mut rows, mut remaining) = (Vec::new(), args.limit.unwrap_or(u64::MAX));
    let has_more = loop {
        let request = options.clone().limit(u32::try_from(remaining).unwrap_or(u32::MAX).min(MAX_PAGE_KEYS));
        let page =
            client.list_keys(&args.topic, context.log_request("KeyListing/ListTopicKeys", request)).await?;
        decoder.load(&page.records).await?;
        rows.extend(page.records.iter().map(|record| key_row(&decoder, record)));
        if context.out.is_line_oriented() {
            context.out.show(CommandOutput::list(&KEYS, std::mem::take(&mut rows)))?;
        }
        remaining = remaining.saturating_sub(page.records.len() as u64);
        match page.next {
            Some(next) if remaining > 0 => options = options.after(next),
            next => break next.is_some(),
        }
    };
    let output = CommandOutput::list(&KEYS, rows).note_if_empty("no keys found");
    context.out.show(output.note_if(has_more, "stopped at --limit; the topic may have more keys"))
}

fn key_row(decoder: &RecordDecoder, record: &ConsumedRecord) -> Row {
    let (key, value) = decoder.readable(record);
    let cells = [("KEY", format_preview(key.as_ref())), ("VALUE", format_preview(value.as_ref()))];
    let mut row = Row::from_json(&KEYS, decoder.record_json(record, None)).with_cells(&KEYS, cells);
    row.name = format_bytes(key.as_ref());
    row
}
