//! Browser sessions: login and logout with an `HttpOnly` cookie, and the current user's permissions.

use api::{
    ADMIN_ROLE, AclOperation, Api, MAX_SSO_COOKIE_BYTES, PasswordLoginRequest, RequestContext, ResourceKind,
    SsoCallback, SsoSession,
};
use http::{HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;

use super::acls;
use super::framework::json_body_parser;
use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;
use crate::request::{HttpRequest, SESSION_COOKIE, find_cookie};
use crate::response::HttpResponse;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/session" "Get the current user and whether authentication is required" => new(get_session);
    "GET /api/v1/session/permissions" "Get the current user's permissions" => new(get_permissions), parameters(RESOURCE_PARAMETERS);
    "GET /api/v1/session/rights" "Deprecated: use `/api/v1/session/permissions`." => new(get_permissions), parameters(RESOURCE_PARAMETERS);
    "POST /api/v1/session" "Log in and receive a session cookie" => with_json_body(log_in);
    "DELETE /api/v1/session" "Log out and clear the session cookie" => raw(log_out), responds_with(StatusCode::OK, BodySchema::json::<CallerIdentityDocument>());
    "POST /api/v1/session/sso" "Start a single sign-on" => new(start_sso);
    "POST /api/v1/session/sso-callback" "Complete a single sign-on and receive a session cookie" => raw(finish_sso), accepts(BodySchema::json::<SsoCallbackBody>()), responds_with(StatusCode::OK, BodySchema::json::<CallerIdentityDocument>());
}

/// The cookie that keeps the ID token for the logout at the identity provider. It does not authenticate.
const LOGOUT_HINT_COOKIE: &str = "altair_logout_hint";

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

/// A single sign-on that has been started.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SsoLogin")]
struct SsoLoginDocument {
    /// The identity provider's URL, which the browser must open.
    authorization_url: String,
    /// A secret that the browser needs to complete the login. It is valid for 10 minutes.
    ticket: String,
}

/// The login ticket, and the query parameters with which the identity provider redirected to the console.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SsoCallback")]
struct SsoCallbackBody {
    /// The ticket from the start of the login.
    ticket: String,
    /// The state, which must belong to the ticket.
    state: String,
    /// The issuer URL.
    iss: Option<String>,
    /// The authorization code, if the login succeeded.
    code: Option<String>,
    /// The error code, if the login failed.
    error: Option<String>,
    /// The description of the error.
    error_description: Option<String>,
}

/// The identity of the caller.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Session")]
struct CallerIdentityDocument {
    /// False if authentication is disabled, in which case every client has full access.
    secured: bool,
    /// The user name, or null if the caller is not logged in.
    user: Option<String>,
    /// A readable name from the identity provider, if it differs from `user`. ACLs do not use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    display_name: Option<String>,
    /// The user's roles.
    roles: Vec<String>,
    /// True if the user has the `admin` role or authentication is disabled.
    admin: bool,
    /// The URL of the console that offers single sign-on. Omitted if single sign-on is disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    sso_console_url: Option<String>,
    /// After a logout, the URL that the browser must open to log out of the identity provider too.
    #[serde(skip_serializing_if = "Option::is_none")]
    logout_url: Option<String>,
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
    let cookie = format_cookie(SESSION_COOKIE, value, "/", is_https);
    JsonResponse { status: StatusCode::OK, header: Some((header::SET_COOKIE, cookie)), body: session }
}

/// Like [`with_cookie`], but also sets or clears the logout hint if single sign-on is enabled.
fn with_sso_cookies(
    session: CallerIdentityDocument,
    token: &str,
    logout_hint: &str,
    is_https: bool,
) -> Result<HttpResponse, HttpProblem> {
    let console_url = session.sso_console_url.as_deref().and_then(|url| url.parse::<http::Uri>().ok());
    let mut response = with_cookie(session, token, is_https).to_response()?;
    if let Some(url) = console_url {
        let path = format!("{}api/v1/session", url.path());
        if let Ok(cookie) =
            HeaderValue::try_from(format_cookie(LOGOUT_HINT_COOKIE, logout_hint, &path, is_https))
        {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
    }
    Ok(response)
}

fn format_cookie(name: &str, value: &str, path: &str, is_https: bool) -> String {
    let max_age_secs = if value.is_empty() { 0 } else { 12 * 3_600 };
    let secure = if is_https { "; Secure" } else { "" };
    format!("{name}={value}; Path={path}; Max-Age={max_age_secs}; HttpOnly; SameSite=Strict{secure}")
}

fn current_session(api: &Api, context: &RequestContext) -> Result<CallerIdentityDocument, ApiError> {
    let (secured, user) = (api.access.is_security_enabled(), api.access.who_am_i(context)?);
    let admin = !secured || user.roles.iter().any(|role| role == ADMIN_ROLE);
    Ok(CallerIdentityDocument {
        secured,
        user: Some(user.name).filter(|name| !name.is_empty()),
        display_name: context.principal.display_name().map(str::to_owned),
        roles: user.roles,
        admin,
        sso_console_url: api.access.sso_console_url(),
        logout_url: None,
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

async fn start_sso(req: RestRequest) -> Result<JsonResponse<SsoLoginDocument>, HttpProblem> {
    let (authorization_url, ticket) = req.api.access.start_sso_login().await?;
    Ok(SsoLoginDocument { authorization_url, ticket }.into())
}

async fn finish_sso(req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    let SsoCallbackBody { ticket, state, iss, code, error, error_description } =
        json_body_parser::parse(&req.body)?;
    let callback = SsoCallback { ticket, state, iss, code, error, error_description };
    let SsoSession { principal, token, id_token } =
        req.api.access.finish_sso_login(&req.context, callback).await?;
    let session = current_session(&req.api, &RequestContext { principal, ..req.context.clone() })?;
    let logout_hint =
        if token.len() + id_token.len() <= MAX_SSO_COOKIE_BYTES { id_token.as_str() } else { "" };
    with_sso_cookies(session, &token, logout_hint, is_https(&req.http_request))
}

async fn log_out(req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    req.api.access.log_out(&req.context).await?;
    let id_token = find_cookie(&req.http_request.head.headers, LOGOUT_HINT_COOKIE).map(str::to_owned);
    let logout_url = req.api.access.sso_logout_url(&req.context, id_token).await;
    let (secured, sso_console_url) = (req.api.access.is_security_enabled(), req.api.access.sso_console_url());
    let anonymous = CallerIdentityDocument {
        secured,
        user: None,
        display_name: None,
        roles: Vec::new(),
        admin: !secured,
        sso_console_url,
        logout_url,
    };
    with_sso_cookies(anonymous, "", "", is_https(&req.http_request))
}
