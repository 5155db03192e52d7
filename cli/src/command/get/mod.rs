//! The `get` command: prints the newest record of one key.

pub(crate) mod args;

use std::io::{self, IsTerminal as _, Write as _};

use client::GetOptions;
use wire::error_code::ErrorCode;

use self::args::GetArgs;
use super::consume::RECORDS;
use super::record_format::{format_bytes, format_preview};
use super::schema_conversion::RecordDecoder;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, OutputFormat, Row};
use crate::terminal_escaping;
use crate::value_syntax::time_text;

pub(crate) async fn run(context: &CommandContext, args: &GetArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECORDS)?;
    let (key, client) = (args.target.parse_key()?, context.client()?);
    let stored_key = args.target.encode_key(&client).await?;
    let options = args.min_offset.into_iter().fold(GetOptions::default(), GetOptions::min_offset);
    let options = args.partition.into_iter().fold(options, GetOptions::partition);
    context.log_request("Broker/GetKey", args);
    let Some(record) = client.get_with(&args.target.topic, stored_key, options).await? else {
        let message =
            format!("key \"{}\" does not exist in topic {:?}", format_preview(Some(&key)), args.target.topic);
        return Err(CommandFailure::new(ErrorCode::UnknownKey, message));
    };
    let mut decoder = RecordDecoder::new(&client, &args.decode);
    decoder.load(std::slice::from_ref(&record)).await?;
    let (key, value) = decoder.readable(&record);
    if matches!(context.chosen_format(), None | Some(OutputFormat::Value)) {
        return Ok(print_value(value.as_deref().unwrap_or_default())?);
    }
    let name = format!("{}/{}@{}", record.topic, record.partition, record.offset);
    let (time, key, value) =
        (time_text(record.timestamp_ms), format_bytes(key.as_ref()), format_bytes(value.as_ref()));
    let text = format!("{name}   {time}\n  key: {key}\n  value: {value}");
    context.out.show(
        CommandOutput::single(&RECORDS, Row::without_cells(&name, decoder.record_json(&record, None)))
            .detail(text),
    )
}

/// Prints a value and a newline. Control characters are escaped only on a terminal.
fn print_value(value: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        out.write_all(terminal_escaping::escape_text(&String::from_utf8_lossy(value)).as_bytes())?;
    } else {
        out.write_all(value)?;
    }
    writeln!(out)?;
    out.flush()
}
