//! `SourceCluster`: read access to the objects of one cluster, with its keys and its quarantine marks.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use client::ClientError;
use encryption::{RootKeys, sealed};
use object_storage::{FileEntry, ObjectStore, StoreError};
use remote_log::{ObjectError, SegmentName, decode_description, describe_object_error, keys_dir};
use serde::de::DeserializeOwned;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;

use super::options::{RestoreFinding, TieredRestoreOptions};
use crate::cluster_clients::ClusterClients;
use crate::store::to_api_error;

const KEY_HINT: &str = "pass a file with the newest root key of one of the source's brokers as --keys-file";

/// A decoded object, or a sentence that says why the object is unusable.
pub(super) type ObjectOrProblem<T> = Result<T, String>;

pub(super) struct SourceCluster<'a> {
    pub id: String,
    pub options: &'a TieredRestoreOptions,
    /// The keys of the objects, if the cluster encrypted them.
    pub keys: Option<RootKeys>,
    store: Arc<dyn ObjectStore>,
    quarantine_marks: BTreeSet<String>,
    report: &'a (dyn Fn(RestoreFinding) + Sync),
}

impl<'a> SourceCluster<'a> {
    pub(super) async fn open(
        target: &ClusterClients,
        store: Arc<dyn ObjectStore>,
        options: &'a TieredRestoreOptions,
        report: &'a (dyn Fn(RestoreFinding) + Sync),
    ) -> Result<Self, ApiError> {
        let id = choose_cluster(target, &*store, options).await?;
        let mut source = Self { id, options, keys: None, store, quarantine_marks: BTreeSet::new(), report };
        source.keys = source.unseal_keys().await?;
        let marks = source.list_files(format!("{}/quarantine", source.id)).await?;
        source.quarantine_marks = marks.into_iter().map(|mark| mark.name).collect();
        if source.quarantine_marks.contains("running-copy") {
            source.notify("two copies of the source cluster ran at once; each partition is restored from the copy that described it last".to_owned());
        }
        Ok(source)
    }

    /// Merges the keys of all key objects that the root keys open.
    async fn unseal_keys(&self) -> Result<Option<RootKeys>, ApiError> {
        let (dir, mut lines) = (keys_dir(&self.id), Vec::new());
        let files = self.list_files(dir.clone()).await?;
        match &self.options.root_keys {
            None if files.is_empty() => return Ok(None),
            None => {}
            Some(_) if files.is_empty() => {
                let message = format!("keys were given, but cluster {} has stored no keys", self.id);
                return Err(ApiError::new(ErrorCode::BackupKey, message)
                    .reason("it was not encrypted, or it never reached feature level 14")
                    .hint("omit --keys-file to restore unencrypted objects"));
            }
            Some(root_keys) => {
                for name in files.iter().map(|file| format!("{dir}/{}", file.name)) {
                    match sealed::unseal(root_keys, &name, self.get(&name).await?.unwrap_or_default().into())
                    {
                        Ok(keys) => lines.push(keys),
                        Err(ObjectError::MissingKey(_)) => {}
                        Err(error) => self.notify(object_problem(&name, Some(error))),
                    }
                }
            }
        }
        RootKeys::parse(&lines.join(&b'\n')).map(Some).map_err(|_| {
            let ids: BTreeSet<_> = files.iter().filter_map(|file| file.name.split('-').next()).collect();
            let message = format!(
                "cluster {} is encrypted and needs one of the root keys {}",
                self.id,
                Vec::from_iter(ids).join(", ")
            );
            ApiError::new(ErrorCode::BackupKey, message).hint(KEY_HINT)
        })
    }

    pub(super) fn is_quarantined(&self, topic: TopicId, partition: u32, segment: SegmentName) -> bool {
        self.quarantine_marks.contains(&format!("{topic}_{partition}/{segment}"))
    }

    pub(super) async fn list_files(&self, dir: String) -> Result<Vec<FileEntry>, ApiError> {
        self.store.list_files(dir).await.map_err(to_api_error)
    }

    pub(super) async fn list_dirs(&self, dir: String) -> Result<Vec<String>, ApiError> {
        self.store.list_dirs(dir).await.map_err(to_api_error)
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, ApiError> {
        match self.store.get(name.to_owned()).await {
            Err(StoreError::Missing(_)) => Ok(None),
            result => result.map(Some).map_err(to_api_error),
        }
    }

    /// Downloads and decodes an object. An outage and a newer format are errors, and never count as damage.
    pub(super) async fn read<T>(
        &self,
        name: &str,
        decode: impl FnOnce(Bytes) -> Result<T, ObjectError>,
    ) -> Result<ObjectOrProblem<T>, ApiError> {
        match self.get(name).await?.map(decode).transpose() {
            Ok(Some(decoded)) => Ok(Ok(decoded)),
            Err(error @ ObjectError::UnsupportedVersion) => {
                Err(ApiError::new(ErrorCode::UnsupportedVersion, object_problem(name, Some(error))))
            }
            Err(error @ ObjectError::MissingKey(_)) if !self.options.skip_damaged => {
                Err(ApiError::new(ErrorCode::BackupKey, object_problem(name, Some(error))).hint(KEY_HINT))
            }
            result => Ok(Err(object_problem(name, result.err()))),
        }
    }

    pub(super) async fn read_description<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<ObjectOrProblem<T>, ApiError> {
        self.read(name, |stored| decode_description(name, stored, self.keys.as_ref())).await
    }

    pub(super) fn notify(&self, message: String) {
        (self.report)(RestoreFinding::Notice(message));
    }

    /// Fails unless the operator has accepted damage or only wants it listed.
    pub(super) fn report_damage(&self, message: String) -> Result<(), ApiError> {
        if !self.options.skip_damaged && !self.options.dry_run {
            return Err(ApiError::new(ErrorCode::DamagedBackup, message).hint(
                "put the object back and repeat the command, or add --skip-damaged to restore the rest",
            ));
        }
        (self.report)(RestoreFinding::Damage(message));
        Ok(())
    }
}

/// Describes an object that cannot be decoded or, without an error, is missing.
fn object_problem(name: &str, error: Option<ObjectError>) -> String {
    format!("object {name} {}", error.map_or_else(|| "is missing".to_owned(), describe_object_error))
}

async fn choose_cluster(
    target: &ClusterClients,
    store: &dyn ObjectStore,
    options: &TieredRestoreOptions,
) -> Result<String, ApiError> {
    let mut ids = store.list_dirs(String::new()).await.map_err(to_api_error)?;
    // Cluster IDs have the syntax of topic IDs.
    ids.retain(|id| {
        id.parse::<TopicId>().is_ok() && options.source_cluster.as_ref().is_none_or(|chosen| chosen == id)
    });
    // The target may use the same URL. It can be the source only of a topic that gets a new name.
    if ids.len() > 1 && options.rename.is_none() {
        // An empty list would request all topics, and no topic can have this name.
        let metadata =
            target.client.admin().metadata(vec![".".to_owned()]).await.map_err(ClientError::into_api)?;
        ids.retain(|id| *id != metadata.cluster_id);
    }
    let location = store.location();
    if ids.len() > 1 {
        let message = format!("{location} has the objects of several clusters: {}", ids.join(", "));
        return Err(
            ApiError::new(ErrorCode::InvalidRequest, message).hint("choose one with --source-cluster")
        );
    }
    ids.pop().ok_or_else(|| {
        let cluster = options.source_cluster.as_deref().unwrap_or("any cluster");
        ApiError::new(ErrorCode::UnknownBackup, format!("{location} has no objects of {cluster}"))
            .hint("pass the source cluster's remote_storage.url as --from")
    })
}
