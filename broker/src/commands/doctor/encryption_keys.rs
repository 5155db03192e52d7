//! Checks encryption at rest: that the keys fit the data directory, and that they protect it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use broker::config::BrokerConfig;
use disk::OsDisk;
use encryption::{EncryptionError, KeySource, check_data_dir};
use engine::runtime::{TlsMode, format_error_chain};
use wire::error_code::ErrorCode;

use super::finding::{Finding, ok, problem, warning};

/// Returns no finding for an unencrypted directory without keys.
pub(super) fn check(config: &BrokerConfig) -> Vec<Finding> {
    let (root, source) = (&config.storage.data_dir, config.encryption.sources().next());
    let checked = source.as_ref().map(KeySource::load).transpose().and_then(|keys| {
        let status = check_data_dir(&OsDisk::new(), root, keys.as_ref())?;
        Ok(keys.map(|keys| (keys.first().id(), status.map(|status| status.root_key))))
    });
    let mut findings = vec![match checked {
        Ok(None) => return Vec::new(),
        Ok(Some((first, None))) => ok(format!("the data directory will be encrypted with root key {first}")),
        Ok(Some((first, Some(current)))) if first == current => {
            ok(format!("the data directory is encrypted with root key {current}"))
        }
        Ok(Some((first, Some(current)))) => warning(
            format!(
                "the data directory still needs root key {current}, but the first configured root key is \
                 {first}"
            ),
            "run `altair-cli encryption rotate` or restart the broker before you remove the old root key",
        ),
        Err(EncryptionError::Key(message)) => {
            problem(format!("{message} ({})", ErrorCode::EncryptionKey.code()), "see docs/encryption.md")
        }
        // The check of the data directory reports an unreadable directory or identity.
        Err(_) if source.is_none() && !raft_store::data_dir_layout::conversion_marker(root).exists() => {
            return Vec::new();
        }
        Err(error) => problem(format_error_chain(&error), "see docs/encryption.md"),
    }];
    if let Some(KeySource::File(file)) = &source {
        findings.extend(check_key_file(file, root));
    }
    if source.is_some() && config.tls.mode != TlsMode::Required {
        let message = "records are encrypted on disk, but not between brokers";
        findings.push(warning(message, "set tls.mode to required"));
    }
    findings
}

fn check_key_file(file: &Path, root: &Path) -> Option<Finding> {
    let resolved = file.canonicalize().ok()?;
    if root.canonicalize().is_ok_and(|root| resolved.starts_with(root)) {
        let message = format!(
            "{} is inside the data directory, so every copy of the data includes the key",
            file.display()
        );
        return Some(warning(message, "move the file to another volume"));
    }
    let is_public = std::fs::metadata(file).ok()?.permissions().mode() & 0o004 != 0;
    let file = file.display();
    is_public
        .then(|| warning(format!("every user of this machine can read {file}"), format!("chmod 600 {file}")))
}
