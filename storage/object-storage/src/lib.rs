//! Object storage for backups and tiered storage: an S3 bucket or a directory behind the [`ObjectStore`] trait.
//!
//! **Invariants:** no address is contacted unless the caller or the environment configures it, and errors
//! contain no secrets.
//!
//! Buckets and directories use the operating system's clock, network and files, so the simulator injects its
//! own store.

mod aws_credential_provider;
mod aws_endpoints;
mod aws_profile;
mod aws_xml;
mod bucket_settings;
mod http_client;
mod local_directory_store;
mod location;
mod memory_store;
#[cfg(test)]
mod mock_http_server;
mod options;
mod s3;
mod sigv4;
mod store;

pub use aws_xml::fuzz_response;
pub use bucket_settings::BucketSettings;
pub use http_client::{HttpAttemptError, HttpClient};
pub use location::StoreLocation;
pub use memory_store::MemoryStore;
pub use options::StoreOptions;
pub use store::{FileEntry, ObjectStore, StoreError};
