//! Fetches the cluster status.

use std::time::Duration;

use wire::pb;

use crate::context::Context;
use crate::exit::Failure;

/// Interval between status requests while waiting for the cluster to become healthy.
pub(super) const HEALTH_PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn ask(context: &Context) -> Result<pb::ClusterStatusResponse, Failure> {
    let admin = context.client()?.admin();
    Ok(admin.cluster_status(context.call("Admin/ClusterStatus", pb::ClusterStatusRequest {})).await?)
}
