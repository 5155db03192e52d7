//! Share sessions (KIP-932): the partitions, the epoch and the leases of each share consumer on this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::ShareSessionLeases;
use wire::ids::TopicIdPartition;

use crate::error_code_mapping::{CodeAndMessage, INVALID_REQUEST};

/// The epoch of a request that opens a session, and of one that closes it.
pub(crate) const INITIAL_EPOCH: i32 = 0;
pub(crate) const FINAL_EPOCH: i32 = -1;
/// Maximum number of sessions on one listener, and of partitions in one session.
const MAX_SESSIONS: usize = 2_000;
const MAX_SESSION_PARTITIONS: usize = 10_000;
/// Maximum number of sessions of one connection, so that it cannot lock out the others. A consumer needs one.
const MAX_CONNECTION_SESSIONS: usize = 20;
/// Maximum number of partitions in all sessions of one listener, which bounds their memory.
const MAX_TOTAL_PARTITIONS: usize = 1_000_000;

const SHARE_SESSION_NOT_FOUND: i16 = 122;
const INVALID_SHARE_SESSION_EPOCH: i16 = 123;
const SHARE_SESSION_LIMIT_REACHED: i16 = 133;

/// Identifies a session. It includes the user, so that nobody can settle another user's records.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShareSessionKey {
    pub(crate) user: String,
    pub(crate) group: String,
    pub(crate) member: String,
}

#[derive(Debug)]
struct ShareSession {
    /// The [`ShareSessionOwner`] of the connection that opened the session last.
    owner: u64,
    next_epoch: i32,
    partitions: BTreeSet<TopicIdPartition>,
    leases: Arc<ShareSessionLeases>,
}

/// The share sessions of a listener. Removing a session drops its leases, which releases its records.
#[derive(Debug, Default)]
pub(crate) struct ShareSessionCache {
    sessions: Mutex<BTreeMap<ShareSessionKey, ShareSession>>,
    next_owner: AtomicU64,
}

/// Held by a connection that has opened sessions. Dropping it closes those that no other connection has
/// reopened since.
#[derive(Debug)]
pub(crate) struct ShareSessionOwner {
    cache: Arc<ShareSessionCache>,
    id: u64,
}

impl ShareSessionOwner {
    pub(crate) fn new(cache: Arc<ShareSessionCache>) -> Self {
        Self { id: cache.next_owner.fetch_add(1, Ordering::Relaxed), cache }
    }

    /// Opens a session without partitions. If it replaces a session, the consumer keeps its earlier leases.
    pub(crate) fn open(
        &self,
        key: ShareSessionKey,
        leases: ShareSessionLeases,
    ) -> Result<(), CodeAndMessage> {
        let mut sessions = self.cache.sessions();
        let owned = sessions.iter().filter(|(other, session)| session.owner == self.id && **other != key);
        if owned.count() >= MAX_CONNECTION_SESSIONS {
            let message = format!("a connection can have at most {MAX_CONNECTION_SESSIONS} share sessions");
            return Err((SHARE_SESSION_LIMIT_REACHED, Some(message)));
        }
        let leases = sessions.remove(&key).map_or_else(|| Arc::new(leases), |previous| previous.leases);
        if sessions.len() >= MAX_SESSIONS {
            let message = format!("the broker already has the maximum of {MAX_SESSIONS} share sessions");
            return Err((SHARE_SESSION_LIMIT_REACHED, Some(message)));
        }
        let partitions = BTreeSet::new();
        sessions.insert(key, ShareSession { owner: self.id, next_epoch: INITIAL_EPOCH, partitions, leases });
        Ok(())
    }
}

impl Drop for ShareSessionOwner {
    fn drop(&mut self) {
        self.cache.sessions().retain(|_, session| session.owner != self.id);
    }
}

impl ShareSessionCache {
    fn sessions(&self) -> MutexGuard<'_, BTreeMap<ShareSessionKey, ShareSession>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the epoch of a request and advances it, or closes the session. Applies the request's changes
    /// to the session's partitions, and returns them with the session's leases.
    pub(crate) fn advance(
        &self,
        key: &ShareSessionKey,
        epoch: i32,
        added: &[TopicIdPartition],
        forgotten: &[TopicIdPartition],
    ) -> Result<(Arc<ShareSessionLeases>, Vec<TopicIdPartition>), CodeAndMessage> {
        let mut sessions = self.sessions();
        let not_found = || (SHARE_SESSION_NOT_FOUND, Some("the share session does not exist".to_owned()));
        if epoch == FINAL_EPOCH {
            return sessions.remove(key).map(|session| (session.leases, Vec::new())).ok_or_else(not_found);
        }
        let session = sessions.get_mut(key).ok_or_else(not_found)?;
        if epoch != session.next_epoch {
            return Err(invalid_epoch_error(epoch));
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        let previous_count = session.partitions.len();
        session.partitions.extend(added);
        forgotten.iter().for_each(|partition| _ = session.partitions.remove(partition));
        if session.partitions.len() > MAX_SESSION_PARTITIONS {
            sessions.remove(key);
            let message = format!("a share session can have at most {MAX_SESSION_PARTITIONS} partitions");
            return Err((INVALID_REQUEST, Some(message)));
        }
        let leases = session.leases.clone();
        let partitions: Vec<TopicIdPartition> = session.partitions.iter().copied().collect();
        if partitions.len() > previous_count
            && sessions.values().map(|other| other.partitions.len()).sum::<usize>() > MAX_TOTAL_PARTITIONS
        {
            sessions.remove(key);
            let message = format!("all share sessions can have at most {MAX_TOTAL_PARTITIONS} partitions");
            return Err((SHARE_SESSION_LIMIT_REACHED, Some(message)));
        }
        Ok((leases, partitions))
    }
}

pub(crate) fn invalid_epoch_error(epoch: i32) -> CodeAndMessage {
    (INVALID_SHARE_SESSION_EPOCH, Some(format!("{epoch} is not the next epoch of the share session")))
}
