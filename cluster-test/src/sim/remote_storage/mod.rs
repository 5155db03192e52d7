//! Remote storage for runs with `--tiered`: the bucket, each broker's faulty connection to it, and the invariants
//! that relate the objects to the partitions' lists of remote segments.

mod bucket;
mod checker;
mod plan;
mod store_client;

pub(super) use bucket::{ActiveStoreFault, SimBucket};
pub(super) use checker::{PLAINTEXT_MARKER, RemoteLogState};
pub(super) use plan::RemoteStoragePlan;
pub(super) use store_client::SimStoreClient;
