//! Restores users, API tokens, ACLs and quotas. The broker decides how they are merged with the existing ones.

use std::collections::BTreeMap;

use client::ClientError;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::cluster_clients::ClusterClients;
use crate::manifest_storage;
use crate::store::BackupStore;

/// The users, API tokens, ACLs and quotas of one run.
pub struct UserRestore {
    /// The time of the run, in Unix milliseconds.
    pub time_ms: i64,
    /// True if later runs were skipped because they have no users.
    pub is_outdated: bool,
    entries: BTreeMap<String, String>,
}

impl UserRestore {
    /// Reads the last run up to `until_ms` that has users.
    ///
    /// # Errors
    /// `UnknownBackup` if there is none; `DamagedBackup`, `BackupKey`, `BackupStore`.
    pub async fn read(store: &BackupStore, backup: &str, until_ms: Option<i64>) -> Result<Self, ApiError> {
        let mut names = manifest_storage::manifest_names(store, backup).await?;
        if names.is_empty() {
            return Err(manifest_storage::unknown_backup_error(store, backup));
        }
        names.retain(|name| until_ms.is_none_or(|until_ms| !name.is_after(until_ms)));
        for (later_runs, name) in names.into_iter().rev().enumerate() {
            let run = manifest_storage::read_run(store, backup, name).await?.run;
            if let Some(entries) = run.users.clone() {
                return Ok(Self { time_ms: run.moment_ms, is_outdated: later_runs > 0, entries });
            }
        }
        let time = if until_ms.is_some() { " at that time" } else { "" };
        Err(ApiError::new(ErrorCode::UnknownBackup, format!("backup {backup:?} contains no users{time}"))
            .hint("only a backup that was created with --users contains them"))
    }

    /// Imports the entries that the cluster lacks. With `overwrite`, also replaces those that differ.
    ///
    /// # Errors
    /// Any error from the cluster. The call is safe to repeat.
    pub async fn apply(
        &self,
        cluster: &ClusterClients,
        overwrite: bool,
        dry_run: bool,
    ) -> Result<pb::ImportUsersResponse, ApiError> {
        let request = pb::ImportUsersRequest { entries: self.entries.clone(), overwrite, dry_run };
        cluster.bulk.security().import_users(request).await.map_err(ClientError::into_api)
    }
}
