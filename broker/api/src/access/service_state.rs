//! The treatment of clients that follows from this broker's [`ServiceState`].

use diagnostics::format::format_list;
use engine::raft::{ServiceState, WithdrawalCause};
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::{Operation, Principal};

/// Retry delay reported to the clients of a broker that has withdrawn.
const RETRY_AFTER_MS: u32 = 200;

impl AccessLayer {
    /// Returns true if clients that can choose their broker should use another one. A draining broker may be removed at
    /// any moment, and the jobs that it is forwarding would then wait for their leases to expire.
    #[must_use]
    pub fn should_be_avoided(&self) -> bool {
        self.is_impaired()
            || self.deps().metadata.image().broker(self.broker_id).is_some_and(|broker| broker.draining)
    }

    /// Returns true if this broker is impaired or in a worse state.
    #[must_use]
    pub fn is_impaired(&self) -> bool {
        *self.service_state.borrow() >= ServiceState::Impaired
    }

    /// Returns why this broker has withdrawn, if it has.
    #[must_use]
    pub fn withdrawal(&self) -> Option<WithdrawalCause> {
        self.service_state.borrow().withdrawal()
    }

    /// Fails while this broker has withdrawn, because its metadata may then name former leaders and deleted users.
    ///
    /// # Errors
    /// `Unavailable` or `NoQuorum`, on which clients try another broker.
    pub fn check_not_withdrawn(&self) -> Result<(), ApiError> {
        self.withdrawal().map_or(Ok(()), |cause| Err(self.withdrawal_error(cause)))
    }

    /// Waits until this broker has withdrawn.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn wait_until_withdrawn(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_for_service_state(|state| !state.serves_clients()))
    }

    /// Waits until an operator starts to remove this broker. A removal that is already running does not count, so that a
    /// client without another broker can stay until the end.
    pub fn wait_for_start_of_removal(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let mut images = self.deps().metadata.watch_topology();
            for is_leaving in [false, true] {
                drop(images.wait_for(|image| image.is_leaving(self.broker_id) == is_leaving).await);
            }
        })
    }

    /// Waits until this broker serves clients.
    pub fn wait_until_serving(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_for_service_state(ServiceState::serves_clients))
    }

    pub(crate) async fn wait_for_service_state(&self, is_expected: impl Fn(ServiceState) -> bool) {
        // The sender is part of this layer's dependencies, so the channel stays open.
        drop(self.service_state.clone().wait_for(|state| is_expected(*state)).await);
    }

    /// Like [`AccessLayer::check_not_withdrawn`], but admits the requests that an operator needs from this broker.
    pub(super) fn check_serves(&self, operation: Operation, principal: &Principal) -> Result<(), ApiError> {
        let Some(cause) = self.withdrawal() else { return Ok(()) };
        let is_served = match cause {
            WithdrawalCause::HungDisk => operation == Operation::ReadMetrics,
            _ if *principal == Principal::Broker => true,
            WithdrawalCause::BrokenLink => match operation {
                // With these, a client finds other brokers, and an operator finds the broken link.
                Operation::GetMetadata
                | Operation::GetBrokerMetadata
                | Operation::ReadMetrics
                | Operation::BrokerHealth
                | Operation::Explain
                | Operation::ExplainAll => true,
                // A member that cannot leave holds its partitions for the session timeout.
                Operation::CommitOffsets | Operation::LeaveGroup => self.controller().is_some(),
                _ => false,
            },
            WithdrawalCause::NoQuorum => is_served_without_quorum(operation),
            // Clients of the real cluster know this address, and would conclude that their topics have been deleted.
            WithdrawalCause::SecondCluster => matches!(
                operation,
                Operation::ReadMetrics | Operation::BrokerHealth | Operation::Explain | Operation::ExplainAll
            ),
        };
        if is_served { Ok(()) } else { Err(self.withdrawal_error(cause)) }
    }

    fn withdrawal_error(&self, cause: WithdrawalCause) -> ApiError {
        let (code, hint) = match cause {
            WithdrawalCause::NoQuorum => {
                (ErrorCode::NoQuorum, "connect to another broker, or start the missing brokers")
            }
            _ => (ErrorCode::Unavailable, "connect to another broker"),
        };
        let state = match (cause, self.describe_peers(|state| state == ServiceState::Dead)) {
            (WithdrawalCause::HungDisk, _) => "serves no clients until its disk responds normally".to_owned(),
            (WithdrawalCause::SecondCluster, _) => {
                "has withdrawn, because it has formed a cluster of its own, while another cluster expects a member at its \
                 peer address. To rejoin, set cluster.seeds, and start it with its old or an empty data directory. To \
                 stay separate, change cluster.name".to_owned()
            }
            (_, None) => "has withdrawn until its links have been stable for a few seconds".to_owned(),
            (WithdrawalCause::BrokenLink, Some(peers)) => {
                format!("has withdrawn, because it has no link to {peers}")
            }
            (WithdrawalCause::NoQuorum, Some(peers)) => {
                format!("has withdrawn, because it has no majority without {peers}")
            }
        };
        ApiError::new(code, format!("broker {} {state}", self.broker_id))
            .hint(hint)
            .retry_after_ms(RETRY_AFTER_MS)
    }

    /// Returns a warning that names the brokers which may not learn of a change of users, tokens or ACLs.
    #[must_use]
    pub fn revocation_warning(&self) -> Option<String> {
        let peers = self.describe_peers(|state| !state.serves_clients())?;
        Some(format!("the change may not apply on {peers} until the connection to the cluster is restored"))
    }

    /// Returns a phrase such as "brokers 2 and 3", or `None` if no peer is in a selected state.
    fn describe_peers(&self, is_selected: impl Fn(ServiceState) -> bool) -> Option<String> {
        let (image, peers) = (self.deps().metadata.image(), self.deps().groups.peers());
        let ids: Vec<_> = image.brokers.keys().filter(|id| is_selected(peers.service_state(**id))).collect();
        let noun = if ids.len() == 1 { "broker" } else { "brokers" };
        (!ids.is_empty()).then(|| format!("{noun} {}", format_list(&ids)))
    }
}

/// Returns true for the operations with which an operator reads from the last broker and recovers its cluster. The
/// others are rejected, because the caller's access may have been revoked.
fn is_served_without_quorum(operation: Operation) -> bool {
    match operation.permission() {
        AclOperation::Describe | AclOperation::DescribeConfigs => true,
        AclOperation::Read => operation.resource() != ResourceKind::Group,
        _ => matches!(
            operation,
            Operation::RecoverCluster | Operation::InspectBroker | Operation::ReadQuarantinedSegment
        ),
    }
}
