//! `DescribeAcls`: lists the ACLs that have a Kafka equivalent, grouped by resource.

use std::collections::BTreeMap;

use crate::acls::{Acl, Filter, disabled};
use crate::call::Call;
use crate::error::{Told, of_administration};

messages! {
    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        resources: Vec<Resource> = ..;
    }

    struct Resource {
        resource_type: i8 = ..;
        resource_name: String = ..;
        pattern_type: i8 = 1.. => 3;
        acls: Vec<Entry> = ..;
    }

    struct Entry {
        principal: String = ..;
        host: String = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }
}

pub(super) async fn handle(call: Call, filter: Filter) -> Result<Response, Response> {
    let refused =
        |(error_code, error_message): Told| Response { error_code, error_message, ..Default::default() };
    if !call.api.is_secured() {
        return Err(refused(disabled()));
    }
    let rules = filter.check().and_then(|()| call.api.list_rules(&call.context));
    let failed = of_administration(&rules);
    let rules = rules.map_err(|_| refused(failed))?;
    let mut resources: BTreeMap<(i8, String, i8), Vec<Entry>> = BTreeMap::new();
    let found = rules.iter().filter_map(|(_, rule)| Acl::of(rule)).filter(|acl| filter.finds(acl));
    for Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } in
        found
    {
        let acls = resources.entry((resource_type, resource_name, pattern_type)).or_default();
        acls.push(Entry { principal, host, operation, permission_type });
    }
    let resources = resources.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
        Resource { resource_type, resource_name, pattern_type, acls }
    });
    Ok(Response { resources: resources.collect(), ..Default::default() })
}
