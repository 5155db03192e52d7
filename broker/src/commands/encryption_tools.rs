//! `altair encryption`: creates root keys, and converts the data directory of a stopped broker.

use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use broker::node::BrokerStartError;
use clap::{Args, Subcommand};
use disk::{DiskError, OsDisk};
use encryption::{DataDirConversion, EncryptionError, KeySource, generate_key_line, system_random};
use engine::runtime::Clock;
use wire::error_code::ErrorCode;

#[derive(Debug, Subcommand)]
pub(super) enum EncryptionCommand {
    /// Print a new root key (master key) for encryption at rest: one line with 32 random bytes in base64
    #[command(
        after_help = "Example: (umask 077; set -o noclobber; altair encryption create-key > disk.keys)\n\
         Keep a copy of the key elsewhere: \
         data that was encrypted with a lost key cannot be recovered"
    )]
    CreateKey,
    /// Copy the data directory of a stopped broker in order to encrypt, decrypt or re-encrypt it
    #[command(
        after_help = "The source is never modified. When the copy is complete, swap the directories. After an \
         interruption, run the same command again.\n\nExamples:\n  altair encryption convert --data-dir data --to \
         data.new --new-keys-file disk.keys\n  altair encryption convert --data-dir data --to data.new --keys-file \
         disk.keys --plain"
    )]
    Convert(ConvertArgs),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("output").required(true).args(["new_keys_file", "plain"]))]
pub(super) struct ConvertArgs {
    /// Data directory to copy
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// New or empty directory for the copy
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// File with the root key of the source directory, if that directory is encrypted
    #[arg(long, value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// Encrypt the copy with the first key in this file
    #[arg(long, value_name = "FILE")]
    new_keys_file: Option<PathBuf>,
    /// Leave the copy unencrypted
    #[arg(long, requires = "keys_file")]
    plain: bool,
}

pub(super) fn run(command: &EncryptionCommand) -> Result<ExitCode> {
    let message = match command {
        EncryptionCommand::CreateKey => generate_key_line(&system_random()),
        EncryptionCommand::Convert(args) => convert(args)?,
    };
    writeln!(io::stdout(), "{message}")?;
    Ok(ExitCode::SUCCESS)
}

fn convert(args: &ConvertArgs) -> Result<String> {
    let load = |file: &Option<PathBuf>| {
        file.clone().map(|file| KeySource::File(file).load()).transpose().map_err(with_code)
    };
    let (keys, new_keys) = (load(&args.keys_file)?, load(&args.new_keys_file)?);
    let conversion =
        DataDirConversion::open(Arc::new(OsDisk::new()), &args.data_dir, keys.as_ref()).map_err(with_code)?;
    check_key_files_are_outside(args)?;
    create_target(&args.data_dir, &args.to)?;
    let report = conversion
        .copy_to(&args.to, new_keys.as_ref(), system_random(), Clock::system().now_ms())
        .map_err(with_code)?;
    for file in &report.unreadable {
        writeln!(io::stderr(), "warning: {file:?} has no valid encryption header and is empty in the copy")?;
    }
    let (form, keys_setting) = match &new_keys {
        Some(keys) => (format!("encrypted with root key {}", keys.first().id()), "with the new keys"),
        None => ("unencrypted".to_owned(), "without keys"),
    };
    let (from, to) = (args.data_dir.display(), args.to.display());
    Ok(format!(
        "copied {} files ({} bytes) to {to}, {form}\nnext: put {to} in the place of {from}, start the broker \
         {keys_setting}, and delete the old directory",
        report.files, report.bytes
    ))
}

/// Fails if a key file would be lost: a file in the source would be encrypted with the key that it holds, and
/// a file in an incomplete copy would be deleted.
fn check_key_files_are_outside(args: &ConvertArgs) -> Result<()> {
    for file in args.keys_file.iter().chain(&args.new_keys_file) {
        // A pipe has no canonical path.
        let Ok(resolved) = file.canonicalize() else { continue };
        for directory in [&args.data_dir, &args.to] {
            ensure!(
                !directory.canonicalize().is_ok_and(|directory| resolved.starts_with(directory)),
                "the key file {} must not be inside {}: move the key file to another volume",
                file.display(),
                directory.display()
            );
        }
    }
    Ok(())
}

/// Creates the target with the permissions of the source, unless it exists. Fails if one contains the other.
fn create_target(source: &Path, target: &Path) -> Result<()> {
    let (source, target) = (source.canonicalize()?, std::path::absolute(target)?);
    let existing = target.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&target);
    // Such a path cannot be resolved yet, and may lead into the source once the directory has been created.
    ensure!(
        !target.strip_prefix(existing)?.components().any(|part| part == Component::ParentDir),
        "--to must not contain `..` after a directory that does not exist"
    );
    let existing = existing.canonicalize()?;
    let contains_source = target.exists() && source.starts_with(&existing);
    ensure!(
        !existing.starts_with(&source) && !contains_source,
        "--to and --data-dir must not contain each other"
    );
    let mode = std::fs::metadata(&source)?.permissions().mode();
    let created = std::fs::DirBuilder::new().recursive(true).mode(mode | 0o700).create(&target);
    created.with_context(|| format!("cannot create {}", target.display()))
}

fn with_code(error: EncryptionError) -> BrokerStartError {
    match error {
        EncryptionError::Disk(error @ DiskError::Locked { .. }) => {
            BrokerStartError::new(Some(ErrorCode::DirectoryLocked), format!("{error}: stop the broker first"))
        }
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_inside_the_source_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("data");
        std::fs::create_dir(&source).unwrap();
        for target in ["data/copy", "data/../data/copy", "missing/../data/copy"] {
            assert!(create_target(&source, &dir.path().join(target)).is_err(), "{target}");
            assert!(!source.join("copy").exists(), "{target}");
        }
        create_target(&source, &dir.path().join("data/../new/copy")).unwrap();
        assert!(dir.path().join("new/copy").is_dir());
    }
}
