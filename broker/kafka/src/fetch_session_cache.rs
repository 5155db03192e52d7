//! Stores the incremental fetch sessions (KIP-227) of a listener, within limits that bound their memory.
//!
//! A session belongs to one connection and its principal. A consumer that has no session, or has lost it, sends a
//! full fetch, so no limit prevents it from reading.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{FetchSessionMetrics, Principal};
use tokio::time::Instant;
use wire::limits::TOPIC_NAME_LEN_MAX;

use crate::fetch_session::FetchSession;

/// The session ID of a fetch without a session.
pub(crate) const NO_SESSION: i32 = 0;
pub(crate) const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_FETCH_SESSION_EPOCH: i16 = 71;
const FETCH_SESSION_TOPIC_ID_ERROR: i16 = 106;

/// Maximum number of sessions of one connection. A consumer needs one.
const MAX_CONNECTION_SESSIONS: usize = 4;
/// Maximum number of partitions in one session, and in all sessions of a listener. Each needs up to about 1 KiB.
const MAX_SESSION_PARTITIONS: usize = 10_000;
const MAX_TOTAL_PARTITIONS: usize = 100_000;
/// A full cache evicts only sessions that have been unused for this long, so that active consumers do not evict
/// each other in turn.
const MIN_EVICTION_AGE: Duration = Duration::from_secs(120);
/// Minimum time between two scans of a full cache. A consumer without a session requests one in every fetch.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// The ID of a [`FetchSessionOwner`], and a session ID.
type SessionKey = (u64, i32);

/// The fetch sessions of a listener.
#[derive(Debug, Default)]
pub(crate) struct FetchSessionCache(Mutex<SessionTable>);

#[derive(Debug, Default)]
struct SessionTable {
    sessions: BTreeMap<SessionKey, CachedSession>,
    partition_count: usize,
    last_owner: u64,
    last_session_id: i32,
    next_eviction: Option<Instant>,
}

#[derive(Debug)]
struct CachedSession {
    principal: Principal,
    uses_topic_ids: bool,
    next_epoch: i32,
    partition_count: usize,
    last_used: Instant,
    /// `None` while a request uses the session.
    session: Option<FetchSession>,
}

/// A connection's access to the cache. Dropping it closes the connection's sessions.
#[derive(Debug)]
pub(crate) struct FetchSessionOwner {
    cache: Arc<FetchSessionCache>,
    id: u64,
    metrics: FetchSessionMetrics,
}

impl FetchSessionCache {
    fn lock(&self) -> MutexGuard<'_, SessionTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FetchSessionOwner {
    pub(crate) fn new(cache: Arc<FetchSessionCache>, metrics: FetchSessionMetrics) -> Self {
        let mut table = cache.lock();
        table.last_owner += 1;
        let id = table.last_owner;
        drop(table);
        Self { cache, id, metrics }
    }

    /// Opens a session that the caller has checked out. Returns its ID, or [`NO_SESSION`] if it exceeds a limit.
    pub(crate) fn open(&self, principal: &Principal, uses_topic_ids: bool, session: &FetchSession) -> i32 {
        let mut table = self.cache.lock();
        let owned = table.sessions.range(self.keys());
        let oldest = owned.clone().min_by_key(|(_, cached)| cached.last_used).map(|(key, _)| *key);
        if owned.count() >= MAX_CONNECTION_SESSIONS
            && let Some(key) = oldest
        {
            self.remove(&mut table, key);
            self.metrics.evictions.inc();
        }
        let id = table.last_session_id.checked_add(1).unwrap_or(1);
        table.last_session_id = id;
        // The ID can be in use after it has wrapped around.
        self.remove(&mut table, (self.id, id));
        let cached = CachedSession {
            principal: principal.clone(),
            uses_topic_ids,
            next_epoch: 1,
            partition_count: 0,
            last_used: Instant::now(),
            session: None,
        };
        table.sessions.insert((self.id, id), cached);
        self.metrics.sessions.inc();
        drop(table);
        if self.reserve(id, session) { id } else { NO_SESSION }
    }

    /// Takes a session for one request and advances its epoch, or returns a Kafka error code.
    pub(crate) fn check_out(
        &self,
        (id, epoch): (i32, i32),
        principal: &Principal,
        uses_topic_ids: bool,
    ) -> Result<FetchSession, i16> {
        let mut table = self.cache.lock();
        let cached = table.sessions.get_mut(&(self.id, id)).filter(|cached| cached.principal == *principal);
        let cached = cached.ok_or(FETCH_SESSION_ID_NOT_FOUND)?;
        if cached.next_epoch != epoch {
            return Err(INVALID_FETCH_SESSION_EPOCH);
        }
        if cached.uses_topic_ids != uses_topic_ids {
            return Err(FETCH_SESSION_TOPIC_ID_ERROR);
        }
        cached.next_epoch = epoch.checked_add(1).unwrap_or(1);
        cached.session.take().ok_or(FETCH_SESSION_ID_NOT_FOUND)
    }

    /// Reserves capacity for the partitions of a checked-out session. If they exceed a limit, closes the session and
    /// returns false.
    pub(crate) fn reserve(&self, id: i32, session: &FetchSession) -> bool {
        let count = session.partitions.len();
        let is_cacheable = count <= MAX_SESSION_PARTITIONS
            && session.partitions.iter().all(|partition| partition.key.1.name.len() <= TOPIC_NAME_LEN_MAX);
        let mut table = self.cache.lock();
        let Some(cached) = table.sessions.get_mut(&(self.id, id)) else { return false };
        let previous = std::mem::replace(&mut cached.partition_count, count);
        table.partition_count = table.partition_count - previous + count;
        self.metrics.partitions.inc_by(to_gauge(count) - to_gauge(previous));
        if is_cacheable && table.partition_count > MAX_TOTAL_PARTITIONS {
            self.evict_unused(&mut table);
        }
        let fits = is_cacheable && table.partition_count <= MAX_TOTAL_PARTITIONS;
        if !fits {
            self.remove(&mut table, (self.id, id));
            self.metrics.rejections.inc();
        }
        fits
    }

    /// Stores a checked-out session for the next request.
    pub(crate) fn check_in(&self, id: i32, session: FetchSession) {
        if let Some(cached) = self.cache.lock().sessions.get_mut(&(self.id, id)) {
            (cached.session, cached.last_used) = (Some(session), Instant::now());
        }
    }

    pub(crate) fn close(&self, id: i32) {
        self.remove(&mut self.cache.lock(), (self.id, id));
    }

    fn keys(&self) -> RangeInclusive<SessionKey> {
        (self.id, i32::MIN)..=(self.id, i32::MAX)
    }

    fn evict_unused(&self, table: &mut SessionTable) {
        let now = Instant::now();
        if table.next_eviction.is_some_and(|next| now < next) {
            return;
        }
        table.next_eviction = Some(now + EVICTION_INTERVAL);
        let is_unused =
            |cached: &CachedSession| cached.session.is_some() && now >= cached.last_used + MIN_EVICTION_AGE;
        let unused: Vec<SessionKey> =
            table.sessions.iter().filter(|(_, cached)| is_unused(cached)).map(|(key, _)| *key).collect();
        for key in unused {
            self.remove(table, key);
            self.metrics.evictions.inc();
        }
    }

    fn remove(&self, table: &mut SessionTable, key: SessionKey) {
        if let Some(cached) = table.sessions.remove(&key) {
            table.partition_count -= cached.partition_count;
            self.metrics.partitions.dec_by(to_gauge(cached.partition_count));
            self.metrics.sessions.dec();
        }
    }
}

impl Drop for FetchSessionOwner {
    fn drop(&mut self) {
        let mut table = self.cache.lock();
        let owned: Vec<SessionKey> = table.sessions.range(self.keys()).map(|(key, _)| *key).collect();
        owned.into_iter().for_each(|key| self.remove(&mut table, key));
    }
}

fn to_gauge(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch_session::{FetchTopicKey, SessionPartition};

    const USER: &Principal = &Principal::Anonymous;

    fn connections<const N: usize>() -> ([FetchSessionOwner; N], FetchSessionMetrics) {
        let (cache, metrics) = (Arc::<FetchSessionCache>::default(), FetchSessionMetrics::default());
        ([(); N].map(|()| FetchSessionOwner::new(cache.clone(), metrics.clone())), metrics)
    }

    fn session(count: usize) -> FetchSession {
        FetchSession {
            partitions: (0..count).map(|_| SessionPartition::default()).collect(),
            ..Default::default()
        }
    }

    fn open(owner: &FetchSessionOwner, count: usize) -> i32 {
        let session = session(count);
        let id = owner.open(USER, true, &session);
        owner.check_in(id, session);
        id
    }

    #[test]
    fn session_belongs_to_its_connection_and_principal() {
        let ([owner, other], metrics) = connections();
        let id = open(&owner, 3);
        assert_eq!(other.check_out((id, 1), USER, true).err(), Some(FETCH_SESSION_ID_NOT_FOUND));
        assert_eq!(
            owner.check_out((id, 1), &Principal::Broker, true).err(),
            Some(FETCH_SESSION_ID_NOT_FOUND)
        );
        other.close(id);
        drop(other);
        assert_eq!(owner.check_out((id, 1), USER, true).unwrap().partitions.len(), 3);
        assert_eq!((metrics.sessions.get(), metrics.partitions.get()), (1, 3));
        drop(owner);
        assert_eq!((metrics.sessions.get(), metrics.partitions.get()), (0, 0));
    }

    #[test]
    fn one_connection_has_bounded_memory() {
        let ([owner], metrics) = connections();
        let mut long_name = session(1);
        long_name.partitions[0].key.1 =
            Arc::new(FetchTopicKey { name: "x".repeat(300), ..Default::default() });
        assert_eq!(owner.open(USER, false, &long_name), NO_SESSION);
        let ids = [1; MAX_CONNECTION_SESSIONS + 1].map(|count| open(&owner, count));
        assert_eq!(
            ids.map(|id| owner.check_out((id, 1), USER, true).is_ok()),
            [false, true, true, true, true]
        );
        assert!(!owner.reserve(ids[1], &session(MAX_SESSION_PARTITIONS + 1)));
        assert_eq!((metrics.partitions.get(), metrics.evictions.get(), metrics.rejections.get()), (3, 1, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn full_cache_evicts_only_unused_sessions() {
        let (owners, metrics) = connections::<{ MAX_TOTAL_PARTITIONS / MAX_SESSION_PARTITIONS }>();
        let ids = owners.each_ref().map(|owner| open(owner, MAX_SESSION_PARTITIONS));
        assert_eq!(open(&owners[0], 1), NO_SESSION);
        let _long_polling = owners[0].check_out((ids[0], 1), USER, true).unwrap();
        tokio::time::advance(MIN_EVICTION_AGE).await;
        owners[1].check_in(ids[1], owners[1].check_out((ids[1], 1), USER, true).unwrap());
        assert_ne!(open(&owners[0], 1), NO_SESSION);
        assert_eq!((metrics.sessions.get(), metrics.evictions.get()), (3, 8));
    }
}
