//! Fetches the cluster status.

use std::time::Duration;

use wire::pb;

use crate::context::Context;
use crate::exit::Failure;

/// Interval between status requests while waiting for the cluster to become healthy.
pub(super) const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn fetch_cluster_status(context: &Context) -> Result<pb::ClusterStatusResponse, Failure> {
    let admin = context.client()?.admin();
    Ok(admin.cluster_status(context.log_request("Admin/ClusterStatus", pb::ClusterStatusRequest {})).await?)
}
