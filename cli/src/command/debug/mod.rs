//! The `debug bundle` command: collects diagnostics for support into one archive. The archive contains no
//! secrets, and contains records only on request.

pub(crate) mod archive;
pub(crate) mod args;
mod collect;
mod records;

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use self::archive::{File, pack};
use self::args::{Bundle, Debug};
use self::collect::Collected;
use crate::command::shown::text;
use crate::context::Context;
use crate::convert::{counted, size_text};
use crate::exit::Failure;
use crate::output::{Row, View, kind};
use crate::terminal;

kind! {
    BUNDLES = "bundles" [file "FILE", "SIZE", "FILES" Number, "MISSING"]
    file: "string", "path of the archive";
    size_bytes: "number", "size of the archive";
    files: "array of string", "files in the archive";
    missing: "array of string", "data that could not be collected, with the reason";
    with_records: "boolean", "true if the archive contains records";
}

pub(super) async fn run(context: &Context, command: Debug) -> Result<(), Failure> {
    context.out.explained(&BUNDLES)?;
    let Debug::Bundle(args) = command;
    bundle(context, &args).await
}

async fn bundle(context: &Context, args: &Bundle) -> Result<(), Failure> {
    let now = now_seconds();
    let stamp =
        humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + std::time::Duration::from_secs(now));
    let name = format!("altair-bundle-{}", stamp.to_string().replace([':', '-'], ""));
    let path = args.out.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    if path.exists() {
        return Err(refused(&path, "the file already exists"));
    }
    let mut found = collect::all(context).await?;
    if args.records > 0 {
        records::add(context, args.records, &mut found).await;
    }
    found.describe(&stamp.to_string(), args.records);
    let Collected { files, missing } = found;
    let packed = pack(&name, &files, now)?;
    write(&path, &packed)?;
    let names: Vec<&str> = files.iter().map(|file| file.name.as_str()).collect();
    let size = packed.len() as u64;
    let json = json!({
        "file": path.display().to_string(), "size_bytes": size, "files": names, "missing": missing,
        "with_records": args.records > 0,
    });
    let unknown = text(&missing.join("; ")).unwrap_or("-").to_owned();
    let own = [("SIZE", size_text(size)), ("FILES", names.len().to_string()), ("MISSING", unknown)];
    context.out.show(View::one(&BUNDLES, Row::with(&BUNDLES, json, own)))?;
    tell(&files, args.records);
    Ok(())
}

/// Prints a summary of the archive's contents to standard error, so the user knows what sharing it discloses.
fn tell(files: &[File], records: u32) {
    let broker = |file: &&File| file.name.ends_with("health.json");
    let brokers = counted(files.iter().filter(broker).count() as u64, "broker");
    terminal::note(&format!(
        "included: state of the cluster, brokers, topics, partitions, groups and subscriptions; \
             health, metrics, settings and logs of {brokers}"
    ));
    terminal::note(match records {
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
fn write(path: &Path, packed: &[u8]) -> Result<(), Failure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        let written = file.write_all(packed).and_then(|()| file.sync_all());
        if written.is_err() {
            // A partial archive is useless. If removing it fails, there is nothing more to do.
            let _ = std::fs::remove_file(path);
        }
        written
    });
    written.map_err(|error| refused(path, &error.to_string()))
}

fn refused(path: &Path, why: &str) -> Failure {
    let error = ApiError::new(ErrorCode::LocalIo, format!("failed to write {}", path.display()));
    Failure::Api(error.reason(why).hint("choose another path with --out"))
}
