//! A broker's part of the debug bundle: its health, metrics, settings and most recent log lines. It contains
//! neither secrets nor records.

use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::describe_brokers::unknown_broker;
use crate::{Api, BrokerSetting, HostProcessInfo, Operation, RequestContext};

/// Diagnostic information about one broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerDebugInfo {
    /// The broker's `/health` response, as JSON.
    pub health: String,
    /// The broker's `/metrics` response.
    pub metrics: String,
    /// The broker's configuration.
    pub settings: Vec<BrokerSetting>,
    /// The most recent log lines, newest last; empty if the broker does not retain any.
    pub log: String,
}

impl Api {
    /// Provides the information that only the host process has. Only the first call has an
    /// effect.
    pub fn set_process_info(&self, process: HostProcessInfo) {
        // A broker runs in a single process, so later calls can be ignored.
        let _ = self.0.process.set(process);
    }

    /// Looks into any broker.
    ///
    /// # Errors
    /// `UnknownBroker`, or an error if the broker does not respond.
    pub fn inspect_broker(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<BrokerDebugInfo, ApiError>> {
        let admitted = self.access.admit(context, Operation::InspectBroker, &[CLUSTER_RESOURCE]);
        self.access.run_admitted(admitted, self.inspect_local_or_remote(broker, false, context.deadline))
    }

    /// Returns the settings of any broker, without secrets.
    ///
    /// # Errors
    /// The same as for [`Api::inspect_broker`].
    pub fn describe_broker_settings(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<Vec<BrokerSetting>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::DescribeBrokerSettings, &[CLUSTER_RESOURCE]),
            async move { Ok(self.inspect_local_or_remote(broker, true, deadline).await?.settings) },
        )
    }

    async fn inspect_local_or_remote(
        &self,
        broker: BrokerId,
        settings_only: bool,
        deadline: Instant,
    ) -> Result<BrokerDebugInfo, ApiError> {
        if broker == self.access.broker_id {
            return Ok(self.inspect_local(settings_only).await);
        }
        if self.access.deps().metadata.image().broker(broker).is_none() {
            return Err(unknown_broker(broker));
        }
        self.request_inspection(broker, settings_only, deadline).await
    }

    /// With `settings_only`, omits the health and the metrics, which visit every replica, and the log.
    pub(crate) async fn inspect_local(&self, settings_only: bool) -> BrokerDebugInfo {
        let process = self.0.process.get().cloned().unwrap_or_default();
        if settings_only {
            return BrokerDebugInfo { settings: process.settings, ..BrokerDebugInfo::default() };
        }
        BrokerDebugInfo {
            health: self.health().await.to_json().to_string(),
            metrics: self.metrics_text().await,
            settings: process.settings,
            log: process.log.map(|log| log()).unwrap_or_default(),
        }
    }
}
