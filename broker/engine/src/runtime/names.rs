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
type Found = Result<Arc<[SocketAddr]>, (io::ErrorKind, String)>;
type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves names, with at most one lookup per name at a time; cheap to clone.
#[derive(Clone)]
pub(super) struct Names(Arc<Inner>);

struct Inner {
    resolve: Box<Resolve>,
    /// Lookups in progress, by name. **Invariant:** there is one thread per entry. The number of entries is
    /// bounded by the number of peers plus the webhook endpoints being resolved at the same time.
    under_way: Mutex<BTreeMap<String, Shared<oneshot::Receiver<Found>>>>,
}

impl Default for Names {
    fn default() -> Self {
        Self::new(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(locked(&self.0.under_way).keys()).finish()
    }
}

impl Names {
    fn new(resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner { resolve: Box::new(resolve), under_way: Mutex::default() }))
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
            Ok(found) => found
                .map_err(|(kind, what)| io::Error::new(kind, format!("failed to resolve {name}: {what}"))),
            Err(_ended) => {
                Err(io::Error::other(format!("failed to resolve {name}: the lookup ended without a result")))
            }
        }
    }

    fn lookup(&self, name: &str) -> io::Result<Shared<oneshot::Receiver<Found>>> {
        let mut under_way = locked(&self.0.under_way);
        if let Some(lookup) = under_way.get(name) {
            return Ok(lookup.clone());
        }
        let (tell, lookup) = oneshot::channel();
        let lookup = lookup.shared();
        let (inner, asked) = (Arc::clone(&self.0), name.to_owned());
        std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let found = (inner.resolve)(&asked);
            // Removed before the result is sent: later callers start a new lookup.
            locked(&inner.under_way).remove(&asked);
            // All callers may have been cancelled.
            let _ = tell.send(found.map(Arc::from).map_err(|error| (error.kind(), error.to_string())));
        })?;
        under_way.insert(name.to_owned(), lookup.clone());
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
    async fn a_name_is_looked_up_once_at_a_time_and_holds_nobody_else_up() {
        let asked = Arc::new(AtomicUsize::new(0));
        let (answer, answers) = mpsc::channel::<()>();
        let (counter, answers) = (Arc::clone(&asked), Mutex::new(answers));
        let names = Names::new(move |name| {
            counter.fetch_add(1, Ordering::SeqCst);
            if name.starts_with("slow") {
                // Blocks until the test releases it.
                let _ended = answers.lock().unwrap().recv();
            }
            Ok(vec!["10.0.0.1:7500".parse().unwrap()])
        });
        for _ in 0..50 {
            let slow = tokio::time::timeout(Duration::from_millis(1), names.addresses("slow.test:7500"));
            assert!(slow.await.is_err());
        }
        assert_eq!(names.addresses("fast.test:7500").await.unwrap().len(), 1);
        assert_eq!(asked.load(Ordering::SeqCst), 2);
        drop(answer);
        assert_eq!(names.addresses("slow.test:7500").await.unwrap().len(), 1);
        assert_eq!(names.addresses("127.0.0.1:1").await.unwrap().len(), 1);
        assert!(asked.load(Ordering::SeqCst) <= 3, "an IP address needs no lookup");
    }

    #[tokio::test]
    async fn a_name_that_is_none_is_told_with_the_systems_words() {
        let names = Names::new(|_| Err(io::Error::new(io::ErrorKind::NotFound, "no such host")));
        let error = names.addresses("nobody.test:1").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(error.to_string(), "failed to resolve nobody.test:1: no such host");
    }
}
