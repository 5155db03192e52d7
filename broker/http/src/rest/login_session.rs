//! Browser sessions: login and logout with an `HttpOnly` cookie, and the current user's permissions.

use api::{ADMIN_ROLE, AclOperation, Api, PasswordLoginRequest, RequestContext, ResourceKind};
use http::{StatusCode, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;

use super::acls;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;
use crate::request::{HttpRequest, SESSION_COOKIE};
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/session" "Get the current user and whether authentication is required" => new(get_session);
    "GET /api/v1/session/permissions" "Get the current user's permissions" => new(get_permissions), parameters(RESOURCE_PARAMETERS);
    "GET /api/v1/session/rights" "Deprecated: use `/api/v1/session/permissions`." => new(get_permissions), parameters(RESOURCE_PARAMETERS);
    "POST /api/v1/session" "Log in and receive a session cookie" => with_json_body(log_in);
    "DELETE /api/v1/session" "Log out and clear the session cookie" => new(log_out);
}

const RESOURCE_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "resource",
        "The resource type: cluster, topic (default), group, subscription or transactional-id",
    ),
    ParameterSpec::text(
        "name",
        "The resource name. If omitted, returns the permissions on any resource of the type",
    ),
];

document! {
    /// The current user's permissions on a resource.
    #[schemars(rename = "Rights")]
    struct CallerPermissionList from permissions: Vec<AclOperation> {
        /// A subset of read, write, create, delete, alter and describe.
        permissions | rights: Vec<&'static str> = permissions.into_iter().map(AclOperation::name).collect(),
    }
}

async fn get_permissions(req: RestRequest) -> Result<JsonResponse<CallerPermissionList>, HttpProblem> {
    let resource = req.query.text("resource").unwrap_or(ResourceKind::Topic.name());
    let kind = acls::parse_resource_kind(resource)?;
    let permissions = req.api.access.list_own_permissions(
        &req.context,
        kind,
        req.query.text("name").unwrap_or_default(),
    )?;
    Ok(CallerPermissionList::from(permissions).into())
}

/// Login credentials.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Login")]
struct LoginBody {
    /// The user name.
    user: String,
    /// The password.
    password: String,
}

/// The identity of the caller.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Session")]
struct CallerIdentityDocument {
    /// False if authentication is disabled, in which case every client has full access.
    secured: bool,
    /// The user name, or null if the caller is not logged in.
    user: Option<String>,
    /// The user's roles.
    roles: Vec<String>,
    /// True if the user has the `admin` role or authentication is disabled.
    admin: bool,
}

/// Returns true if the browser uses HTTPS, either directly or through a proxy that terminates TLS.
fn is_https(request: &HttpRequest) -> bool {
    let origin = request.head.headers.get(header::ORIGIN);
    request.is_encrypted() || origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https://"))
}

/// Builds a response that sets the session cookie, or clears it if `value` is empty.
fn with_cookie(
    session: CallerIdentityDocument,
    value: &str,
    is_https: bool,
) -> JsonResponse<CallerIdentityDocument> {
    let max_age_secs = if value.is_empty() { 0 } else { 12 * 3_600 };
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!(
        "{SESSION_COOKIE}={value}; Path=/; Max-Age={max_age_secs}; HttpOnly; SameSite=Strict{secure}"
    );
    JsonResponse { status: StatusCode::OK, header: Some((header::SET_COOKIE, cookie)), body: session }
}

fn current_session(api: &Api, context: &RequestContext) -> Result<CallerIdentityDocument, ApiError> {
    let (secured, user) = (api.access.is_security_enabled(), api.access.who_am_i(context)?);
    let admin = !secured || user.roles.iter().any(|role| role == ADMIN_ROLE);
    Ok(CallerIdentityDocument {
        secured,
        user: Some(user.name).filter(|name| !name.is_empty()),
        roles: user.roles,
        admin,
    })
}

async fn get_session(req: RestRequest) -> Result<JsonResponse<CallerIdentityDocument>, HttpProblem> {
    Ok(current_session(&req.api, &req.context)?.into())
}

async fn log_in(
    req: RestRequest,
    LoginBody { user, password }: LoginBody,
) -> Result<JsonResponse<CallerIdentityDocument>, HttpProblem> {
    let (is_private, host) = (req.http_request.is_safe_for_passwords(), Some(req.http_request.client_ip()));
    let login = PasswordLoginRequest { user, password, is_private, host };
    let (principal, cookie) = req.api.access.log_in(login).await?;
    let context = RequestContext { principal, ..req.context.clone() };
    Ok(with_cookie(current_session(&req.api, &context)?, &cookie, is_https(&req.http_request)))
}

async fn log_out(req: RestRequest) -> Result<JsonResponse<CallerIdentityDocument>, HttpProblem> {
    req.api.access.log_out(&req.context).await?;
    let secured = req.api.access.is_security_enabled();
    let anonymous = CallerIdentityDocument { secured, user: None, roles: Vec::new(), admin: !secured };
    Ok(with_cookie(anonymous, "", is_https(&req.http_request)))
}
