//! Resolves relative times such as "15 minutes ago" against the cluster's clock instead of the local clock.

use client::{Client, ClientError, Clock};
use wire::pb;
use wire::place::LogPosition;

/// Returns the cluster time in Unix milliseconds. Falls back to the local clock if the brokers do not report
/// a time.
pub(crate) async fn now_ms(client: &Client) -> Result<i64, ClientError> {
    let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await?;
    Ok(if status.time_ms == 0 { Clock::system().now_ms() } else { status.time_ms })
}

/// Returns the time `ms` milliseconds before the cluster time, in Unix milliseconds.
pub(crate) async fn ago(client: &Client, ms: u64) -> Result<i64, ClientError> {
    Ok(now_ms(client).await?.saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX)))
}

/// Resolves an absolute or relative time argument to Unix milliseconds.
pub(crate) async fn resolve(client: &Client, time: Option<LogPosition>) -> Result<Option<i64>, ClientError> {
    Ok(match time {
        Some(LogPosition::Time(ms)) => Some(ms),
        Some(LogPosition::Ago(ms)) => Some(ago(client, ms).await?),
        _ => None,
    })
}
