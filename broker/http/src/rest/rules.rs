//! Who may do what, and whether somebody may do something.

use api::{CheckRightRequest, ResourceKind, Right, Rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::operation::{Answered, Asked, operations};
use super::query::{Parameter, shown};
use crate::document::document;
use crate::problem::Problem;

/// Stands for everybody, everything and every place.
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

/// Rules in the order in which they are listed everywhere.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rules")]
struct Rules {
    /// The rules; after a change, those that changed something.
    rules: Vec<RuleDocument>,
}

document! {
    /// A rule.
    #[schemars(rename = "Rule")]
    struct RuleDocument from (id, rule): (String, Rule) {
        /// What it is removed by.
        id: String = id,
        /// A user, `role:NAME`, or `*` for everybody.
        principal: String = rule.who,
        /// False if it denies, which wins over all that allow.
        allow: bool = rule.allow,
        /// `all`, `read`, `write`, `create`, `delete`, `alter` or `describe`, or what Kafka's tools call it.
        right: &'static str = rule.right.name(),
        /// `cluster`, `topic`, `group`, `subscription` or `transactional-id`.
        resource: &'static str = rule.kind.name(),
        /// The thing's name, or `*` for all.
        name: String = rule.name,
        /// True if all names are meant that begin so.
        prefix: bool = rule.prefix,
        /// The address or network that it holds for; null = any.
        host: Option<String> = Some(rule.host).filter(|host| host != ANY),
    }
}

/// A rule to add.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewRule {
    /// A user, `role:NAME`, or `*` for everybody.
    principal: String,
    /// False denies.
    #[serde(default = "default_true")]
    allow: bool,
    /// `all`, `read`, `write`, `create`, `delete`, `alter` or `describe`.
    right: String,
    /// `cluster`, `topic`, `group`, `subscription` or `transactional-id`.
    resource: String,
    /// The thing's name, or `*` for all; of the cluster there is only one.
    name: Option<String>,
    /// All names are meant that begin so.
    #[serde(default)]
    prefix: bool,
    /// It holds for this address or network only.
    host: Option<String>,
}

const fn yes() -> bool {
    true
}

/// What follows from the rules.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Decision")]
struct Decision {
    /// True if the user may do it.
    allowed: bool,
    /// The rule that decides; null = none speaks of it, and so it is denied.
    rule: Option<RuleDocument>,
    /// True if the cluster has no such user: certificates and tokens bring others.
    unknown_user: bool,
}

/// The one of all these that has this name; `what` they are stands in the error.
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

/// A thing that rules speak of, by the word for its kind.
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
        // It is gone, as was wanted.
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
