//! Encryption at rest: reports and rotates the keys of each broker.
//!
//! The keys of a data directory are never replicated, so they need no feature level and no metadata quorum, unlike
//! the keys of remote storage. The broker that receives a request calls all others concurrently.

pub(super) mod rpc;
mod types;

use std::time::Duration;

use engine::metadata::feature_level::all_brokers;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::encryption::rpc::KeyAction;
use crate::routing::describe_brokers::unknown_broker;
use crate::{Api, Operation, RequestContext};

pub use rpc::broker_encryption_to_proto;
pub use types::{BrokerEncryption, DiskEncryption, EncryptionKeyState};

/// Timeout for a rotation. It is longer than the timeout of a key command.
pub const KEY_ROTATION_TIMEOUT: Duration = Duration::from_secs(35);
/// Time that is reserved before a request's deadline for responding with the results that have arrived.
const RESPONSE_MARGIN: Duration = Duration::from_millis(250);

impl Api {
    /// Returns the state of encryption at rest on every broker, ordered by ID.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn encryption_status(
        &self,
        context: &RequestContext,
    ) -> BoxFuture<'_, Result<Vec<BrokerEncryption>, ApiError>> {
        let admitted = self.access.admit(context, Operation::EncryptionStatus, &[CLUSTER_RESOURCE]);
        self.access.run_admitted(admitted, self.run_on_brokers(KeyAction::Describe, None, context.deadline))
    }

    /// Rotates the keys of one broker or of all, and returns the outcome for each. Unencrypted brokers are
    /// unaffected. Rotating all brokers also rotates the key of remote storage.
    ///
    /// # Errors
    /// `UnknownBroker`, or `EncryptionKey` if none of the brokers is encrypted.
    pub fn rotate_encryption_keys(
        &self,
        context: &RequestContext,
        broker: Option<BrokerId>,
    ) -> BoxFuture<'_, Result<Vec<BrokerEncryption>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::RotateEncryptionKeys, &[CLUSTER_RESOURCE]);
        self.access.run_admitted(admitted, async move {
            let brokers = self.run_on_brokers(KeyAction::Rotate, broker, deadline).await?;
            if brokers.iter().any(|broker| broker.state != Ok(None)) {
                if broker.is_none() {
                    self.rotate_remote_storage_key().await?;
                }
                return Ok(brokers);
            }
            let subject = broker.map_or("the cluster".to_owned(), |id| format!("broker {id}"));
            Err(ApiError::new(
                ErrorCode::EncryptionKey,
                format!("{subject} has no keys to rotate: encryption at rest is not enabled"),
            )
            .hint("enable encryption first; see docs/encryption.md"))
        })
    }

    async fn rotate_remote_storage_key(&self) -> Result<(), ApiError> {
        self.access.deps().partitions.remote_storage().rotate_key().await.map_err(|error| {
            // Not retriable, because every attempt adds a data key on each broker.
            ApiError::new(ErrorCode::EncryptionKey, "cannot rotate the key of remote storage")
                .reason(error.message)
                .hint("check the encryption status of the brokers, and rotate again later")
        })
    }

    async fn run_on_brokers(
        &self,
        action: KeyAction,
        only: Option<BrokerId>,
        deadline: Instant,
    ) -> Result<Vec<BrokerEncryption>, ApiError> {
        let mut brokers = all_brokers(&self.access.deps().metadata.image());
        if let Some(id) = only {
            brokers = [brokers.take(&id).ok_or_else(|| unknown_broker(id))?].into();
        }
        let deadline = deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(deadline);
        let run = |broker: BrokerId| async move {
            let state = if broker == self.access.broker_id {
                timeout_at(deadline, rpc::run_local(self, action)).await.unwrap_or_else(|_| {
                    Err(ApiError::new(
                        ErrorCode::OutcomeUnknown,
                        format!("broker {broker} did not finish in time"),
                    ))
                })
            } else {
                rpc::call(self, broker, action, deadline).await
            };
            BrokerEncryption { broker, state }
        };
        Ok(join_all(brokers.into_iter().map(run)).await)
    }
}
