//! Searches the runs of a backup for the state of each topic at a requested time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::time_text;

use crate::file_naming::ManifestName;
use crate::manifest_format::{RunManifest, TopicBackup};
use crate::manifest_storage;
use crate::point_in_time_restore::{AdjacentBackupRuns, TopicRestorePoint};
use crate::store::BackupStore;

/// Returns the state of `topics` at `until_ms`. If `topics` is empty, returns all topics that existed then.
/// Without a time, each topic comes from the latest run that contains it.
///
/// # Errors
/// `UnknownBackup`, `DamagedBackup`, `BackupStore`.
pub(crate) async fn select_topics(
    store: &BackupStore,
    backup: &str,
    topics: &[String],
    until_ms: Option<i64>,
) -> Result<Vec<TopicRestorePoint>, ApiError> {
    let names = manifest_storage::manifest_names(store, backup).await?;
    if names.is_empty() {
        return Err(manifest_storage::unknown_backup_error(store, backup));
    }
    let earlier_runs = names.partition_point(|name| until_ms.is_none_or(|until_ms| !name.is_after(until_ms)));
    let search = RestorePointSearch { store, backup, names, earlier_runs, until_ms };
    if earlier_runs == 0 { search.find_before_first_run(topics).await } else { search.find(topics).await }
}

struct RestorePointSearch<'a> {
    store: &'a BackupStore,
    backup: &'a str,
    names: Vec<ManifestName>,
    /// Number of runs that were taken at or before the requested time.
    earlier_runs: usize,
    until_ms: Option<i64>,
}

impl RestorePointSearch<'_> {
    async fn read_run(&self, index: usize) -> Result<Arc<RunManifest>, ApiError> {
        let name = self
            .names
            .get(index)
            .cloned()
            .ok_or_else(|| self.not_found_error("the restore point does not exist"))?;
        Ok(manifest_storage::read_run(self.store, self.backup, name).await?.run)
    }

    fn not_found_error(&self, reason: &str) -> ApiError {
        let message = format!(
            "backup {:?} at {} does not contain the requested data",
            self.backup,
            self.store.location()
        );
        ApiError::new(ErrorCode::UnknownBackup, message).reason(reason)
    }

    fn missing_topic_error(&self, name: &str) -> ApiError {
        self.not_found_error(&format!("no restore point contains topic {name:?} at that time"))
    }

    /// Searches backwards from the last run before the requested time until all topics are found. Manifests
    /// can be large, so each is read once for all topics.
    async fn find(&self, topics: &[String]) -> Result<Vec<TopicRestorePoint>, ApiError> {
        let mut index = self.earlier_runs - 1;
        let previous = self.read_run(index).await?;
        // The first run after the requested time has the records that were written since the previous run.
        let next = match self.until_ms {
            Some(until_ms) if self.earlier_runs < self.names.len() => {
                Some((self.read_run(self.earlier_runs).await?, until_ms))
            }
            _ => None,
        };
        let interval = next.as_ref().map(|(next, until_ms)| {
            AdjacentBackupRuns::new(self.store, self.backup, &previous, next, *until_ms)
        });
        let mut names = topic_names(topics, &previous);
        let mut remaining: BTreeSet<String> = names.iter().cloned().collect();
        let (mut found, mut run) = (BTreeMap::new(), previous.clone());
        loop {
            for topic in run.topics.iter().filter(|topic| remaining.remove(&topic.name)) {
                let selected = match interval.as_ref().filter(|_| index + 1 == self.earlier_runs) {
                    Some(interval) => interval.extend(topic).await?,
                    None => None,
                };
                found.insert(
                    topic.name.clone(),
                    selected.unwrap_or_else(|| self.select_unchanged(topic, &run)),
                );
            }
            if remaining.is_empty() || index == 0 {
                break;
            }
            index -= 1;
            run = self.read_run(index).await?;
        }
        // A topic that was created after the previous run may hold a part of a transaction.
        if let Some(((next, _), interval)) = next.as_ref().zip(interval.as_ref()) {
            for topic in &next.topics {
                let is_requested =
                    remaining.contains(&topic.name) || topics.is_empty() && !found.contains_key(&topic.name);
                if is_requested && let Some(selected) = interval.truncate_new_topic(topic).await? {
                    remaining.remove(&topic.name);
                    names.push(topic.name.clone());
                    found.insert(topic.name.clone(), selected);
                }
            }
        }
        if let Some(missing) = remaining.first() {
            return Err(self.missing_topic_error(missing));
        }
        Ok(names.iter().filter_map(|name| found.remove(name)).collect())
    }

    /// Returns a topic exactly as `run` recorded it, for when no later run continues it.
    fn select_unchanged(&self, topic: &TopicBackup, run: &Arc<RunManifest>) -> TopicRestorePoint {
        let mut warnings = run.warnings.clone();
        if self.until_ms.is_some_and(|until_ms| until_ms > run.moment_ms) {
            let run_time = time_text(run.moment_ms);
            warnings.push(format!(
                "{} is restored as of {run_time}: no later backup contains the records that follow",
                topic.name
            ));
        }
        TopicRestorePoint {
            topic: topic.clone(),
            run: run.clone(),
            time_ms: run.moment_ms,
            exclusions: BTreeMap::new(),
            warnings,
        }
    }

    /// Handles a time before the first run by truncating the topics of that run to the records they had then.
    async fn find_before_first_run(&self, topics: &[String]) -> Result<Vec<TopicRestorePoint>, ApiError> {
        let (empty_run, run) =
            (RunManifest { moment_ms: i64::MIN, ..RunManifest::default() }, self.read_run(0).await?);
        let interval = AdjacentBackupRuns::new(
            self.store,
            self.backup,
            &empty_run,
            &run,
            self.until_ms.unwrap_or(run.moment_ms),
        );
        let first_run_time = time_text(run.moment_ms);
        let mut all = Vec::new();
        for name in topic_names(topics, &run) {
            let topic = run.topics.iter().find(|topic| topic.name == name);
            let problem = match interval
                .truncate_new_topic(topic.ok_or_else(|| self.missing_topic_error(&name))?)
                .await?
            {
                Some(selected) if selected.time_ms > empty_run.moment_ms => {
                    all.push(selected);
                    continue;
                }
                Some(_) => "has been compacted since, so its state at that time is lost",
                None => "had no records at that time",
            };
            let error = self.not_found_error(&format!(
                "topic {name:?} {problem}; the oldest restore point is from {first_run_time}"
            ));
            return Err(error
                .hint(format!("choose a later time, such as {first_run_time}, or restore without a time")));
        }
        Ok(all)
    }
}

/// Returns `topics` without duplicates, or all topics of `run` if `topics` is empty.
fn topic_names(topics: &[String], run: &RunManifest) -> Vec<String> {
    let mut names = match topics.is_empty() {
        true => run.topics.iter().map(|topic| topic.name.clone()).collect(),
        false => topics.to_vec(),
    };
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_storage::MemoryStore;

    #[tokio::test]
    async fn manifest_is_read_once_for_all_topics() {
        let objects = std::sync::Arc::new(MemoryStore::default());
        let store = BackupStore::new(objects.clone(), None);
        for (moment_ms, topics) in
            [(1_000, ["a", "b", "old"]), (2_000, ["a", "b", "c"]), (3_000, ["a", "b", "c"])]
        {
            let topic =
                |name: &str| TopicBackup { name: name.into(), id: name.into(), ..TopicBackup::default() };
            let run = RunManifest { moment_ms, topics: topics.map(topic).to_vec(), ..RunManifest::default() };
            manifest_storage::save_run(&store, "nightly", run).await.unwrap();
        }
        let to_strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        for (topics, until_ms, expected, reads) in [
            (to_strings(&[]), None, vec![("a", 3_000), ("b", 3_000), ("c", 3_000)], 1),
            (to_strings(&["old", "c", "c"]), None, vec![("old", 1_000), ("c", 3_000)], 3),
            (to_strings(&[]), Some(2_500), vec![("a", 2_500), ("b", 2_500), ("c", 2_500)], 2),
            (to_strings(&["a"]), Some(9_000), vec![("a", 3_000)], 1),
        ] {
            let reads_before = objects.count("get");
            let selected = select_topics(&store, "nightly", &topics, until_ms).await.unwrap();
            let names: Vec<_> =
                selected.iter().map(|entry| (entry.topic.name.as_str(), entry.time_ms)).collect();
            assert_eq!((names, objects.count("get") - reads_before), (expected, reads));
        }
        let missing =
            select_topics(&store, "nightly", &to_strings(&["a", "nobody"]), None).await.unwrap_err();
        assert!(missing.reason.contains("nobody"), "{missing:?}");
    }
}
