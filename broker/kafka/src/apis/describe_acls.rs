//! `DescribeAcls`: lists the ACLs that have a Kafka equivalent, grouped by resource.

use std::collections::BTreeMap;

use crate::acl_conversion::{KafkaAcl, KafkaAclFilter, security_disabled_error};
use crate::error_code_mapping::{CodeAndMessage, admin_code_and_message};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        resources: Vec<ResourceWithAcls> = ..;
    }

    struct ResourceWithAcls {
        resource_type: i8 = ..;
        resource_name: String = ..;
        pattern_type: i8 = 1.. => 3;
        acls: Vec<AclDescription> = ..;
    }

    struct AclDescription {
        principal: String = ..;
        host: String = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, filter: KafkaAclFilter) -> Result<Response, Response> {
    let error_response = |(error_code, error_message): CodeAndMessage| Response {
        error_code,
        error_message,
        ..Default::default()
    };
    if !call.api.access.is_security_enabled() {
        return Err(error_response(security_disabled_error()));
    }
    let rules = filter.validate().and_then(|()| call.api.access.list_acls(&call.context));
    let status = admin_code_and_message(&rules);
    let rules = rules.map_err(|_| error_response(status))?;
    let mut resources: BTreeMap<(i8, String, i8), Vec<AclDescription>> = BTreeMap::new();
    let matching =
        rules.iter().filter_map(|(_, rule)| KafkaAcl::from_rule(rule)).filter(|acl| filter.matches(acl));
    for KafkaAcl {
        resource_type,
        resource_name,
        pattern_type,
        principal,
        host,
        operation,
        permission_type,
    } in matching
    {
        let acls = resources.entry((resource_type, resource_name, pattern_type)).or_default();
        acls.push(AclDescription { principal, host, operation, permission_type });
    }
    let resources = resources.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
        ResourceWithAcls { resource_type, resource_name, pattern_type, acls }
    });
    Ok(Response { resources: resources.collect(), ..Default::default() })
}
