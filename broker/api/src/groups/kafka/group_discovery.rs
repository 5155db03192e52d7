//! Coordinator lookup, and listing and describing groups in the form that Kafka's admin tools expect.

use engine::group::GroupWithOffsets;
use engine::group::classic::{ClassicGroup, ClassicPhase};
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::groups::{ConsumerGroupLayer, parse_group_id};
use crate::{BrokerDescription, Operation, RequestContext};

/// A group's entry in a `ListGroups` response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaGroupListing {
    /// The group ID.
    pub id: GroupId,
    /// The protocol type of the members, or empty if the group never had any.
    pub protocol_type: String,
    /// The group state, by its Kafka name.
    pub state: &'static str,
    /// True for `group.protocol=consumer`, where the broker assigns partitions. False for the classic
    /// protocol.
    pub uses_consumer_protocol: bool,
}

/// The description of a group that uses the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaGroupDescription {
    /// The group's rebalance phase.
    pub phase: ClassicPhase,
    /// The members, with their metadata and assignments.
    pub group: ClassicGroup,
    /// True for an empty group whose last members had their partitions assigned by the broker.
    pub had_broker_assignment: bool,
}

impl ConsumerGroupLayer {
    /// Returns the group coordinator. One broker coordinates all groups.
    ///
    /// # Errors
    /// `NoCoordinator` while no coordinator is available.
    pub fn find_coordinator(
        &self,
        context: &RequestContext,
        group: &str,
    ) -> Result<BrokerDescription, ApiError> {
        self.access.admit(context, Operation::FindCoordinator, &[group])?;
        self.coordinating_broker()
    }

    /// Returns the transaction coordinator. One broker coordinates all transactions.
    ///
    /// # Errors
    /// Same as [`ConsumerGroupLayer::find_coordinator`].
    pub fn find_transaction_coordinator(
        &self,
        context: &RequestContext,
        id: &str,
    ) -> Result<BrokerDescription, ApiError> {
        self.access.admit(context, Operation::FindTransactionCoordinator, &[id])?;
        self.coordinating_broker()
    }

    fn coordinating_broker(&self) -> Result<BrokerDescription, ApiError> {
        let image = self.access.deps().metadata.image();
        let controller = self.access.controller();
        let broker = controller.and_then(|controller| {
            self.routing.all_brokers(&image).into_iter().find(|broker| broker.id == controller)
        });
        let message = "no group coordinator is currently available";
        broker.ok_or_else(|| ApiError::new(ErrorCode::NoCoordinator, message).retry_after_ms(100))
    }

    /// Lists the groups that the caller may describe.
    ///
    /// # Errors
    /// `NotCoordinator`, because only the coordinator lists groups; `CoordinatorLoading`.
    pub fn list_kafka_groups(&self, context: &RequestContext) -> Result<Vec<KafkaGroupListing>, ApiError> {
        self.access.admit(context, Operation::ListKafkaGroups, &[])?;
        let mut live = self.access.deps().metadata.classic_phases()?;
        let image = self.access.deps().metadata.image();
        let mut groups = Vec::new();
        for (id, entry) in image.consumer_groups.all() {
            let group = match live.remove(id) {
                Some((phase, protocol_type)) => classic_listing(id, phase, protocol_type),
                None => stored_listing(id, entry),
            };
            groups.push(group);
        }
        groups.extend(
            live.into_iter().map(|(id, (phase, protocol_type))| classic_listing(&id, phase, protocol_type)),
        );
        groups.retain(|group| self.access.may_describe(context, ResourceKind::Group, &group.id.0));
        Ok(groups)
    }

    /// Describes a classic group. A group that only has committed offsets is reported as a classic group
    /// without members.
    ///
    /// # Errors
    /// `UnknownGroup`; `OtherGroupProtocol` if the broker assigns the group's partitions; `NotCoordinator` or
    /// `CoordinatorLoading`.
    pub fn describe_kafka_group(
        &self,
        context: &RequestContext,
        group: String,
    ) -> BoxFuture<'_, Result<KafkaGroupDescription, ApiError>> {
        self.access.run_admitted(
            self.access.admit(context, Operation::DescribeKafkaGroup, &[&group]),
            async move {
                let id = parse_group_id(&group)?;
                self.access.deps().metadata.wait_for_coordinator_load().await;
                let mut live = self.access.deps().metadata.classic_groups(std::slice::from_ref(&id))?;
                if let Some((phase, group)) = live.remove(&id) {
                    return Ok(KafkaGroupDescription { phase, group, had_broker_assignment: false });
                }
                let image = self.access.deps().metadata.image();
                let unknown =
                    || ApiError::from(engine::group::GroupError::UnknownGroup { group: id.clone() });
                let entry = image.consumer_groups.get(&id).ok_or_else(unknown)?;
                if !entry.group.members.is_empty() {
                    let message = format!(
                        "group {group:?} does not use the classic group protocol: the broker assigns its \
                         partitions"
                    );
                    return Err(ApiError::new(ErrorCode::OtherGroupProtocol, message));
                }
                let group = entry.classic.as_deref().cloned().unwrap_or_default();
                Ok(KafkaGroupDescription {
                    phase: ClassicPhase::Empty,
                    group,
                    had_broker_assignment: entry.has_broker_assignment(),
                })
            },
        )
    }
}

fn classic_listing(id: &GroupId, phase: ClassicPhase, protocol_type: String) -> KafkaGroupListing {
    KafkaGroupListing { id: id.clone(), protocol_type, state: phase.name(), uses_consumer_protocol: false }
}

/// The listing for a group that has no active classic members, built from the metadata image.
fn stored_listing(id: &GroupId, entry: &GroupWithOffsets) -> KafkaGroupListing {
    let uses_consumer_protocol = entry.has_broker_assignment();
    let state = entry.group.phase().kafka_name();
    let classic_type = entry.classic.as_ref().map(|classic| classic.protocol_type.clone());
    let protocol_type = if uses_consumer_protocol { Some("consumer".to_owned()) } else { classic_type };
    KafkaGroupListing {
        id: id.clone(),
        protocol_type: protocol_type.unwrap_or_default(),
        state,
        uses_consumer_protocol,
    }
}
