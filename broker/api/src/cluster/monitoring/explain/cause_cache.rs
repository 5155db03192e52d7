//! Caches of recent facts and top causes, so that repeated `explain` requests return stable results.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use diagnostics::{Diagnosis, DiagnosisSubject, Facts};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a previous top cause stays first after another cause has overtaken it.
const TOP_CAUSE_HOLD_TIME: Duration = Duration::from_secs(60);
/// Maximum number of subjects whose top cause is cached.
const MAX_CACHED_SUBJECTS: usize = 1_000;

/// The most recently gathered cluster-wide facts, and when they were gathered.
#[derive(Default)]
pub(crate) struct ClusterFactsCache(pub(super) Mutex<Option<(Instant, Arc<Facts>)>>);

/// The top cause last reported for each subject, and when it last ranked first. Keeps `explain` from
/// flapping.
#[derive(Default)]
pub(crate) struct TopCauseCache(std::sync::Mutex<BTreeMap<DiagnosisSubject, (String, Instant)>>);

impl TopCauseCache {
    /// Keeps the previously reported top cause first until another cause has outranked it for
    /// [`TOP_CAUSE_HOLD_TIME`].
    pub(super) fn stabilize(&self, subject: &DiagnosisSubject, diagnosis: &mut Diagnosis) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(top_code) = diagnosis.causes.first().map(|cause| cause.code.clone()) else {
            cache.remove(subject);
            return;
        };
        match cache.get(subject) {
            Some((previous, ranked_first_at))
                if *previous != top_code && ranked_first_at.elapsed() < TOP_CAUSE_HOLD_TIME =>
            {
                diagnosis.keep_first(previous)
            }
            _ => {
                if cache.len() >= MAX_CACHED_SUBJECTS && !cache.contains_key(subject) {
                    let oldest = cache
                        .iter()
                        .min_by_key(|(_, (_, ranked_first_at))| *ranked_first_at)
                        .map(|(oldest, _)| oldest.clone());
                    oldest.and_then(|oldest| cache.remove(&oldest));
                }
                cache.insert(subject.clone(), (top_code, Instant::now()));
            }
        }
    }
}
