//! Detects a running copy of this broker that uses the same remote storage. The two clusters share their objects,
//! so neither may delete any (I17), even if their logs have not diverged.
//!
//! The object `<cluster id>/process-marker-<broker id>` names the process that wrote it, and the process that it
//! named before. A broker overwrites a marker that is not its own. A marker that has replaced this process's marker
//! proves that both processes ran at the same time, which a restart or a delayed PUT cannot cause.

use std::sync::{Mutex, OnceLock};

use bytes::Bytes;
use disk::locked;
use object_storage::{ObjectStore, StoreError};
use tokio::time::Instant;

use crate::runtime::Env;

/// How long the process whose marker was replaced gets to show that it is running, in probe intervals.
const RESPONSE_PROBES: u32 = 3;

/// This process's claim to its broker's marker.
#[derive(Default)]
pub(super) struct ProcessMarker {
    process_id: OnceLock<u64>,
    state: Mutex<ClaimState>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum ClaimState {
    /// No other process is known, or it has not responded.
    #[default]
    Uncontested,
    /// The last read returned the marker of another process.
    Replacing,
    /// The store has this process's marker, and the other process can respond until this time.
    AwaitingResponse(Instant),
}

impl ProcessMarker {
    /// Makes the object `name` identify this process. Calls `on_copy` if another process is running.
    pub(super) async fn claim(
        &self,
        env: &Env,
        store: &dyn ObjectStore,
        name: String,
        on_copy: impl FnOnce(),
    ) -> Result<(), StoreError> {
        let (own_id, read_at) = (*self.process_id.get_or_init(|| env.random.nonzero_u64()), Instant::now());
        let stored = match store.get(name.clone()).await {
            Err(StoreError::Missing(_)) => None,
            content => Some(parse_marker(&content?).unwrap_or_default()),
        };
        if let Some((writer, replaced)) = stored {
            let mut state = locked(&self.state);
            let deadline = Instant::now() + env.remote_tuning.probe_interval * RESPONSE_PROBES;
            *state = match *state {
                _ if writer != own_id => ClaimState::Replacing,
                ClaimState::Replacing => ClaimState::AwaitingResponse(deadline),
                ClaimState::AwaitingResponse(deadline) if deadline <= read_at => ClaimState::Uncontested,
                unchanged => unchanged,
            };
            if writer == own_id {
                return Ok(());
            } else if replaced == own_id {
                on_copy();
            }
        }
        store.put(name, Bytes::from(format!("{own_id} replaces {}\n", stored.unwrap_or_default().0))).await
    }

    /// Returns true if another process may be running.
    pub(super) fn is_contested(&self) -> bool {
        *locked(&self.state) != ClaimState::Uncontested
    }

    /// Returns true while it is too early for a claim to succeed.
    pub(super) fn awaits_response(&self) -> bool {
        matches!(*locked(&self.state), ClaimState::AwaitingResponse(deadline) if Instant::now() < deadline)
    }
}

/// Returns the IDs of the marker's writer and of the process that it replaced.
fn parse_marker(content: &[u8]) -> Option<(u64, u64)> {
    let (writer, replaced) = str::from_utf8(content).ok()?.trim_end().split_once(" replaces ")?;
    Some((writer.parse().ok()?, replaced.parse().ok()?))
}
