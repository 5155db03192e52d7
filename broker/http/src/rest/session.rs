//! Browser sessions: login and logout with an `HttpOnly` cookie, and the current user's permissions.

use api::{ADMIN, Api, LoginByPassword, RequestContext, ResourceKind, Right};
use http::{StatusCode, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;

use super::operation::{Answered, Asked, operations};
use super::query::Parameter;
use super::rules;
use crate::problem::Problem;
use crate::request::{Call, SESSION};

operations! {
    "GET /api/v1/session" "Get the current user and whether authentication is required" => new(show);
    "GET /api/v1/session/rights" "Get the current user's permissions" => new(rights), parameters(ABOUT);
    "POST /api/v1/session" "Log in and receive a session cookie" => taking(create);
    "DELETE /api/v1/session" "Log out and clear the session cookie" => new(delete);
}

const ABOUT: &[Parameter] = &[
    Parameter::text(
        "resource",
        "The resource type: cluster, topic (default), group, subscription or transactional-id",
    ),
    Parameter::text(
        "name",
        "The resource name. If omitted, returns the permissions on any resource of the type",
    ),
];

/// The current user's permissions on a resource.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rights")]
struct Rights {
    /// A subset of read, write, create, delete, alter and describe.
    rights: Vec<&'static str>,
}

async fn rights(asked: Asked) -> Result<Answered<Rights>, Problem> {
    let resource = asked.query.text("resource").unwrap_or(ResourceKind::Topic.name());
    let kind = rules::kind(resource)?;
    let found = asked.api.own_rights(&asked.context, kind, asked.query.text("name").unwrap_or_default())?;
    Ok(Rights { rights: found.into_iter().map(Right::name).collect() }.into())
}

/// Login credentials.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Login {
    /// The user name.
    user: String,
    /// The password.
    password: String,
}

/// The identity of the caller.
#[derive(Serialize, JsonSchema)]
struct Session {
    /// False if authentication is disabled, in which case every client has full access.
    secured: bool,
    /// The user name, or null if the caller is not logged in.
    user: Option<String>,
    /// The user's roles.
    roles: Vec<String>,
    /// True if the user has all permissions.
    admin: bool,
}

/// Returns true if the browser uses HTTPS, either directly or through a proxy that terminates TLS.
fn is_safe(call: &Call) -> bool {
    let origin = call.head.headers.get(header::ORIGIN);
    call.is_private() || origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https://"))
}

/// Builds a response that sets the session cookie, or clears it if `value` is empty.
fn with_cookie(session: Session, value: &str, is_safe: bool) -> Answered<Session> {
    let lasts = if value.is_empty() { 0 } else { 12 * 3_600 };
    let secure = if is_safe { "; Secure" } else { "" };
    let cookie = format!("{SESSION}={value}; Path=/; Max-Age={lasts}; HttpOnly; SameSite=Strict{secure}");
    Answered { status: StatusCode::OK, header: Some((header::SET_COOKIE, cookie)), body: session }
}

fn session(api: &Api, context: &RequestContext) -> Result<Session, ApiError> {
    let (secured, user) = (api.is_secured(), api.who_am_i(context)?);
    let admin = !secured || user.roles.iter().any(|role| role == ADMIN);
    Ok(Session { secured, user: Some(user.name).filter(|name| !name.is_empty()), roles: user.roles, admin })
}

async fn show(asked: Asked) -> Result<Answered<Session>, Problem> {
    Ok(session(&asked.api, &asked.context)?.into())
}

async fn create(asked: Asked, Login { user, password }: Login) -> Result<Answered<Session>, Problem> {
    let (is_private, host) = (asked.call.hides_passwords(), Some(asked.call.from()));
    let login = LoginByPassword { user, password, is_private, host };
    let (principal, cookie) = asked.api.log_in(login).await?;
    let context = RequestContext { principal, ..asked.context.clone() };
    Ok(with_cookie(session(&asked.api, &context)?, &cookie, is_safe(&asked.call)))
}

async fn delete(asked: Asked) -> Result<Answered<Session>, Problem> {
    asked.api.log_out(&asked.context).await?;
    let secured = asked.api.is_secured();
    let nobody = Session { secured, user: None, roles: Vec::new(), admin: !secured };
    Ok(with_cookie(nobody, "", is_safe(&asked.call)))
}
