//! The code that the outgoing requests of brokers and of `altair-cli` share: proxy settings, trusted root
//! certificates and a pooled HTTP client. Callers set their own deadlines, size limits and retries.

mod blocking_limiter;
mod pooled_client;
mod proxy;
mod trust_store;

pub use blocking_limiter::BlockingLimiter;
pub use pooled_client::{PooledClient, build_client, format_error_chain};
pub use proxy::{HttpProxy, InvalidProxyUrl};
pub use trust_store::TrustStore;
