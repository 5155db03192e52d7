//! `DeleteAcls`: deletes the ACLs that match the filters.

use api::Rule;
use wire::api_error::ApiError;

use crate::acls::{Acl, Filter, disabled};
use crate::call::Call;
use crate::error::{NONE, Told, of_administration};

messages! {
    struct Request {
        filters: Vec<Filter> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        filter_results: Vec<FilterResult> = ..;
    }

    struct FilterResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        matching_acls: Vec<Gone> = ..;
    }

    struct Gone {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        resource_type: i8 = ..;
        resource_name: String = ..;
        pattern_type: i8 = 1.. => 3;
        principal: String = ..;
        host: String = ..;
        operation: i8 = ..;
        permission_type: i8 = ..;
    }
}

/// Maximum number of ACLs deleted in one metadata change.
const AT_ONCE: usize = 1_000;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let refused = |(error_code, error_message): Told| FilterResult {
        error_code,
        error_message,
        matching_acls: Vec::new(),
    };
    let rules = call.api.list_rules(&call.context);
    let failed = if call.api.is_secured() { of_administration(&rules) } else { disabled() };
    if failed.0 != NONE {
        let filter_results = request.filters.iter().map(|_| refused(failed.clone())).collect();
        return Response { filter_results, ..Default::default() };
    }
    let known = rules.unwrap_or_default().into_iter();
    let mut known: Vec<(Acl, Rule)> =
        known.filter_map(|(_, rule)| Acl::of(&rule).map(|acl| (acl, rule))).collect();
    let mut filter_results = Vec::with_capacity(request.filters.len());
    for filter in request.filters {
        // Yield, because a request can contain a very large number of filters.
        tokio::task::yield_now().await;
        let gone = delete(&call, &filter, &mut known).await;
        let (code, gone) = (of_administration(&gone), gone.unwrap_or_default());
        filter_results.push(FilterResult { matching_acls: gone, ..refused(code) });
    }
    Response { filter_results, ..Default::default() }
}

/// Deletes the ACLs that match `filter` and removes them from `existing`, so that each ACL is reported only
/// for the first filter that matches it.
async fn delete(call: &Call, filter: &Filter, known: &mut Vec<(Acl, Rule)>) -> Result<Vec<Gone>, ApiError> {
    filter.check()?;
    let found: Vec<(Acl, Rule)> = known.extract_if(.., |(acl, _)| filter.finds(acl)).collect();
    for some in found.chunks(AT_ONCE) {
        let rules = some.iter().map(|(_, rule)| rule.clone()).collect();
        call.api.change_rules(&call.context, rules, false).await?;
    }
    Ok(found.into_iter().map(|(acl, _)| acl.into()).collect())
}

impl From<Acl> for Gone {
    fn from(acl: Acl) -> Self {
        let Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } =
            acl;
        Self {
            resource_type,
            resource_name,
            pattern_type,
            principal,
            host,
            operation,
            permission_type,
            ..Default::default()
        }
    }
}
