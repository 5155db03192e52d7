//! A user's implementation of a gRPC service must compile with every later version of the schema.
//!
//! An associated type cannot have a default, so a streaming method needs a new service. Never add a type below.

use altair_wire::pb;
use futures::FutureExt as _;
use futures::stream::Empty;
use tonic::{Code, Request, Status};

/// Implements only what each trait requires.
struct MinimalServer;

impl pb::admin_server::Admin for MinimalServer {}
impl pb::backup_server::Backup for MinimalServer {}
impl pb::crons_server::Crons for MinimalServer {}
impl pb::groups_server::Groups for MinimalServer {}
impl pb::key_listing_server::KeyListing for MinimalServer {}
impl pb::mirror_replication_server::MirrorReplication for MinimalServer {}
impl pb::mirrors_server::Mirrors for MinimalServer {}
impl pb::provisioning_server::Provisioning for MinimalServer {}
impl pb::schemas_server::Schemas for MinimalServer {}
impl pb::scrubs_server::Scrubs for MinimalServer {}
impl pb::security_server::Security for MinimalServer {}
impl pb::transactions_server::Transactions for MinimalServer {}

impl pb::broker_server::Broker for MinimalServer {
    type ProduceStreamStream = Empty<Result<pb::ProduceResponse, Status>>;
    type FetchStreamStream = Empty<Result<pb::FetchResponse, Status>>;
}

impl pb::key_batches_server::KeyBatches for MinimalServer {
    type RunKeyBatchStream = Empty<Result<pb::KeyOperationResult, Status>>;
}

impl pb::queues_server::Queues for MinimalServer {
    type ReceiveStreamStream = Empty<Result<pb::ReceiveResponse, Status>>;
}

#[test]
fn method_without_an_implementation_returns_unimplemented() {
    let request = Request::new(pb::ExportUsersRequest::default());
    let response = pb::backup_server::Backup::export_users(&MinimalServer, request).now_or_never().unwrap();
    assert_eq!(response.unwrap_err().code(), Code::Unimplemented);
}
