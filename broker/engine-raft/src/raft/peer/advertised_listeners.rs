//! A broker's advertised listeners: its client addresses by listener name. A client that is redirected to
//! another broker receives the address of that broker's listener with the same name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wire::collect_map::CollectMap;

/// Name of the gRPC listener.
pub const GRPC_LISTENER: &str = "grpc";
/// Name of the HTTP listener.
pub const HTTP_LISTENER: &str = "http";

/// Client addresses (`host:port`) by listener name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvertisedListeners(BTreeMap<String, String>);

impl AdvertisedListeners {
    /// Returns the address of the listener called `name`, or `None` if the broker has no such listener.
    #[must_use]
    pub fn address(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Iterates over the `(name, address)` pairs, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, address)| (name.as_str(), address.as_str()))
    }
}

/// Collects listeners, skipping those with an empty address.
impl<N: Into<String>, A: Into<String>> FromIterator<(N, A)> for AdvertisedListeners {
    fn from_iter<T: IntoIterator<Item = (N, A)>>(listeners: T) -> Self {
        let named = listeners.into_iter().map(|(name, address)| (name.into(), address.into()));
        Self(named.filter(|(_, address): &(String, String)| !address.is_empty()).collect_map())
    }
}
