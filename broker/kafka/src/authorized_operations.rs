//! The operations that the caller may perform on a resource (KIP-430), as a bit field that is indexed by
//! Kafka's ACL operation codes.

use api::AclOperation::{
    self, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite,
    Read, Write,
};
use api::{ResourceKind, WILDCARD};
use engine::security::CLUSTER_RESOURCE;

use crate::request_context::KafkaRequestContext;

/// The value of a field that was not requested.
const OMITTED: i32 = i32::MIN;

/// Kafka's operation codes for one resource type, each with the permission that Altair requires for it.
type OperationTable = [(u8, AclOperation)];

/// `Describe` and `Alter` also cover a topic's settings (10 and 11).
const TOPIC: &OperationTable = &[
    (3, Read),
    (4, Write),
    (5, Create),
    (6, Delete),
    (7, Alter),
    (8, Describe),
    (10, Describe),
    (11, Alter),
];
const GROUP: &OperationTable =
    &[(3, Read), (6, Delete), (8, Describe), (10, DescribeConfigs), (11, AlterConfigs)];
const CLUSTER: &OperationTable = &[
    (7, Alter),
    (8, Describe),
    (9, ClusterAction),
    (10, DescribeConfigs),
    (11, AlterConfigs),
    (12, IdempotentWrite),
];

pub(crate) fn for_topic(call: &KafkaRequestContext, is_requested: bool, name: &str) -> i32 {
    let is_reported = is_requested && may_describe(call, ResourceKind::Topic, name);
    if is_reported { evaluate(call, TOPIC, ResourceKind::Topic, name) } else { OMITTED }
}

pub(crate) fn for_group(call: &KafkaRequestContext, is_requested: bool, name: &str) -> i32 {
    if is_requested { evaluate(call, GROUP, ResourceKind::Group, name) } else { OMITTED }
}

pub(crate) fn for_cluster(call: &KafkaRequestContext, is_requested: bool) -> i32 {
    if !is_requested {
        return OMITTED;
    }
    if !may_describe(call, ResourceKind::Cluster, CLUSTER_RESOURCE) {
        return 0;
    }
    // Kafka's `Create` on the cluster is Altair's `Create` on all topics.
    evaluate(call, CLUSTER, ResourceKind::Cluster, CLUSTER_RESOURCE)
        | evaluate(call, &[(5, Create)], ResourceKind::Topic, WILDCARD)
}

fn may_describe(call: &KafkaRequestContext, kind: ResourceKind, name: &str) -> bool {
    call.api.access.has_permission(&call.context, (Describe, kind), name)
}

fn evaluate(call: &KafkaRequestContext, table: &OperationTable, kind: ResourceKind, name: &str) -> i32 {
    table
        .iter()
        .filter(|(_, permission)| call.api.access.has_permission(&call.context, (*permission, kind), name))
        .fold(0, |bits, (code, _)| bits | (1_i32 << *code))
}
