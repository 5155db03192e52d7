//! What support asks for of one broker: its health, metrics and settings, and the last lines of its log. Neither secrets nor records
//! are in it.

use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::access::rights::CLUSTER;
use crate::routes::brokers::unknown_broker;
use crate::{Api, KnownSetting, Operation, Process, RequestContext};

/// A broker from within.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerInspection {
    /// The JSON of its `/health`.
    pub health: String,
    /// Its `/metrics`.
    pub metrics: String,
    /// Its configuration.
    pub settings: Vec<KnownSetting>,
    /// The last lines of its log, the newest last; empty if it keeps none.
    pub log: String,
}

impl Api {
    /// Tells what the program knows. Only the first call counts.
    pub fn set_process(&self, process: Process) {
        // A broker has one program.
        let _ = self.0.process.set(process);
    }

    /// Looks into any broker.
    ///
    /// # Errors
    /// `UnknownBroker`, or that the broker does not answer.
    pub fn inspect_broker(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<BrokerInspection, ApiError>> {
        let admitted = self.admit(context, Operation::InspectBroker, &[CLUSTER]);
        self.serve(admitted, self.inspect_any(broker, context.deadline))
    }

    /// Returns the settings of any broker, without secrets.
    ///
    /// # Errors
    /// As [`Api::inspect_broker`].
    pub fn describe_broker_settings(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<Vec<KnownSetting>, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::DescribeBrokerSettings, &[CLUSTER]), async move {
            Ok(self.inspect_any(broker, deadline).await?.settings)
        })
    }

    async fn inspect_any(&self, broker: BrokerId, deadline: Instant) -> Result<BrokerInspection, ApiError> {
        if broker == self.me {
            return Ok(self.inspect_here().await);
        }
        if self.parts().metadata.image().broker(broker).is_none() {
            return Err(unknown_broker(broker));
        }
        self.ask_inspection(broker, deadline).await
    }

    pub(crate) async fn inspect_here(&self) -> BrokerInspection {
        let process = self.0.process.get().cloned().unwrap_or_default();
        BrokerInspection {
            health: self.health().await.to_json().to_string(),
            metrics: self.metrics_text().await,
            settings: process.settings,
            log: process.log.map(|log| log()).unwrap_or_default(),
        }
    }
}
