//! Caches of recent facts and top causes, so that repeated `explain` requests return stable results.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;
use why::{Answer, Facts, Subject};

/// How long a previous top cause stays first after another cause has overtaken it.
const STEADY_FOR: Duration = Duration::from_secs(60);
/// Maximum number of subjects whose top cause is cached.
const REMEMBERED_MAX: usize = 1_000;

/// The most recently gathered cluster-wide facts, and when they were gathered.
#[derive(Default)]
pub(crate) struct Snapshot(pub(super) Mutex<Option<(Instant, Arc<Facts>)>>);

/// The top cause last reported for each subject, and when it last ranked first. Keeps `explain` from
/// flapping.
#[derive(Default)]
pub(crate) struct Told(std::sync::Mutex<BTreeMap<Subject, (String, Instant)>>);

impl Told {
    /// Keeps the previously reported top cause first until another cause has outranked it for
    /// [`TOP_CAUSE_HOLD_TIME`].
    pub(super) fn steady(&self, subject: &Subject, answer: &mut Answer) {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(leads) = answer.causes.first().map(|cause| cause.code.clone()) else {
            told.remove(subject);
            return;
        };
        match told.get(subject) {
            Some((known, at)) if *known != leads && at.elapsed() < STEADY_FOR => answer.keep_first(known),
            _ => {
                if told.len() >= REMEMBERED_MAX && !told.contains_key(subject) {
                    let oldest = told.iter().min_by_key(|(_, (_, at))| *at).map(|(oldest, _)| oldest.clone());
                    oldest.and_then(|oldest| told.remove(&oldest));
                }
                told.insert(subject.clone(), (leads, Instant::now()));
            }
        }
    }
}
