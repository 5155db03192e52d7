//! Provides AWS credentials for S3. The first of these sources that the environment configures is used:
//!
//! | variables | credentials |
//! |---|---|
//! | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN` | static credentials |
//! | `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_ROLE_ARN` | temporary credentials for the role from STS, as on EKS |
//! | `AWS_CONTAINER_CREDENTIALS_FULL_URI` or `…_RELATIVE_URI` | from the container credential endpoint (ECS, EKS) |
//! | `AWS_EC2_METADATA_SERVICE_ENDPOINT` | from the instance metadata service at this address |
//!
//! **Invariant:** no endpoint is contacted unless one of these variables is set. Outside AWS, the default
//! instance metadata address may belong to someone else, or requests to it may hang.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use client::Clock;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use serde::Deserialize;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::http::{Http, Trouble, element, words};
use super::sign::{Credentials, encoded};

/// Temporary credentials are refreshed this many milliseconds before they expire.
const EARLY_MS: i64 = 300_000;
/// Timeout for fetching temporary credentials.
const LENT_WITHIN: Duration = Duration::from_secs(10);
/// The ECS credential endpoint, against which a relative URI is resolved.
const ECS: &str = "http://169.254.170.2";
/// Hosts that may be contacted without TLS, in addition to loopback: the ECS and EKS agents, which run on the
/// same machine.
const AGENTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// Lifetime of an IMDSv2 session token, in seconds.
const PROOF_SECS: u32 = 300;

/// Reads the environment: returns the value of the first given variable that is not empty.
pub(super) type Variables<'a> = &'a dyn Fn(&[&str]) -> Option<String>;

/// Holds static credentials, or fetches and caches temporary ones.
pub(super) struct Purse {
    source: Source,
    lent: Mutex<Option<Lent>>,
}

#[derive(Clone)]
struct Lent {
    credentials: Credentials,
    until_ms: i64,
}

#[derive(Debug, PartialEq, Eq)]
enum Source {
    Nobody,
    Own,
    Role { sts: String, role: String, session: String, token_file: String },
    Container { uri: String, token: Option<String>, token_file: Option<String> },
    Machine { endpoint: String },
}

/// The JSON format in which container endpoints and the instance metadata service return credentials.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

impl Purse {
    /// Selects the credential source from the environment without making a request.
    ///
    /// # Errors
    /// `InvalidRequest` if credentials would be fetched from a remote host without TLS.
    pub(super) fn new(variable: Variables<'_>, region: &str) -> Result<Self, ApiError> {
        let key = variable(&["AWS_ACCESS_KEY_ID"]).zip(variable(&["AWS_SECRET_ACCESS_KEY"]));
        let own = key.map(|(key, secret)| Lent {
            credentials: Credentials { key, secret, token: variable(&["AWS_SESSION_TOKEN"]) },
            until_ms: i64::MAX,
        });
        let source = if own.is_some() { Source::Own } else { Source::find(variable, region)? };
        Ok(Self { source, lent: Mutex::new(own) })
    }

    /// Returns true if no credentials are configured, so requests are sent unsigned.
    pub(super) fn is_empty(&self) -> bool {
        self.source == Source::Nobody
    }

    /// Returns credentials, refreshing them if they expire soon. Returns `None` if none are configured.
    pub(super) async fn credentials(&self, http: &Http) -> Result<Option<Credentials>, Trouble> {
        let now_ms = Clock::system().now_ms();
        let known = self.lent.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(lent) = known.filter(|lent| lent.until_ms - EARLY_MS > now_ms) {
            return Ok(Some(lent.credentials));
        }
        let borrowing = async {
            match &self.source {
                Source::Nobody | Source::Own => Ok(None),
                Source::Role { sts, role, session, token_file } => {
                    of_role(http, sts, [role, session], token_file).await.map(Some)
                }
                Source::Container { uri, token, token_file } => {
                    let token = match token_file {
                        Some(file) => Some(read(file)?),
                        None => token.clone(),
                    };
                    let headers: Vec<_> =
                        token.iter().map(|token| ("authorization", token.as_str())).collect();
                    document(&ask(http, "GET", uri, &headers).await?).map(Some)
                }
                Source::Machine { endpoint } => of_machine(http, endpoint).await.map(Some),
            }
        };
        let borrowed = timeout(LENT_WITHIN, borrowing).await;
        let lent = borrowed.unwrap_or_else(|_| Err(Trouble::passes("the request timed out")));
        let lent = lent.map_err(|error| Trouble {
            reason: format!("failed to get credentials for the bucket: {}", error.reason),
            ..error
        })?;
        self.lent.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&lent);
        Ok(lent.map(|lent| lent.credentials))
    }
}

impl Source {
    fn find(variable: Variables<'_>, region: &str) -> Result<Self, ApiError> {
        let role = variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]).zip(variable(&["AWS_ROLE_ARN"]));
        if let Some((token_file, role)) = role {
            let sts = variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])
                .unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
            let session = variable(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| "altair-backup".to_owned());
            return Ok(Self::Role { sts, role, session, token_file });
        }
        let relative =
            variable(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]).map(|path| format!("{ECS}{path}"));
        if let Some(uri) = relative.or_else(|| variable(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])) {
            if !is_private(&uri) {
                let message =
                    format!("refusing to fetch credentials from {uri:?}: the connection is not secure");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message)
                    .hint("use an https URL or a loopback address"));
            }
            let token = variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]);
            let token_file = variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]);
            return Ok(Self::Container { uri, token, token_file });
        }
        let is_off =
            variable(&["AWS_EC2_METADATA_DISABLED"]).is_some_and(|off| off.eq_ignore_ascii_case("true"));
        let machine = variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]).filter(|_| !is_off);
        Ok(machine.map_or(Self::Nobody, |endpoint| Self::Machine { endpoint }))
    }
}

/// Returns true if traffic to `uri` cannot be intercepted: it uses TLS or stays on this machine.
fn is_private(uri: &str) -> bool {
    let Ok(uri) = uri.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    match uri.scheme_str() {
        Some("https") => true,
        Some("http") => {
            host == "localhost"
                || AGENTS.contains(&host)
                || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        }
        _ => false,
    }
}

/// Exchanges a web identity token for the credentials of a role, using `AssumeRoleWithWebIdentity` of STS.
async fn of_role(
    http: &Http,
    sts: &str,
    [role, session]: [&String; 2],
    token_file: &str,
) -> Result<Lent, Trouble> {
    // Read the file every time, because the token is rotated while this process runs.
    let token = read(token_file)?;
    let [role, session, token] = [role, session, &token].map(|text| encoded(text, false));
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken={token}"
    );
    let request = Request::post(format!("{}/", sts.trim_end_matches('/')))
        .header("content-type", "application/x-www-form-urlencoded")
        .body(Full::from(form));
    let text = send(http, request).await?;
    let text = String::from_utf8_lossy(&text);
    let found = |name| {
        element(&text, name)
            .ok_or_else(|| Trouble::lasts(format!("the response from {sts} does not contain {name}")))
    };
    lent(Document {
        access_key_id: found("AccessKeyId")?,
        secret_access_key: found("SecretAccessKey")?,
        token: found("SessionToken")?,
        expiration: found("Expiration")?,
    })
}

/// Fetches credentials from the instance metadata service (IMDSv2), which requires a session token.
async fn of_machine(http: &Http, endpoint: &str) -> Result<Lent, Trouble> {
    let latest = format!("{}/latest", endpoint.trim_end_matches('/'));
    let seconds = PROOF_SECS.to_string();
    let lasts = [("x-aws-ec2-metadata-token-ttl-seconds", seconds.as_str())];
    let proof = ask(http, "PUT", &format!("{latest}/api/token"), &lasts).await?;
    let proof = String::from_utf8_lossy(&proof);
    let proof = [("x-aws-ec2-metadata-token", proof.trim())];
    let roles = format!("{latest}/meta-data/iam/security-credentials/");
    let role = ask(http, "GET", &roles, &proof).await?;
    let role = String::from_utf8_lossy(&role);
    let role = role.lines().next().unwrap_or_default();
    document(&ask(http, "GET", &format!("{roles}{role}"), &proof).await?)
}

async fn ask(http: &Http, method: &str, uri: &str, headers: &[(&str, &str)]) -> Result<Bytes, Trouble> {
    let request =
        headers.iter().fold(Request::builder().method(method).uri(uri), |request, (name, value)| {
            request.header(*name, *value)
        });
    send(http, request.body(Full::default())).await
}

async fn send(http: &Http, request: http::Result<Request<Full<Bytes>>>) -> Result<Bytes, Trouble> {
    let request = request.map_err(|_| Trouble::lasts("a URL or token in the environment is invalid"))?;
    let asked = request.uri().authority().map(ToString::to_string).unwrap_or_default();
    let answer = http.exchange(request).await?;
    let status = answer.status();
    if status.is_success() {
        return Ok(answer.into_body());
    }
    let (code, message) = words(answer.body());
    let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    Err(Trouble {
        reason: format!("{asked} returned {status} {code} {message}").trim_end().to_owned(),
        may_pass,
    })
}

fn read(file: &str) -> Result<String, Trouble> {
    let text = std::fs::read_to_string(file);
    text.map(|text| text.trim().to_owned()).map_err(|error| Trouble::lasts(format!("{file}: {error}")))
}

fn document(text: &[u8]) -> Result<Lent, Trouble> {
    // Discard the parse error, because it could quote a secret.
    lent(
        serde_json::from_slice(text)
            .map_err(|_| Trouble::lasts("the response contains no valid credentials"))?,
    )
}

fn lent(document: Document) -> Result<Lent, Trouble> {
    let until = humantime::parse_rfc3339(document.expiration.trim()).ok();
    let until = until.and_then(|until| until.duration_since(UNIX_EPOCH).ok());
    let until = until.ok_or_else(|| Trouble::lasts("the credentials have no valid expiration time"))?;
    let Document { access_key_id: key, secret_access_key: secret, token, .. } = document;
    Ok(Lent {
        credentials: Credentials { key, secret, token: Some(token) },
        until_ms: i64::try_from(until.as_millis()).unwrap_or(i64::MAX),
    })
}

#[cfg(test)]
mod tests;
