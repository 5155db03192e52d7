//! `DeleteAcls`: deletes the ACLs that match the filters.

use api::AclRule;
use wire::api_error::ApiError;

use crate::acl_conversion::{KafkaAcl, KafkaAclFilter, security_disabled_error};
use crate::error_code_mapping::{CodeAndMessage, NONE, admin_code_and_message};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        filters: Vec<KafkaAclFilter> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        filter_results: Vec<FilterResult> = ..;
    }

    struct FilterResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        matching_acls: Vec<MatchingAcl> = ..;
    }

    struct MatchingAcl {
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
const DELETE_BATCH_SIZE: usize = 1_000;
/// An ACL is reported for every filter that matches it, until the response has this many. After that, deleted
/// ACLs are not repeated, so that a small request cannot cause a huge response.
const MAX_REPEATED_ACLS: usize = 10_000;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let filter_result = |(error_code, error_message): CodeAndMessage| FilterResult {
        error_code,
        error_message,
        matching_acls: Vec::new(),
    };
    let refreshed = call.api.access.require_current_metadata(call.context.deadline).await;
    let rules = call.api.access.list_acls(&call.context).and_then(|rules| refreshed.map(|()| rules));
    let status = if call.api.access.is_security_enabled() {
        admin_code_and_message(&rules)
    } else {
        security_disabled_error()
    };
    if status.0 != NONE {
        let filter_results = request.filters.iter().map(|_| filter_result(status.clone())).collect();
        return Response { filter_results, ..Default::default() };
    }
    let existing = rules.unwrap_or_default().into_iter();
    let mut existing: Vec<(KafkaAcl, AclRule)> =
        existing.filter_map(|(_, rule)| KafkaAcl::from_rule(&rule).map(|acl| (acl, rule))).collect();
    let mut filter_results = Vec::with_capacity(request.filters.len());
    let mut reported = 0;
    for filter in request.filters {
        // Yield, because a request can contain a very large number of filters.
        tokio::task::yield_now().await;
        let deleted = delete_matching(&call, &filter, &existing).await;
        let (code, deleted) = (admin_code_and_message(&deleted), deleted.unwrap_or_default());
        reported += deleted.len();
        if reported > MAX_REPEATED_ACLS && !deleted.is_empty() {
            existing.retain(|(acl, _)| !filter.matches(acl));
        }
        filter_results.push(FilterResult { matching_acls: deleted, ..filter_result(code) });
    }
    Response { filter_results, ..Default::default() }
}

/// Deletes the ACLs that match `filter`, and returns them.
async fn delete_matching(
    call: &KafkaRequestContext,
    filter: &KafkaAclFilter,
    existing: &[(KafkaAcl, AclRule)],
) -> Result<Vec<MatchingAcl>, ApiError> {
    filter.validate()?;
    let matching: Vec<(KafkaAcl, AclRule)> =
        existing.iter().filter(|(acl, _)| filter.matches(acl)).cloned().collect();
    for batch in matching.chunks(DELETE_BATCH_SIZE) {
        let rules = batch.iter().map(|(_, rule)| rule.clone()).collect();
        let ids = Vec::from_iter(batch.iter().map(|(_, rule)| api::ClaimKind::Acl.named(&api::acl_id(rule))));
        let owners = call.api.access.owner_warning(&ids);
        call.api.access.alter_acls(&call.context, rules, false).await?;
        if let Some(warning) = owners {
            tracing::warn!(%warning, "ACLs were removed");
        }
    }
    Ok(matching.into_iter().map(|(acl, _)| acl.into()).collect())
}

impl From<KafkaAcl> for MatchingAcl {
    fn from(acl: KafkaAcl) -> Self {
        let KafkaAcl {
            resource_type,
            resource_name,
            pattern_type,
            principal,
            host,
            operation,
            permission_type,
        } = acl;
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
