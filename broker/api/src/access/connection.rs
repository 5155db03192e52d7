//! Tracks the authenticated user of each connection. Limits unauthenticated connections per address, enforces
//! connection quotas, and closes connections whose credentials are no longer valid.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use engine::security::{Hosts, QuotaKind, Quotas};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;

use crate::access::context::Login;
use crate::access::usage::exceeded;

/// Retry delay reported to a client that exceeds its connection quota.
const AGAIN_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

type Counts<K> = Arc<Mutex<BTreeMap<K, u32>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One of a limited number of connection slots for a key. Released on drop.
struct Place<K: Ord> {
    counts: Counts<K>,
    key: K,
}

impl<K: Ord + Clone> Place<K> {
    fn take(counts: &Counts<K>, key: K, most: u32) -> Option<Self> {
        let mut taken = lock(counts);
        let count = taken.get(&key).copied().unwrap_or_default();
        if count >= most {
            return None;
        }
        taken.insert(key.clone(), count + 1);
        drop(taken);
        Some(Self { counts: counts.clone(), key })
    }
}

impl<K: Ord> Drop for Place<K> {
    fn drop(&mut self) {
        let mut taken = lock(&self.counts);
        match taken.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = taken.remove(&self.key),
        }
    }
}

/// Registry of open connections, with counts per address, user and client ID.
#[derive(Default)]
pub(crate) struct OpenConnections {
    /// Proxies whose `X-Forwarded-For` header is trusted.
    proxies: Vec<Hosts>,
    strangers: Counts<IpAddr>,
    named: Counts<(QuotaKind, String)>,
    open: Mutex<BTreeMap<u64, Weak<Connection>>>,
    next: AtomicU64,
}

impl fmt::Debug for OpenConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenConnections")
    }
}

/// The authentication state of one client connection.
pub struct Connection {
    number: u64,
    all: Arc<OpenConnections>,
    seat: Mutex<Seat>,
    ended: CancellationToken,
}

#[derive(Default)]
struct Seat {
    login: Option<Arc<Login>>,
    /// True if the credentials were invalid at the previous check.
    has_ended: bool,
    /// True while the connection is idle and the next request will carry its own credentials.
    is_resting: bool,
    client: String,
    /// Held until the client has authenticated.
    stranger: Option<Place<IpAddr>>,
    user_place: Option<Place<(QuotaKind, String)>>,
    client_place: Option<Place<(QuotaKind, String)>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({})", self.number)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        lock(&self.all.open).remove(&self.number);
    }
}

impl OpenConnections {
    /// Creates an empty registry. `proxies` lists the addresses and networks of trusted proxies, as
    /// configured.
    pub(crate) fn behind(proxies: &[String]) -> Self {
        let proxies = proxies.iter().filter_map(|text| Hosts::parse(text).ok()).collect();
        Self { proxies, ..Self::default() }
    }

    pub(crate) fn is_proxy(&self, address: IpAddr) -> bool {
        self.proxies.iter().any(|proxies| proxies.hold(Some(address)))
    }

    /// Registers a new connection. Returns `None` if `address` already has `max_unauthenticated`
    /// unauthenticated connections.
    pub(crate) fn enter(
        self: &Arc<Self>,
        address: IpAddr,
        strangers_max: Option<u32>,
    ) -> Option<Arc<Connection>> {
        let stranger = match strangers_max {
            Some(most) => Some(Place::take(&self.strangers, address, most)?),
            None => None,
        };
        let connection = Arc::new(Connection {
            number: self.next.fetch_add(1, Ordering::Relaxed),
            all: self.clone(),
            seat: Mutex::new(Seat { stranger, ..Seat::default() }),
            ended: CancellationToken::new(),
        });
        lock(&self.open).insert(connection.number, Arc::downgrade(&connection));
        Some(connection)
    }

    /// Closes connections whose most recent credentials fail `is_valid` in two consecutive calls.
    pub(crate) fn check(&self, holds: impl Fn(&Login) -> bool) {
        let open: Vec<Arc<Connection>> = lock(&self.open).values().filter_map(Weak::upgrade).collect();
        for connection in open {
            let mut seat = lock(&connection.seat);
            let has_ended = !seat.is_resting && seat.login.as_ref().is_some_and(|login| !holds(login));
            // Wait for a second check: the response to a user who just changed their own password may still
            // be in flight.
            if std::mem::replace(&mut seat.has_ended, has_ended) && has_ended {
                connection.ended.cancel();
            }
        }
    }
}

impl Connection {
    /// The client's address: the TCP peer or, if that is a trusted proxy, the address it reports in
    /// `X-Forwarded-For`. Each proxy appends its own client, so the header is read from the right. Entries
    /// before the first untrusted address may be forged.
    #[must_use]
    pub fn client(&self, from: IpAddr, forwarded_for: &str) -> IpAddr {
        let mut client = from;
        for named in forwarded_for.rsplit(',').map(str::trim) {
            let address =
                named.parse().or_else(|_| named.parse().map(|with_port: SocketAddr| with_port.ip()));
            match address {
                Ok(address) if self.all.is_proxy(client) => client = address,
                _ => break,
            }
        }
        client
    }

    /// A token that is cancelled when the connection must close because its credentials are no longer valid.
    #[must_use]
    pub fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    /// Marks the connection as idle until the next request, which carries its own credentials. An idle
    /// connection stays open when its last credentials expire, because closing it could race with a new
    /// request.
    pub fn rest(&self) {
        lock(&self.seat).is_resting = true;
    }

    /// Records the user and client ID that are using the connection. Returns true if the user has changed.
    ///
    /// # Errors
    /// `QuotaExceeded` if the user or the client has too many connections.
    pub(crate) fn seat(
        &self,
        login: Option<&Arc<Login>>,
        client: &str,
        quotas: &Quotas,
    ) -> Result<bool, ApiError> {
        let mut seat = lock(&self.seat);
        seat.is_resting = false;
        if !quotas.is_empty() && (seat.client != client || seat.client_place.is_none()) {
            seat.client_place = None;
            seat.client_place = self.place(QuotaKind::Client, client, quotas)?;
            client.clone_into(&mut seat.client);
        }
        let Some(login) = login else { return Ok(false) };
        let known = seat.login.as_ref();
        let is_new = known.is_none_or(|known| !Arc::ptr_eq(known, login) && **known != **login);
        let is_other = known.is_none_or(|known| known.name != login.name);
        if is_other || !quotas.is_empty() && seat.user_place.is_none() {
            seat.user_place = None;
            seat.user_place = self.place(QuotaKind::User, &login.name, quotas)?;
        }
        if is_new {
            seat.login = Some(login.clone());
            seat.stranger = None;
        }
        Ok(is_other)
    }

    fn place(
        &self,
        kind: QuotaKind,
        name: &str,
        quotas: &Quotas,
    ) -> Result<Option<Place<(QuotaKind, String)>>, ApiError> {
        let Some(most) = quotas.resolve(kind, name, |quota| quota.connections) else { return Ok(None) };
        let place = Place::take(&self.all.named, (kind, name.to_owned()), most);
        place.map(Some).ok_or_else(|| exceeded(kind, name, "connections", AGAIN_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proof;
    use engine::security::Quota;

    fn login(name: &str) -> Arc<Login> {
        Arc::new(Login { name: name.into(), proof: Proof::Certificate, until_ms: None, roles: Vec::new() })
    }

    #[test]
    fn strangers_are_few_for_each_address_and_make_room_once_they_log_in() {
        let open = Arc::new(OpenConnections::default());
        let [here, there] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let first = open.enter(here, Some(1)).unwrap();
        assert!(open.enter(here, Some(1)).is_none() && open.enter(there, Some(1)).is_some());
        assert!(first.seat(Some(&login("alice")), "", &Quotas::default()).unwrap());
        let second = open.enter(here, Some(1)).unwrap();
        assert!(open.enter(here, Some(1)).is_none());
        drop((first, second));
        assert!(lock(&open.strangers).is_empty() && lock(&open.open).is_empty());
    }

    #[test]
    fn only_trusted_proxies_say_for_whom_they_ask() {
        let proxies = ["10.0.0.0/24".to_owned(), "fd00::1".to_owned()];
        let connection =
            Arc::new(OpenConnections::behind(&proxies)).enter([10, 0, 0, 1].into(), None).unwrap();
        let client = |from: &str, header| connection.client(from.parse().unwrap(), header).to_string();
        assert_eq!(client("10.0.0.1", "6.6.6.6, 1.2.3.4"), "1.2.3.4", "the first entry is client-supplied");
        assert_eq!(client("10.0.0.1", "6.6.6.6, 1.2.3.4, 10.0.0.2"), "1.2.3.4", "two proxies");
        assert_eq!(client("fd00::1", "[2001:db8::7]:4711"), "2001:db8::7");
        assert_eq!(client("10.0.0.1", "1.2.3.4:80"), "1.2.3.4");
        assert_eq!(client("1.2.3.4", "10.9.9.9"), "1.2.3.4", "the header is ignored from untrusted peers");
        for nothing in ["", "unknown", "6.6.6.6, unknown"] {
            assert_eq!(client("10.0.0.1", nothing), "10.0.0.1", "{nothing}");
        }
    }

    #[test]
    fn a_connection_ends_with_its_last_login() {
        let open = Arc::new(OpenConnections::default());
        let [one, two, nobody] = [(); 3].map(|()| open.enter([10, 0, 0, 1].into(), None).unwrap());
        let quotas = Quotas::default();
        assert!(one.seat(Some(&login("alice")), "", &quotas).unwrap());
        assert!(!one.seat(Some(&login("alice")), "", &quotas).unwrap());
        assert!(two.seat(Some(&login("alice")), "", &quotas).unwrap());
        assert!(two.seat(Some(&login("bob")), "", &quotas).unwrap());
        open.check(|login| login.name != "alice");
        assert!(!one.ended().is_cancelled(), "closed only on the second check");
        open.check(|login| login.name != "alice");
        let ended = [&one, &two, &nobody].map(|connection| connection.ended().is_cancelled());
        assert_eq!(ended, [true, false, false]);
        two.rest();
        (0..2).for_each(|_| open.check(|_| false));
        assert!(!two.ended().is_cancelled(), "an idle connection stays open");
        assert!(!two.seat(Some(&login("bob")), "", &quotas).unwrap());
        (0..2).for_each(|_| open.check(|_| false));
        assert!(two.ended().is_cancelled());
    }

    #[test]
    fn a_user_has_no_more_connections_than_its_quota() {
        let open = Arc::new(OpenConnections::default());
        let mut quotas = Quotas::default();
        quotas.insert(Quota {
            kind: QuotaKind::User,
            name: "alice".into(),
            produced: None,
            fetched: None,
            requests: None,
            connections: Some(1),
        });
        let [one, two] = [(); 2].map(|()| open.enter([10, 0, 0, 1].into(), None).unwrap());
        for _ in 0..2 {
            assert!(one.seat(Some(&login("alice")), "", &quotas).is_ok());
            assert!(two.seat(Some(&login("alice")), "", &quotas).is_err());
        }
        assert!(two.seat(Some(&login("bob")), "", &quotas).is_ok());
        drop(one);
        assert!(two.seat(Some(&login("alice")), "", &quotas).is_ok());
        drop(two);
        assert!(lock(&open.named).is_empty());
    }
}
