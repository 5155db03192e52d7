//! Prints a consumer's notices, and explains a timeout that remote storage caused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::{ConsumedRecord, Notice};
use wire::api_error::ApiError;

use crate::stderr_messages;

/// Reports the notices of a consumer of one topic. Keeps the error of each partition that waits for remote storage.
#[derive(Clone, Default)]
pub(crate) struct NoticeReporter(Arc<Mutex<BTreeMap<u32, ApiError>>>);

impl NoticeReporter {
    /// Returns the callback for `on_notice`.
    pub(crate) fn listener(&self) -> impl Fn(Notice) + Send + use<> {
        let reporter = self.clone();
        move |notice| {
            stderr_messages::note(&notice.to_string());
            if let Notice::RemoteStorageUnavailable { at, error } = notice {
                reporter.errors().insert(at.partition.0, *error);
            }
        }
    }

    /// Forgets the errors of the partitions that have returned these records.
    pub(crate) fn record_progress(&self, records: &[ConsumedRecord]) {
        self.errors().retain(|partition, _| records.iter().all(|record| record.partition != *partition));
    }

    /// The error of the first partition that waits for remote storage.
    pub(crate) fn remote_error(&self) -> Option<ApiError> {
        self.errors().values().next().cloned()
    }

    fn errors(&self) -> MutexGuard<'_, BTreeMap<u32, ApiError>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
