//! REST operations that manage ACLs and check a user's permissions.

use api::{AclOperation, AclRule, CheckPermissionRequest, ClaimKind, ResourceKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::framework::deprecation::merge_alias;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::{ParameterSpec, quote_input};
use super::framework::warning_header::warn;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

/// The wildcard that matches any principal, resource name or host.
const WILDCARD: &str = "*";

operations! {
    "GET /api/v1/acls" "List ACL rules" => new(list);
    "GET /api/v1/rules" "Deprecated: use `/api/v1/acls`." => new(list);
    "POST /api/v1/acls" "Add an ACL rule; anything that no rule allows is denied" => with_json_body(add);
    "POST /api/v1/rules" "Deprecated: use `/api/v1/acls`." => with_json_body(add_rule);
    "DELETE /api/v1/acls/{rule}" "Remove an ACL rule" => new(remove);
    "DELETE /api/v1/rules/{rule}" "Deprecated: use `/api/v1/acls/{rule}`." => new(remove);
    "GET /api/v1/permissions" "Check whether a user has a permission, and which ACL rule allows or denies it"
        => new(check), parameters(CHECK_PARAMETERS);
    "GET /api/v1/rights" "Deprecated: use `/api/v1/permissions`." => new(check), parameters(CHECK_PARAMETERS);
}

const CHECK_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("user", "The user name"),
    ParameterSpec::text("permission", "The permission: read, write, create, delete, alter or describe"),
    ParameterSpec::text("right", "Deprecated: use `permission`."),
    ParameterSpec::text(
        "resource",
        "The resource type: cluster, topic (default), group, subscription, transactional-id or subject",
    ),
    ParameterSpec::text("name", "The resource name"),
];

/// A list of ACL rules, in the same order as in the other APIs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rules")]
struct AclRuleList {
    /// The rules. In the response to a change, only the rules that were actually added or removed.
    rules: Vec<AclRuleDocument>,
}

document! {
    /// An ACL rule.
    #[schemars(rename = "Rule")]
    struct AclRuleDocument from (id, rule): (String, AclRule) {
        /// The rule ID, which is used to remove the rule. Empty in the result of an authorization check.
        id: String = id,
        /// A user name, `role:NAME`, or `*` for all users.
        principal: String = rule.principal,
        /// True for an allow rule, false for a deny rule. A deny rule overrides all allow rules.
        allow: bool = rule.allow,
        /// The permission: `all`, `read`, `write`, `create`, `delete`, `alter`, `describe`, or the name of a
        /// Kafka ACL operation.
        permission | right: &'static str = rule.permission.name(),
        /// The resource type: `cluster`, `topic`, `group`, `subscription`, `transactional-id` or `subject`.
        resource: &'static str = rule.kind.name(),
        /// The resource name, or `*` for all resources of the type.
        name: String = rule.name,
        /// True if `name` is matched as a prefix.
        prefix: bool = rule.prefix,
        /// The client address or network that the rule applies to, or null for any.
        host: Option<String> = Some(rule.host).filter(|host| host != WILDCARD),
    }
}

/// An ACL rule to add.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewRule")]
struct AddAclRuleBody {
    /// A user name, `role:NAME`, or `*` for all users.
    principal: String,
    /// True (the default) for an allow rule, false for a deny rule.
    #[serde(default = "default_true")]
    allow: bool,
    /// The permission: `all`, `read`, `write`, `create`, `delete`, `alter`, `describe`, or the name of a
    /// Kafka ACL operation. Required.
    permission: Option<String>,
    /// Deprecated: use `permission`.
    right: Option<String>,
    /// The resource type: `cluster`, `topic`, `group`, `subscription`, `transactional-id` or `subject`.
    resource: String,
    /// The resource name, or `*` for all resources of the type. Not needed for `cluster`.
    name: Option<String>,
    /// Match `name` as a prefix.
    #[serde(default)]
    prefix: bool,
    /// Apply the rule only to this client address or network.
    host: Option<String>,
}

const fn default_true() -> bool {
    true
}

/// The result of an authorization check.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Decision")]
struct AclDecision {
    /// True if the user has the permission.
    allowed: bool,
    /// The deciding rule. Null if no rule matches, in which case access is denied.
    rule: Option<AclRuleDocument>,
    /// True if the cluster has no user with this name. A client can still authenticate under the name with a
    /// certificate or an OIDC token.
    unknown_user: bool,
}

/// Finds the variant in `variants` whose name is `text`. `expected` describes a valid value in the error
/// message.
pub(crate) fn parse_variant<T: Copy>(
    expected: &str,
    variants: &[T],
    name: fn(T) -> &'static str,
    text: &str,
) -> Result<T, ApiError> {
    variants.iter().copied().find(|variant| name(*variant) == text).ok_or_else(|| {
        let names: Vec<&str> = variants.iter().copied().map(name).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{} is not {expected}", quote_input(text)))
            .hint(names.join(", "))
    })
}

/// Parses an ACL resource type.
pub(crate) fn parse_resource_kind(text: &str) -> Result<ResourceKind, ApiError> {
    parse_variant("a valid resource type", &ResourceKind::ALL, ResourceKind::name, text)
}

fn parse_permission(text: &str) -> Result<AclOperation, ApiError> {
    let variants = [&AclOperation::NATIVE[..], &AclOperation::KAFKA_SPECIFIC].concat();
    parse_variant("a valid permission", &variants, AclOperation::name, text)
}

async fn list(req: RestRequest) -> Result<JsonResponse<AclRuleList>, HttpProblem> {
    let rules = req.api.access.list_acls(&req.context)?;
    Ok(AclRuleList { rules: rules.into_iter().map(AclRuleDocument::from).collect() }.into())
}

/// Serves the deprecated route. Its clients may copy a listed ACL and change only `right`.
async fn add_rule(
    req: RestRequest,
    mut body: AddAclRuleBody,
) -> Result<JsonResponse<AclRuleList>, HttpProblem> {
    body.permission = body.right.take().or(body.permission);
    add(req, body).await
}

async fn add(req: RestRequest, body: AddAclRuleBody) -> Result<JsonResponse<AclRuleList>, HttpProblem> {
    let AddAclRuleBody { principal: who, allow, permission, right, resource, name, prefix, host } = body;
    let permission = merge_alias(("permission", permission), ("right", right))?.unwrap_or_default();
    let or_wildcard =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| WILDCARD.to_owned());
    let kind = parse_resource_kind(&resource)?;
    let name = if kind == ResourceKind::Cluster { or_wildcard(name) } else { name.unwrap_or_default() };
    let rule = AclRule {
        principal: who,
        kind,
        name,
        prefix,
        permission: parse_permission(&permission)?,
        allow,
        host: or_wildcard(host),
    };
    let changed = req.api.access.alter_acls(&req.context, vec![rule], true).await?;
    warn(req.api.access.revocation_warning());
    Ok(AclRuleList { rules: changed.into_iter().map(AclRuleDocument::from).collect() }.into())
}

async fn remove(req: RestRequest) -> Result<JsonResponse<AclRuleList>, HttpProblem> {
    let id = req.path_param("rule");
    req.api.access.require_current_metadata(req.context.deadline).await?;
    let rules = req.api.access.list_acls(&req.context)?;
    let matching = rules.into_iter().filter(|(rule_id, _)| *rule_id == id);
    let matching: Vec<AclRule> = matching.map(|(_, rule)| rule).collect();
    if matching.is_empty() {
        // The rule is already gone, so the removal succeeds.
        return Ok(AclRuleList { rules: Vec::new() }.into());
    }
    let owners = req.api.access.owner_warning(&[ClaimKind::Acl.named(&id)]);
    let changed = req.api.access.alter_acls(&req.context, matching.clone(), false).await?;
    warn(owners);
    warn(req.api.access.list_remaining_grants(&req.context, &matching).unwrap_or_default());
    warn(req.api.access.revocation_warning());
    Ok(AclRuleList { rules: changed.into_iter().map(AclRuleDocument::from).collect() }.into())
}

async fn check(req: RestRequest) -> Result<JsonResponse<AclDecision>, HttpProblem> {
    let text = |name| req.query.text(name).unwrap_or_default().to_owned();
    let kind = req.query.text("resource").map_or(Ok(ResourceKind::Topic), parse_resource_kind)?;
    let parameter = |name| (name, req.query.text(name));
    let permission = merge_alias(parameter("permission"), parameter("right"))?.unwrap_or_default();
    let request = CheckPermissionRequest {
        user: text("user"),
        permission: parse_permission(permission)?,
        kind,
        name: text("name"),
    };
    let (decision, is_known) = req.api.access.test_permission(&req.context, &request)?;
    let rule = decision.rule.map(|rule| AclRuleDocument::from((api::acl_id(&rule), AclRule::clone(&rule))));
    Ok(AclDecision { allowed: decision.allowed, rule, unknown_user: !is_known }.into())
}
