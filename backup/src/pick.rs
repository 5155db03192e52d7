//! Searches the runs of a backup for the state of each topic at a requested time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::time_text;

use crate::layout::RunName;
use crate::manifest::{Run, TopicCopy};
use crate::point_in_time::{Interval, Picked};
use crate::runs;
use crate::store::Store;

/// Returns the state of `topics` at `until_ms`. If `topics` is empty, returns all topics that existed then.
/// Without a time, each topic comes from the latest run that contains it.
///
/// # Errors
/// `UnknownBackup`, `DamagedBackup`, `BackupStore`.
pub(crate) async fn pick(
    store: &dyn Store,
    backup: &str,
    topics: &[String],
    until_ms: Option<i64>,
) -> Result<Vec<Picked>, ApiError> {
    let names = runs::names(store, backup).await?;
    if names.is_empty() {
        return Err(runs::unknown(store, backup));
    }
    let before = names.partition_point(|name| until_ms.is_none_or(|until_ms| !name.is_after(until_ms)));
    let place = Search { store, backup, names, before, until_ms };
    if before == 0 { place.find_before_all(topics).await } else { place.find(topics).await }
}

struct Search<'a> {
    store: &'a dyn Store,
    backup: &'a str,
    names: Vec<RunName>,
    /// Number of runs that were taken at or before the requested time.
    before: usize,
    until_ms: Option<i64>,
}

impl Search<'_> {
    async fn run(&self, at: usize) -> Result<Arc<Run>, ApiError> {
        let name = self.names.get(at).cloned().ok_or_else(|| self.unknown("the run does not exist"))?;
        Ok(runs::read(self.store, self.backup, name).await?.run)
    }

    fn unknown(&self, why: &str) -> ApiError {
        let message =
            format!("backup {:?} at {} does not contain the requested data", self.backup, self.store.place());
        ApiError::new(ErrorCode::UnknownBackup, message).reason(why)
    }

    fn missing(&self, name: &str) -> ApiError {
        self.unknown(&format!("no run contains topic {name:?} at that time"))
    }

    /// Searches backwards from the last run before the requested time until all topics are found. Manifests
    /// can be large, so each is read once for all topics.
    async fn find(&self, topics: &[String]) -> Result<Vec<Picked>, ApiError> {
        let mut at = self.before - 1;
        let previous = self.run(at).await?;
        // The first run after the requested time has the records that were written since the previous run.
        let next = match self.until_ms {
            Some(until_ms) if self.before < self.names.len() => {
                Some((self.run(self.before).await?, until_ms))
            }
            _ => None,
        };
        let interval = next
            .as_ref()
            .map(|(next, until_ms)| Interval::new((self.store, self.backup), &previous, next, *until_ms));
        let mut names = names_of(topics, &previous);
        let mut left: BTreeSet<String> = names.iter().cloned().collect();
        let (mut found, mut run) = (BTreeMap::new(), previous.clone());
        loop {
            for topic in run.topics.iter().filter(|topic| left.remove(&topic.name)) {
                let picked = match interval.as_ref().filter(|_| at + 1 == self.before) {
                    Some(interval) => interval.extend(topic).await?,
                    None => None,
                };
                found.insert(topic.name.clone(), picked.unwrap_or_else(|| self.as_copied(topic, &run)));
            }
            if left.is_empty() || at == 0 {
                break;
            }
            at -= 1;
            run = self.run(at).await?;
        }
        // A topic that was created after the previous run may hold a part of a transaction.
        if let Some(((next, _), interval)) = next.as_ref().zip(interval.as_ref()) {
            for topic in &next.topics {
                let is_wanted =
                    left.contains(&topic.name) || topics.is_empty() && !found.contains_key(&topic.name);
                if is_wanted && let Some(picked) = interval.cut_new(topic).await? {
                    left.remove(&topic.name);
                    names.push(topic.name.clone());
                    found.insert(topic.name.clone(), picked);
                }
            }
        }
        if let Some(missing) = left.first() {
            return Err(self.missing(missing));
        }
        Ok(names.iter().filter_map(|name| found.remove(name)).collect())
    }

    /// Returns a topic exactly as `run` recorded it, for when no later run continues it.
    fn as_copied(&self, topic: &TopicCopy, run: &Arc<Run>) -> Picked {
        let mut warnings = run.warnings.clone();
        if self.until_ms.is_some_and(|until_ms| until_ms > run.moment_ms) {
            let moment = time_text(run.moment_ms);
            warnings.push(format!("{} is restored as of {moment}: no later backup continues it", topic.name));
        }
        Picked {
            topic: topic.clone(),
            run: run.clone(),
            moment_ms: run.moment_ms,
            exclusions: BTreeMap::new(),
            warnings,
        }
    }

    /// Handles a time before the first run by truncating the topics of that run to the records they had then.
    async fn find_before_all(&self, topics: &[String]) -> Result<Vec<Picked>, ApiError> {
        let (nothing, run) = (Run { moment_ms: i64::MIN, ..Run::default() }, self.run(0).await?);
        let interval =
            Interval::new((self.store, self.backup), &nothing, &run, self.until_ms.unwrap_or(run.moment_ms));
        let first = time_text(run.moment_ms);
        let mut all = Vec::new();
        for name in names_of(topics, &run) {
            let topic = run.topics.iter().find(|topic| topic.name == name);
            let problem = match interval.cut_new(topic.ok_or_else(|| self.missing(&name))?).await? {
                Some(picked) if picked.moment_ms > nothing.moment_ms => {
                    all.push(picked);
                    continue;
                }
                Some(_) => "has been compacted since, so its state at that time is lost",
                None => "had no records at that time",
            };
            let error =
                self.unknown(&format!("topic {name:?} {problem}; the first run was taken at {first}"));
            return Err(
                error.hint(format!("choose a later time, such as {first}, or restore without a time"))
            );
        }
        Ok(all)
    }
}

/// Returns `topics` without duplicates, or all topics of `run` if `topics` is empty.
fn names_of(topics: &[String], run: &Run) -> Vec<String> {
    let mut names = match topics.is_empty() {
        true => run.topics.iter().map(|topic| topic.name.clone()).collect(),
        false => topics.to_vec(),
    };
    let mut known = BTreeSet::new();
    names.retain(|name| known.insert(name.clone()));
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::Memory;

    #[tokio::test]
    async fn a_run_is_read_once_for_all_its_topics() {
        let store = Memory::default();
        for (moment_ms, topics) in
            [(1_000, ["a", "b", "old"]), (2_000, ["a", "b", "c"]), (3_000, ["a", "b", "c"])]
        {
            let topic = |name: &str| TopicCopy { name: name.into(), id: name.into(), ..TopicCopy::default() };
            let run = Run { moment_ms, topics: topics.map(topic).to_vec(), ..Run::default() };
            runs::keep(&store, "nightly", run).await.unwrap();
        }
        let wanted = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        for (topics, until_ms, found, reads) in [
            (wanted(&[]), None, vec![("a", 3_000), ("b", 3_000), ("c", 3_000)], 1),
            (wanted(&["old", "c", "c"]), None, vec![("old", 1_000), ("c", 3_000)], 3),
            (wanted(&[]), Some(2_500), vec![("a", 2_500), ("b", 2_500), ("c", 2_500)], 2),
            (wanted(&["a"]), Some(9_000), vec![("a", 3_000)], 1),
        ] {
            let before = store.count("get");
            let picked = pick(&store, "nightly", &topics, until_ms).await.unwrap();
            let names: Vec<_> = picked.iter().map(|one| (one.topic.name.as_str(), one.moment_ms)).collect();
            assert_eq!((names, store.count("get") - before), (found, reads));
        }
        let missing = pick(&store, "nightly", &wanted(&["a", "nobody"]), None).await.unwrap_err();
        assert!(missing.reason.contains("nobody"), "{missing:?}");
    }
}
