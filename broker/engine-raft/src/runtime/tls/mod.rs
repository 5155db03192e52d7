//! TLS for all listeners and for inter-broker connections.
//!
//! A certificate is optional for clients and required for brokers. A peer counts as a broker if its
//! certificate was issued by the cluster's CA and is valid for server authentication, so a client-only
//! certificate cannot connect to the peer listener. Only clients verify host names, because broker addresses
//! change. Certificates can be reloaded while connections are open, and new connections then use the new
//! ones.

mod certificate_log;
mod context;
mod credentials;
mod peer_network;
mod peer_trust;
mod reloader;
mod verifiers;
mod wide_trust;

pub use certificate_log::{CertificateLog, CertificateSighting};
pub use context::{
    AcceptedConnection, BrokerTlsContext, CertUserNameField, CertificateUser, TlsMode, TlsProblem,
    connect_for_health_probe,
};
pub use credentials::{CertificateExpiry, TlsCertLoadError, TlsPemContents, pem_allows_client_auth};
pub use peer_network::TlsPeerNetwork;
pub use peer_trust::CertificateReport;
pub use reloader::{TlsPeers, TlsReloader};
pub use wide_trust::WideTrust;
