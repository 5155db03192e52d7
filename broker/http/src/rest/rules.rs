//! REST operations that manage ACLs and check a user's permissions.

use api::{CheckRightRequest, ResourceKind, Right, Rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::operation::{Answered, Asked, operations};
use super::query::{Parameter, shown};
use crate::document::document;
use crate::problem::Problem;

/// The wildcard that matches any principal, resource name or host.
const ANY: &str = "*";

operations! {
    "GET /api/v1/rules" "List ACL rules" => new(list);
    "POST /api/v1/rules" "Add an ACL rule; anything that no rule allows is denied" => taking(add);
    "DELETE /api/v1/rules/{rule}" "Remove an ACL rule" => new(remove);
    "GET /api/v1/rights" "Check whether a user has a permission, and which ACL rule decides"
        => new(check), parameters(QUESTION);
}

const QUESTION: &[Parameter] = &[
    Parameter::text("user", "The user name"),
    Parameter::text("right", "The permission: read, write, create, delete, alter or describe"),
    Parameter::text(
        "resource",
        "The resource type: cluster, topic (default), group, subscription or transactional-id",
    ),
    Parameter::text("name", "The resource name"),
];

/// A list of ACL rules, in the same order as in the other APIs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rules")]
struct Rules {
    /// The rules. In the response to a change, only the rules that were actually added or removed.
    rules: Vec<RuleDocument>,
}

document! {
    /// An ACL rule.
    #[schemars(rename = "Rule")]
    struct RuleDocument from (id, rule): (String, Rule) {
        /// The rule ID, which is used to remove the rule.
        id: String = id,
        /// A user name, `role:NAME`, or `*` for all users.
        principal: String = rule.who,
        /// True for an allow rule, false for a deny rule. A deny rule overrides all allow rules.
        allow: bool = rule.allow,
        /// The permission: `all`, `read`, `write`, `create`, `delete`, `alter`, `describe`, or the name of a
        /// Kafka ACL operation.
        right: &'static str = rule.right.name(),
        /// The resource type: `cluster`, `topic`, `group`, `subscription` or `transactional-id`.
        resource: &'static str = rule.kind.name(),
        /// The resource name, or `*` for all resources of the type.
        name: String = rule.name,
        /// True if `name` is matched as a prefix.
        prefix: bool = rule.prefix,
        /// The client address or network that the rule applies to, or null for any.
        host: Option<String> = Some(rule.host).filter(|host| host != ANY),
    }
}

/// An ACL rule to add.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewRule {
    /// A user name, `role:NAME`, or `*` for all users.
    principal: String,
    /// True (the default) for an allow rule, false for a deny rule.
    #[serde(default = "default_true")]
    allow: bool,
    /// The permission: `all`, `read`, `write`, `create`, `delete`, `alter` or `describe`.
    right: String,
    /// The resource type: `cluster`, `topic`, `group`, `subscription` or `transactional-id`.
    resource: String,
    /// The resource name, or `*` for all resources of the type. Not needed for `cluster`.
    name: Option<String>,
    /// Match `name` as a prefix.
    #[serde(default)]
    prefix: bool,
    /// Apply the rule only to this client address or network.
    host: Option<String>,
}

const fn yes() -> bool {
    true
}

/// The result of an authorization check.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Decision")]
struct Decision {
    /// True if the user has the permission.
    allowed: bool,
    /// The deciding rule. Null if no rule matches, in which case access is denied.
    rule: Option<RuleDocument>,
    /// True if the cluster has no such user. Users can also come from certificates and tokens.
    unknown_user: bool,
}

/// Finds the variant in `variants` whose name is `text`. `expected` describes a valid value in the error
/// message.
pub(super) fn named<T: Copy>(
    what: &str,
    all: &[T],
    name: fn(T) -> &'static str,
    text: &str,
) -> Result<T, ApiError> {
    all.iter().copied().find(|one| name(*one) == text).ok_or_else(|| {
        let names: Vec<&str> = all.iter().copied().map(name).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{} is not {what}", shown(text)))
            .hint(names.join(", "))
    })
}

/// Parses an ACL resource type.
pub(super) fn kind(text: &str) -> Result<ResourceKind, ApiError> {
    named("a valid resource type", &ResourceKind::EVERY, ResourceKind::name, text)
}

fn right(text: &str) -> Result<Right, ApiError> {
    let all = [&Right::EVERY[..], &Right::OF_KAFKA].concat();
    named("a valid permission", &all, Right::name, text)
}

async fn list(asked: Asked) -> Result<Answered<Rules>, Problem> {
    let rules = asked.api.list_rules(&asked.context)?;
    Ok(Rules { rules: rules.into_iter().map(RuleDocument::from).collect() }.into())
}

async fn add(asked: Asked, new: NewRule) -> Result<Answered<Rules>, Problem> {
    let NewRule { principal: who, allow, right: wanted, resource, name, prefix, host } = new;
    let or_any =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| ANY.to_owned());
    let kind = kind(&resource)?;
    let name = if kind == ResourceKind::Cluster { or_any(name) } else { name.unwrap_or_default() };
    let rule = Rule { who, kind, name, prefix, right: right(&wanted)?, allow, host: or_any(host) };
    let changed = asked.api.change_rules(&asked.context, vec![rule], true).await?;
    Ok(Rules { rules: changed.into_iter().map(RuleDocument::from).collect() }.into())
}

async fn remove(asked: Asked) -> Result<Answered<Rules>, Problem> {
    let id = asked.parameter("rule");
    let meant = asked.api.list_rules(&asked.context)?.into_iter().filter(|(known, _)| *known == id);
    let meant: Vec<Rule> = meant.map(|(_, rule)| rule).collect();
    if meant.is_empty() {
        // The rule is already gone, so the removal succeeds.
        return Ok(Rules { rules: Vec::new() }.into());
    }
    let changed = asked.api.change_rules(&asked.context, meant, false).await?;
    Ok(Rules { rules: changed.into_iter().map(RuleDocument::from).collect() }.into())
}

async fn check(asked: Asked) -> Result<Answered<Decision>, Problem> {
    let text = |name| asked.query.text(name).unwrap_or_default().to_owned();
    let kind = asked.query.text("resource").map_or(Ok(ResourceKind::Topic), kind)?;
    let request =
        CheckRightRequest { user: text("user"), right: right(&text("right"))?, kind, name: text("name") };
    let (decision, is_known) = asked.api.check_right(&asked.context, &request)?;
    let rule = decision.rule.map(|rule| RuleDocument::from((String::new(), Rule::clone(&rule))));
    Ok(Decision { allowed: decision.allowed, rule, unknown_user: !is_known }.into())
}
