//! Tracks the authenticated user of each connection. Limits unauthenticated connections per address, enforces
//! connection quotas, and closes connections whose credentials are no longer valid.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use engine::security::{HostPattern, QuotaKind, Quotas};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;

use crate::access::quota_usage::quota_exceeded;
use crate::access::request_context::AuthenticatedUser;

/// Retry delay reported to a client that exceeds its connection quota.
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

type ConnectionCountsByKey<K> = Arc<Mutex<BTreeMap<K, u32>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One of a limited number of connection slots for a key. Released on drop.
struct ConnectionSlot<K: Ord> {
    counts: ConnectionCountsByKey<K>,
    key: K,
}

impl<K: Ord + Clone> ConnectionSlot<K> {
    fn try_acquire(counts: &ConnectionCountsByKey<K>, key: K, limit: u32) -> Option<Self> {
        let mut in_use = lock(counts);
        let count = in_use.get(&key).copied().unwrap_or_default();
        if count >= limit {
            return None;
        }
        in_use.insert(key.clone(), count + 1);
        drop(in_use);
        Some(Self { counts: counts.clone(), key })
    }
}

impl<K: Ord> Drop for ConnectionSlot<K> {
    fn drop(&mut self) {
        let mut in_use = lock(&self.counts);
        match in_use.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = in_use.remove(&self.key),
        }
    }
}

/// Registry of open connections, with counts per address, user and client ID.
#[derive(Default)]
pub(crate) struct OpenConnectionRegistry {
    /// Proxies whose `X-Forwarded-For` header is trusted.
    trusted_proxies: Vec<HostPattern>,
    unauthenticated: ConnectionCountsByKey<IpAddr>,
    quota_counts: ConnectionCountsByKey<(QuotaKind, String)>,
    open: Mutex<BTreeMap<u64, Weak<ConnectionAuth>>>,
    next_id: AtomicU64,
}

impl fmt::Debug for OpenConnectionRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenConnections")
    }
}

/// The authentication state of one client connection.
pub struct ConnectionAuth {
    id: u64,
    registry: Arc<OpenConnectionRegistry>,
    identity: Mutex<ConnectionIdentity>,
    revoked: CancellationToken,
}

#[derive(Default)]
struct ConnectionIdentity {
    user: Option<Arc<AuthenticatedUser>>,
    /// True if the credentials were invalid at the previous check.
    is_invalid: bool,
    /// True while the connection is idle and the next request will carry its own credentials.
    is_idle: bool,
    client_id: String,
    /// Held until the client has authenticated.
    unauthenticated_slot: Option<ConnectionSlot<IpAddr>>,
    user_slot: Option<ConnectionSlot<(QuotaKind, String)>>,
    client_slot: Option<ConnectionSlot<(QuotaKind, String)>>,
}

impl fmt::Debug for ConnectionAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({})", self.id)
    }
}

impl Drop for ConnectionAuth {
    fn drop(&mut self) {
        lock(&self.registry.open).remove(&self.id);
    }
}

impl OpenConnectionRegistry {
    /// Creates an empty registry. `proxies` lists the addresses and networks of trusted proxies, as
    /// configured.
    pub(crate) fn new(proxies: &[String]) -> Self {
        let proxies = proxies.iter().filter_map(|text| HostPattern::parse(text).ok()).collect();
        Self { trusted_proxies: proxies, ..Self::default() }
    }

    /// Closes the connections that are open now, after `delay`.
    pub(crate) async fn close_current_after(&self, delay: std::time::Duration) {
        let current: Vec<_> = lock(&self.open).values().cloned().collect();
        tokio::time::sleep(delay).await;
        current.iter().filter_map(Weak::upgrade).for_each(|connection| connection.revoked.cancel());
    }

    pub(crate) fn is_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|proxies| proxies.matches(Some(address)))
    }

    /// Registers a new connection. Returns `None` if `address` already has `max_unauthenticated`
    /// unauthenticated connections.
    pub(crate) fn register(
        self: &Arc<Self>,
        address: IpAddr,
        max_unauthenticated: Option<u32>,
    ) -> Option<Arc<ConnectionAuth>> {
        let unauthenticated_slot = match max_unauthenticated {
            Some(limit) => Some(ConnectionSlot::try_acquire(&self.unauthenticated, address, limit)?),
            None => None,
        };
        let connection = Arc::new(ConnectionAuth {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            registry: self.clone(),
            identity: Mutex::new(ConnectionIdentity {
                unauthenticated_slot,
                ..ConnectionIdentity::default()
            }),
            revoked: CancellationToken::new(),
        });
        lock(&self.open).insert(connection.id, Arc::downgrade(&connection));
        Some(connection)
    }

    /// Closes connections whose most recent credentials fail `is_valid` in two consecutive calls.
    pub(crate) fn close_invalid(&self, is_valid: impl Fn(&AuthenticatedUser) -> bool) {
        let open: Vec<Arc<ConnectionAuth>> = lock(&self.open).values().filter_map(Weak::upgrade).collect();
        for connection in open {
            let mut identity = lock(&connection.identity);
            let is_invalid =
                !identity.is_idle && identity.user.as_ref().is_some_and(|login| !is_valid(login));
            // Wait for a second check: the response to a user who just changed their own password may still
            // be in flight.
            if std::mem::replace(&mut identity.is_invalid, is_invalid) && is_invalid {
                connection.revoked.cancel();
            }
        }
    }

    /// Closes all connections except the `count` oldest.
    pub(crate) fn close_all_but_oldest(&self, count: usize) {
        // Dropping the last reference to a connection locks the registry, so the lock is released first.
        let newest: Vec<_> = lock(&self.open).values().skip(count).cloned().collect();
        newest.iter().filter_map(Weak::upgrade).for_each(|connection| connection.revoked.cancel());
    }
}

impl ConnectionAuth {
    /// The client's address: the TCP peer or, if that is a trusted proxy, the address it reports in
    /// `X-Forwarded-For`. Each proxy appends its own client, so the header is read from the right. Entries
    /// before the first untrusted address may be forged.
    #[must_use]
    pub fn client_address(&self, from: IpAddr, forwarded_for: &str) -> IpAddr {
        let mut client = from;
        for hop in forwarded_for.rsplit(',').map(str::trim) {
            let address = hop.parse().or_else(|_| hop.parse().map(|with_port: SocketAddr| with_port.ip()));
            match address {
                Ok(address) if self.registry.is_proxy(client) => client = address,
                _ => break,
            }
        }
        client
    }

    /// A token that is cancelled when the connection must close, because its credentials are no longer valid, a
    /// replica needs its file descriptor, or other clients need the memory of its unread responses.
    #[must_use]
    pub fn revocation_token(&self) -> CancellationToken {
        self.revoked.clone()
    }

    /// Marks the connection as idle until the next request, which carries its own credentials. An idle
    /// connection stays open when its last credentials expire, because closing it could race with a new
    /// request.
    pub fn mark_idle(&self) {
        lock(&self.identity).is_idle = true;
    }

    /// Records the user and client ID that are using the connection. Returns true if the user has changed.
    ///
    /// # Errors
    /// `QuotaExceeded` if the user or the client has too many connections.
    pub(crate) fn set_identity(
        &self,
        login: Option<&Arc<AuthenticatedUser>>,
        client_id: &str,
        quotas: &Quotas,
    ) -> Result<bool, ApiError> {
        let mut identity = lock(&self.identity);
        identity.is_idle = false;
        if !quotas.is_empty() && (identity.client_id != client_id || identity.client_slot.is_none()) {
            identity.client_slot = None;
            identity.client_slot = self.acquire_slot(QuotaKind::Client, client_id, quotas)?;
            client_id.clone_into(&mut identity.client_id);
        }
        let Some(login) = login else { return Ok(false) };
        let previous = identity.user.as_ref();
        let is_new = previous.is_none_or(|previous| !Arc::ptr_eq(previous, login) && **previous != **login);
        let user_changed = previous.is_none_or(|previous| previous.name != login.name);
        if user_changed || !quotas.is_empty() && identity.user_slot.is_none() {
            identity.user_slot = None;
            let name = login.quota_name(quotas, client_id, |quota| quota.connections.is_some());
            identity.user_slot = self.acquire_slot(QuotaKind::User, name, quotas)?;
        }
        if is_new {
            identity.user = Some(login.clone());
            identity.unauthenticated_slot = None;
        }
        Ok(user_changed)
    }

    fn acquire_slot(
        &self,
        kind: QuotaKind,
        name: &str,
        quotas: &Quotas,
    ) -> Result<Option<ConnectionSlot<(QuotaKind, String)>>, ApiError> {
        let Some(limit) = quotas.resolve(kind, name, |quota| quota.connections) else { return Ok(None) };
        let slot = ConnectionSlot::try_acquire(&self.registry.quota_counts, (kind, name.to_owned()), limit);
        slot.map(Some).ok_or_else(|| quota_exceeded(kind, name, "connections", RETRY_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AuthMethod;
    use engine::security::Quota;

    fn login(name: &str) -> Arc<AuthenticatedUser> {
        Arc::new(AuthenticatedUser {
            name: name.into(),
            auth_method: AuthMethod::Certificate,
            expires_ms: None,
            roles: Vec::new(),
        })
    }

    #[test]
    fn unauthenticated_connections_are_limited_per_address_until_login() {
        let open = Arc::new(OpenConnectionRegistry::default());
        let [address_a, address_b] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let first = open.register(address_a, Some(1)).unwrap();
        assert!(open.register(address_a, Some(1)).is_none() && open.register(address_b, Some(1)).is_some());
        assert!(first.set_identity(Some(&login("alice")), "", &Quotas::default()).unwrap());
        let second = open.register(address_a, Some(1)).unwrap();
        assert!(open.register(address_a, Some(1)).is_none());
        drop((first, second));
        assert!(lock(&open.unauthenticated).is_empty() && lock(&open.open).is_empty());
    }

    #[test]
    fn forwarded_for_is_honored_only_from_trusted_proxies() {
        let proxies = ["10.0.0.0/24".to_owned(), "fd00::1".to_owned()];
        let connection =
            Arc::new(OpenConnectionRegistry::new(&proxies)).register([10, 0, 0, 1].into(), None).unwrap();
        let client =
            |from: &str, header| connection.client_address(from.parse().unwrap(), header).to_string();
        assert_eq!(client("10.0.0.1", "6.6.6.6, 1.2.3.4"), "1.2.3.4", "the first entry is client-supplied");
        assert_eq!(client("10.0.0.1", "6.6.6.6, 1.2.3.4, 10.0.0.2"), "1.2.3.4", "two proxies");
        assert_eq!(client("fd00::1", "[2001:db8::7]:4711"), "2001:db8::7");
        assert_eq!(client("10.0.0.1", "1.2.3.4:80"), "1.2.3.4");
        assert_eq!(client("1.2.3.4", "10.9.9.9"), "1.2.3.4", "the header is ignored from untrusted peers");
        for unusable in ["", "unknown", "6.6.6.6, unknown"] {
            assert_eq!(client("10.0.0.1", unusable), "10.0.0.1", "{unusable}");
        }
    }

    #[test]
    fn connection_closes_when_its_latest_credentials_become_invalid() {
        let open = Arc::new(OpenConnectionRegistry::default());
        let [first, second, anonymous] = [(); 3].map(|()| open.register([10, 0, 0, 1].into(), None).unwrap());
        let quotas = Quotas::default();
        assert!(first.set_identity(Some(&login("alice")), "", &quotas).unwrap());
        assert!(!first.set_identity(Some(&login("alice")), "", &quotas).unwrap());
        assert!(second.set_identity(Some(&login("alice")), "", &quotas).unwrap());
        assert!(second.set_identity(Some(&login("bob")), "", &quotas).unwrap());
        open.close_invalid(|login| login.name != "alice");
        assert!(!first.revocation_token().is_cancelled(), "closed only on the second check");
        open.close_invalid(|login| login.name != "alice");
        let revoked =
            [&first, &second, &anonymous].map(|connection| connection.revocation_token().is_cancelled());
        assert_eq!(revoked, [true, false, false]);
        second.mark_idle();
        (0..2).for_each(|_| open.close_invalid(|_| false));
        assert!(!second.revocation_token().is_cancelled(), "an idle connection stays open");
        assert!(!second.set_identity(Some(&login("bob")), "", &quotas).unwrap());
        (0..2).for_each(|_| open.close_invalid(|_| false));
        assert!(second.revocation_token().is_cancelled());
    }

    #[test]
    fn user_connection_quota_is_enforced() {
        let open = Arc::new(OpenConnectionRegistry::default());
        let mut quotas = Quotas::default();
        quotas.insert(Quota {
            kind: QuotaKind::User,
            name: "alice".into(),
            produced: None,
            fetched: None,
            requests: None,
            connections: Some(1),
            request_time_us: None,
        });
        let [first, second] = [(); 2].map(|()| open.register([10, 0, 0, 1].into(), None).unwrap());
        for _ in 0..2 {
            assert!(first.set_identity(Some(&login("alice")), "", &quotas).is_ok());
            assert!(second.set_identity(Some(&login("alice")), "", &quotas).is_err());
        }
        assert!(second.set_identity(Some(&login("bob")), "", &quotas).is_ok());
        drop(first);
        assert!(second.set_identity(Some(&login("alice")), "", &quotas).is_ok());
        drop(second);
        assert!(lock(&open.quota_counts).is_empty());
    }
}
