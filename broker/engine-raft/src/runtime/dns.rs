//! Resolves host names.
//!
//! The system resolver blocks until the name servers respond. Each lookup therefore runs on its own thread
//! rather than on the disk I/O threads, and concurrent requests for the same name share one lookup.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};

use disk::locked;
use futures::FutureExt;
use futures::future::Shared;
use tokio::sync::oneshot;

/// The result of a lookup. The error is a kind and a message, because `io::Error` cannot be cloned for
/// several callers.
type LookupResult = Result<Arc<[SocketAddr]>, (io::ErrorKind, String)>;
type ResolveFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves names, with at most one lookup per name at a time; cheap to clone.
#[derive(Clone)]
pub(super) struct DnsResolver(Arc<ResolverState>);

struct ResolverState {
    resolve: Box<ResolveFn>,
    /// Lookups in progress, by name. **Invariant:** there is one thread per entry. The number of entries is
    /// bounded by the number of peers plus the webhook endpoints being resolved at the same time.
    in_flight: Mutex<BTreeMap<String, Shared<oneshot::Receiver<LookupResult>>>>,
}

impl Default for DnsResolver {
    fn default() -> Self {
        Self::new(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for DnsResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(locked(&self.0.in_flight).keys()).finish()
    }
}

impl DnsResolver {
    fn new(resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(ResolverState { resolve: Box::new(resolve), in_flight: Mutex::default() }))
    }

    /// Resolves `host:port` to its socket addresses.
    ///
    /// # Errors
    /// Returns the system resolver's error.
    ///
    /// # Cancel safety
    /// Safe: the lookup continues, and the next call joins it.
    pub(super) async fn addresses(&self, name: &str) -> io::Result<Arc<[SocketAddr]>> {
        if let Ok(address) = name.parse::<SocketAddr>() {
            return Ok(Arc::new([address]));
        }
        match self.lookup(name)?.await {
            Ok(result) => result.map_err(|(kind, message)| {
                io::Error::new(kind, format!("failed to resolve {name}: {message}"))
            }),
            Err(_ended) => {
                Err(io::Error::other(format!("failed to resolve {name}: the lookup ended without a result")))
            }
        }
    }

    fn lookup(&self, name: &str) -> io::Result<Shared<oneshot::Receiver<LookupResult>>> {
        let mut in_flight = locked(&self.0.in_flight);
        if let Some(lookup) = in_flight.get(name) {
            return Ok(lookup.clone());
        }
        let (sender, lookup) = oneshot::channel();
        let lookup = lookup.shared();
        let (inner, owned_name) = (Arc::clone(&self.0), name.to_owned());
        std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let result = (inner.resolve)(&owned_name);
            // Removed before the result is sent: later callers start a new lookup.
            locked(&inner.in_flight).remove(&owned_name);
            // All callers may have been cancelled.
            let _ = sender.send(result.map(Arc::from).map_err(|error| (error.kind(), error.to_string())));
        })?;
        in_flight.insert(name.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    /// Goal: a hanging resolver uses one thread per name, however often the name is requested, and does not
    /// delay other names. Method: a resolver that blocks until the test releases it.
    #[tokio::test]
    async fn slow_lookup_is_shared_and_does_not_block_other_names() {
        let lookups = Arc::new(AtomicUsize::new(0));
        let (release, released) = mpsc::channel::<()>();
        let (started, has_started) = mpsc::channel();
        let (counter, released) = (Arc::clone(&lookups), Mutex::new(released));
        let resolver = DnsResolver::new(move |name| {
            counter.fetch_add(1, Ordering::SeqCst);
            if name.starts_with("slow") {
                started.send(()).unwrap();
                // Blocks until the test releases it.
                let _ended = released.lock().unwrap().recv();
            }
            Ok(vec!["10.0.0.1:7500".parse().unwrap()])
        });
        for _ in 0..50 {
            let slow = tokio::time::timeout(Duration::from_millis(1), resolver.addresses("slow.test:7500"));
            assert!(slow.await.is_err());
        }
        // The thread of the slow lookup may not have run yet.
        has_started.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(resolver.addresses("fast.test:7500").await.unwrap().len(), 1);
        assert_eq!(lookups.load(Ordering::SeqCst), 2);
        drop(release);
        assert_eq!(resolver.addresses("slow.test:7500").await.unwrap().len(), 1);
        assert_eq!(resolver.addresses("127.0.0.1:1").await.unwrap().len(), 1);
        assert!(lookups.load(Ordering::SeqCst) <= 3, "an IP address needs no lookup");
    }

    #[tokio::test]
    async fn lookup_failure_includes_system_error() {
        let resolver = DnsResolver::new(|_| Err(io::Error::new(io::ErrorKind::NotFound, "no such host")));
        let error = resolver.addresses("nobody.test:1").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(error.to_string(), "failed to resolve nobody.test:1: no such host");
    }
}
