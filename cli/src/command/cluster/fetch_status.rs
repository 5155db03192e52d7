//! Fetches the cluster status.

use std::time::Duration;

use wire::pb;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Interval between status requests while waiting for the cluster to become healthy.
pub(super) const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn fetch_cluster_status(
    context: &CommandContext,
) -> Result<pb::ClusterStatusResponse, CommandFailure> {
    let admin = context.client()?.admin();
    Ok(admin.cluster_status(context.log_request("Admin/ClusterStatus", pb::ClusterStatusRequest {})).await?)
}
