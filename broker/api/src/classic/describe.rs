//! Groups as Kafka's tools see them.

use engine::group::classic::{ClassicGroup, ClassicPhase};
use engine::group::{GroupEntry, Phase};
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::groups::{ConsumerGroups, group_id};
use crate::{BrokerDescription, Operation, RequestContext};

/// A group in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaGroup {
    /// Its id.
    pub id: GroupId,
    /// What its members have in common; empty if it never had any.
    pub protocol_type: String,
    /// Its state, in Kafka's words.
    pub state: &'static str,
    /// True if the broker assigns partitions, as for `group.protocol=consumer`; false = `classic`.
    pub is_assigned: bool,
}

/// A group of the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaGroupDescription {
    /// Where it stands.
    pub phase: ClassicPhase,
    /// Its members with what they said, and what they were given to do.
    pub group: ClassicGroup,
}

impl ConsumerGroups {
    /// The broker that coordinates a group: the same one for all.
    ///
    /// # Errors
    /// `NoCoordinator` while there is none.
    pub fn find_coordinator(
        &self,
        context: &RequestContext,
        group: &str,
    ) -> Result<BrokerDescription, ApiError> {
        self.admit(context, Operation::FindCoordinator, &[group])?;
        self.coordinating_broker()
    }

    /// The broker that coordinates a transaction: the same one for all.
    ///
    /// # Errors
    /// As [`ConsumerGroups::find_coordinator`].
    pub fn find_transaction_coordinator(
        &self,
        context: &RequestContext,
        id: &str,
    ) -> Result<BrokerDescription, ApiError> {
        self.admit(context, Operation::FindTransactionCoordinator, &[id])?;
        self.coordinating_broker()
    }

    fn coordinating_broker(&self) -> Result<BrokerDescription, ApiError> {
        let image = self.parts().metadata.image();
        let known = self.controller();
        let broker =
            known.and_then(|known| self.all_brokers(&image).into_iter().find(|broker| broker.id == known));
        let message = "no group coordinator is currently available";
        broker.ok_or_else(|| ApiError::new(ErrorCode::NoCoordinator, message).retry_after_ms(100))
    }

    /// All groups that the one who asks may see.
    ///
    /// # Errors
    /// `NotCoordinator`: another broker lists them, and this one none; `CoordinatorLoading`.
    pub fn list_kafka_groups(&self, context: &RequestContext) -> Result<Vec<KafkaGroup>, ApiError> {
        self.admit(context, Operation::ListKafkaGroups, &[])?;
        let mut live = self.parts().metadata.classic_phases()?;
        let image = self.parts().metadata.image();
        let mut groups = Vec::new();
        for (id, entry) in image.consumer_groups.all() {
            let group = match live.remove(id) {
                Some((phase, protocol_type)) => classic(id, phase, protocol_type),
                None => at_rest(id, entry),
            };
            groups.push(group);
        }
        groups
            .extend(live.into_iter().map(|(id, (phase, protocol_type))| classic(&id, phase, protocol_type)));
        groups.retain(|group| self.sees(context, ResourceKind::Group, &group.id.0));
        Ok(groups)
    }

    /// A group of the classic protocol. One that has only committed offsets counts as such, without members.
    ///
    /// # Errors
    /// `UnknownGroup`, `OtherGroupProtocol` if the broker assigns its partitions; `NotCoordinator` or `CoordinatorLoading`.
    pub fn describe_kafka_group(
        &self,
        context: &RequestContext,
        group: String,
    ) -> BoxFuture<'_, Result<KafkaGroupDescription, ApiError>> {
        self.serve(self.admit(context, Operation::DescribeKafkaGroup, &[&group]), async move {
            let id = group_id(&group)?;
            self.parts().metadata.coordinator_begun().await;
            let mut live = self.parts().metadata.classic_groups(std::slice::from_ref(&id))?;
            if let Some((phase, group)) = live.remove(&id) {
                return Ok(KafkaGroupDescription { phase, group });
            }
            let image = self.parts().metadata.image();
            let unknown = || ApiError::from(engine::group::GroupError::UnknownGroup { group: id.clone() });
            let entry = image.consumer_groups.get(&id).ok_or_else(unknown)?;
            if !entry.group.members.is_empty() {
                let message =
                    format!("group {group:?} uses broker-side assignment, not the classic protocol");
                return Err(ApiError::new(ErrorCode::OtherGroupProtocol, message));
            }
            let group = entry.classic.as_deref().cloned().unwrap_or_default();
            Ok(KafkaGroupDescription { phase: ClassicPhase::Empty, group })
        })
    }
}

fn classic(id: &GroupId, phase: ClassicPhase, protocol_type: String) -> KafkaGroup {
    KafkaGroup { id: id.clone(), protocol_type, state: phase.name(), is_assigned: false }
}

/// A group without live members of the classic protocol.
fn at_rest(id: &GroupId, entry: &GroupEntry) -> KafkaGroup {
    let is_assigned = !entry.group.members.is_empty();
    let state = match entry.group.phase() {
        Phase::Empty => "Empty",
        Phase::Rebalancing => "Reconciling",
        Phase::Stable => "Stable",
    };
    let known = entry.classic.as_ref().map(|classic| classic.protocol_type.clone());
    let had_members = is_assigned || entry.group.generation.0 > 0;
    let protocol_type = if had_members { Some("consumer".to_owned()) } else { known };
    KafkaGroup { id: id.clone(), protocol_type: protocol_type.unwrap_or_default(), state, is_assigned }
}
