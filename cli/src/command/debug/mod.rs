//! The `debug bundle` command: collects diagnostics for support into one archive. The archive contains no
//! secrets, and contains records only on request.

pub(crate) mod args;
mod collect_bundle_contents;
mod recent_records;
pub(crate) mod tar_gz_archive;

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use self::args::{DebugBundleArgs, DebugCommand};
use self::collect_bundle_contents::BundleContents;
use self::tar_gz_archive::{ArchiveEntry, pack};
use crate::command::format_helpers::non_empty;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;
use crate::value_syntax::{format_size, pluralize};

kind! {
    BUNDLES = "bundles" [file "FILE", "SIZE", "FILES" Number, "MISSING"]
    file: "string", "path of the archive";
    size_bytes: "number", "size of the archive";
    files: "array of string", "files in the archive";
    missing: "array of string", "data that could not be collected, with the reason";
    with_records: "boolean", "true if the archive contains records";
}

pub(super) async fn run(context: &CommandContext, command: DebugCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&BUNDLES)?;
    let DebugCommand::Bundle(args) = command;
    bundle(context, &args).await
}

async fn bundle(context: &CommandContext, args: &DebugBundleArgs) -> Result<(), CommandFailure> {
    let now = now_seconds();
    let stamp =
        humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + std::time::Duration::from_secs(now));
    let name = format!("altair-bundle-{}", stamp.to_string().replace([':', '-'], ""));
    let path = args.out.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    if path.exists() {
        return Err(write_failure(&path, "the file already exists"));
    }
    let mut collected = collect_bundle_contents::collect_all(context).await?;
    if args.records > 0 {
        recent_records::add(context, args.records, &mut collected).await;
    }
    collected.add_about_file(&stamp.to_string(), args.records);
    let BundleContents { files, missing } = collected;
    let packed = pack(&name, &files, now)?;
    write_archive(&path, &packed)?;
    let names: Vec<&str> = files.iter().map(|file| file.name.as_str()).collect();
    let size = packed.len() as u64;
    let json = json!({
        "file": path.display().to_string(), "size_bytes": size, "files": names, "missing": missing,
        "with_records": args.records > 0,
    });
    let missing_text = non_empty(&missing.join("; ")).unwrap_or("-").to_owned();
    let cell_overrides =
        [("SIZE", format_size(size)), ("FILES", names.len().to_string()), ("MISSING", missing_text)];
    context
        .out
        .show(CommandOutput::single(&BUNDLES, Row::from_json_with_cells(&BUNDLES, json, cell_overrides)))?;
    print_contents_notice(&files, args.records);
    Ok(())
}

/// Prints a summary of the archive's contents to standard error, so the user knows what sharing it discloses.
fn print_contents_notice(files: &[ArchiveEntry], records: u32) {
    let is_health_file = |file: &&ArchiveEntry| file.name.ends_with("health.json");
    let brokers = pluralize(files.iter().filter(is_health_file).count() as u64, "broker");
    stderr_messages::note(&format!(
        "included: state of the cluster, brokers, topics, partitions, groups and subscriptions; \
             health, metrics, settings and logs of {brokers}"
    ));
    stderr_messages::note(match records {
        0 => {
            "not included: passwords, tokens, keys, signing secrets, records. Names of topics, groups, \
                 hosts and users are included"
        }
        _ => {
            "THE ARCHIVE CONTAINS RECORDS, with keys, values and headers: share it only with people who \
             are allowed to read them"
        }
    });
}

#[expect(clippy::disallowed_methods, reason = "the file name uses the wall clock of the user's machine")]
fn now_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[expect(
    clippy::disallowed_types,
    reason = "this is the user's file, not broker data, so it does not go through Disk"
)]
fn write_archive(path: &Path, packed: &[u8]) -> Result<(), CommandFailure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        let written = file.write_all(packed).and_then(|()| file.sync_all());
        if written.is_err() {
            // A partial archive is useless. If removing it fails, there is nothing more to do.
            let _ = std::fs::remove_file(path);
        }
        written
    });
    written.map_err(|error| write_failure(path, &error.to_string()))
}

fn write_failure(path: &Path, reason: &str) -> CommandFailure {
    let error = ApiError::new(ErrorCode::LocalIo, format!("failed to write {}", path.display()));
    CommandFailure::Api(error.reason(reason).hint("choose another path with --out"))
}
