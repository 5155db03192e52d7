//! Provides AWS credentials for S3. The first of these sources that the environment configures is used:
//!
//! | variables | credentials |
//! |---|---|
//! | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN` | static credentials |
//! | `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_ROLE_ARN` | temporary credentials for the role from STS, as on EKS |
//! | `AWS_CONTAINER_CREDENTIALS_FULL_URI` or `…_RELATIVE_URI` | from the container credential endpoint (ECS, EKS) |
//! | `AWS_EC2_METADATA_SERVICE_ENDPOINT` | from the instance metadata service at this address |
//! | `AWS_PROFILE` or `AWS_SHARED_CREDENTIALS_FILE` | from the files of the AWS tools, which are read again |
//!
//! **Invariant:** no endpoint is contacted unless one of these variables is set. Outside AWS, the default
//! instance metadata address may belong to someone else, or requests to it may hang.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use serde::Deserialize;
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::aws_endpoints::AwsRegion;
use crate::aws_profile::AwsProfile;
use crate::aws_xml::{parse_error_body, xml_text};
use crate::bucket_settings::EnvLookup;
use crate::http_client::{HttpAttemptError, HttpClient, redact_url};
use crate::options::TIMED_OUT;
use crate::sigv4::{Credentials, percent_encode, system_time_ms};

/// Temporary credentials are refreshed this many milliseconds before they expire.
const REFRESH_MARGIN_MS: i64 = 300_000;
/// Minimum time between two attempts to refresh credentials that are still valid.
const MIN_REFRESH_INTERVAL_MS: i64 = 60_000;
/// STS error codes that are transient despite their status 400.
const TRANSIENT_ERROR_CODES: [&str; 2] = ["IDPCommunicationError", "Throttling"];
const EXPIRED_TOKEN_ERROR_CODES: [&str; 2] = ["ExpiredToken", "TokenRefreshRequired"];
/// Timeout for fetching temporary credentials.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The ECS credential endpoint, against which a relative URI is resolved.
const ECS_ENDPOINT: &str = "http://169.254.170.2";
/// Hosts that may be contacted without TLS, in addition to loopback: the ECS and EKS agents, which run on the
/// same machine.
const LOCAL_AGENT_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// Lifetime of an IMDSv2 session token, in seconds.
const IMDS_TOKEN_TTL_SECS: u32 = 300;

/// Holds static credentials, or fetches and caches temporary ones.
pub(crate) struct CredentialProvider {
    source: CredentialSource,
    cached: Mutex<Option<ExpiringCredentials>>,
    /// Lets concurrent requests without valid credentials share one fetch.
    fetch_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
struct ExpiringCredentials {
    credentials: Credentials,
    expires_at_ms: i64,
    refresh_at_ms: i64,
}

#[derive(Debug, PartialEq, Eq)]
enum CredentialSource {
    Anonymous,
    Static,
    WebIdentity { sts: String, role: String, session: String, token_file: String },
    Container { uri: String, token: Option<String>, token_file: Option<String> },
    InstanceMetadata { endpoint: String },
    Profile(AwsProfile),
}

/// The JSON format in which container endpoints and the instance metadata service return credentials.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AwsCredentialsResponse {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

impl CredentialProvider {
    /// Selects the credential source from the environment without making a request.
    ///
    /// # Errors
    /// `InvalidRequest` if credentials would be fetched from a remote host without TLS.
    pub(crate) fn new(env_var: EnvLookup<'_>, session: &str) -> Result<Self, ApiError> {
        let key = env_var(&["AWS_ACCESS_KEY_ID"]).zip(env_var(&["AWS_SECRET_ACCESS_KEY"]));
        let static_credentials = key.map(|(key, secret)| ExpiringCredentials {
            credentials: Credentials { key, secret, token: env_var(&["AWS_SESSION_TOKEN"]) },
            expires_at_ms: i64::MAX,
            refresh_at_ms: i64::MAX,
        });
        let source = if static_credentials.is_some() {
            CredentialSource::Static
        } else {
            CredentialSource::from_env(env_var, session)?
        };
        Ok(Self { source, cached: Mutex::new(static_credentials), fetch_lock: Default::default() })
    }

    /// Returns true if no credentials are configured, so requests are sent unsigned.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.source == CredentialSource::Anonymous
    }

    /// Returns the profile that provides the credentials, if one does.
    pub(crate) fn profile(&self) -> Option<&AwsProfile> {
        match &self.source {
            CredentialSource::Profile(profile) => Some(profile),
            _ => None,
        }
    }

    /// Returns credentials, refreshing them if they expire soon. Returns `None` if none are configured.
    pub(crate) async fn credentials(
        &self,
        http: &HttpClient,
    ) -> Result<Option<Credentials>, HttpAttemptError> {
        if self.is_anonymous() {
            return Ok(None);
        }
        match self.use_cached() {
            Some((credentials, false)) => Ok(Some(credentials)),
            Some((credentials, true)) => Ok(self.fetch(http).await.unwrap_or_else(|error| {
                tracing::warn!(reason = error.reason, "failed to refresh S3 credentials");
                Some(credentials)
            })),
            None => {
                let _fetching = self.fetch_lock.lock().await;
                match self.use_cached() {
                    Some((credentials, _)) => Ok(Some(credentials)),
                    None => self.fetch(http).await,
                }
            }
        }
    }

    /// Discards the credentials of a request that failed with the S3 error `code`, if they are outdated and can
    /// be replaced. Returns true in that case.
    pub(crate) fn invalidate(&self, rejected: &Credentials, code: &str) -> bool {
        let is_outdated = match &self.source {
            CredentialSource::Static => false,
            // Servers report a revoked key with many different codes.
            CredentialSource::Profile(profile) => {
                profile.read_credentials().is_ok_and(|new| new != *rejected)
            }
            _ => EXPIRED_TOKEN_ERROR_CODES.contains(&code),
        };
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|cached| is_outdated && cached.credentials == *rejected);
        is_outdated
    }

    /// Returns the cached credentials unless they have expired, and whether this caller must refresh them.
    fn use_cached(&self) -> Option<(Credentials, bool)> {
        let now_ms = system_time_ms();
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cached.as_mut().filter(|cached| cached.expires_at_ms > now_ms)?;
        let is_due = cached.refresh_at_ms <= now_ms;
        if is_due {
            cached.refresh_at_ms = now_ms + MIN_REFRESH_INTERVAL_MS;
        }
        Some((cached.credentials.clone(), is_due))
    }

    async fn fetch(&self, http: &HttpClient) -> Result<Option<Credentials>, HttpAttemptError> {
        let fetch = async {
            match &self.source {
                CredentialSource::Anonymous | CredentialSource::Static => Ok(None),
                CredentialSource::WebIdentity { sts, role, session, token_file } => {
                    assume_role(http, sts, [role, session], token_file).await.map(Some)
                }
                CredentialSource::Container { uri, token, token_file } => {
                    let token = match token_file {
                        Some(file) => Some(read_token_file(file)?),
                        None => token.clone(),
                    };
                    let headers: Vec<_> =
                        token.iter().map(|token| ("authorization", token.as_str())).collect();
                    parse_document(&send_without_body(http, "GET", uri, &headers).await?).map(Some)
                }
                CredentialSource::Profile(profile) => Ok(Some(ExpiringCredentials {
                    credentials: profile.read_credentials().map_err(HttpAttemptError::permanent)?,
                    expires_at_ms: i64::MAX,
                    refresh_at_ms: system_time_ms() + MIN_REFRESH_INTERVAL_MS,
                })),
                CredentialSource::InstanceMetadata { endpoint } => {
                    fetch_from_imds(http, endpoint).await.map(Some)
                }
            }
        };
        let result = timeout(FETCH_TIMEOUT, fetch).await;
        let fetched = result.unwrap_or_else(|_| Err(HttpAttemptError::transient(TIMED_OUT)));
        let fetched = fetched.map_err(|error| HttpAttemptError {
            reason: format!("failed to get credentials for the bucket: {}", error.reason),
            ..error
        })?;
        self.cached.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&fetched);
        Ok(fetched.map(|fetched| fetched.credentials))
    }
}

impl CredentialSource {
    fn from_env(env_var: EnvLookup<'_>, session: &str) -> Result<Self, ApiError> {
        let role = env_var(&["AWS_WEB_IDENTITY_TOKEN_FILE"]).zip(env_var(&["AWS_ROLE_ARN"]));
        if let Some((token_file, role)) = role {
            let sts = env_var(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])
                .unwrap_or_else(|| AwsRegion::from_env(env_var).sts_url());
            let session = env_var(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| session.to_owned());
            return Ok(Self::WebIdentity { sts, role, session, token_file });
        }
        let relative =
            env_var(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]).map(|path| format!("{ECS_ENDPOINT}{path}"));
        if let Some(uri) = relative.or_else(|| env_var(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])) {
            if !is_secure_uri(&uri) {
                let uri = redact_url(&uri);
                let message =
                    format!("refusing to fetch credentials from {uri:?}: the connection is not secure");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message)
                    .hint("use an https URL or a loopback address"));
            }
            let token = env_var(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]);
            let token_file = env_var(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]);
            return Ok(Self::Container { uri, token, token_file });
        }
        let is_disabled =
            env_var(&["AWS_EC2_METADATA_DISABLED"]).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let imds_endpoint = env_var(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]).filter(|_| !is_disabled);
        Ok(match imds_endpoint {
            Some(endpoint) => Self::InstanceMetadata { endpoint },
            None => AwsProfile::from_env(env_var).map_or(Self::Anonymous, Self::Profile),
        })
    }
}

/// Returns true if traffic to `uri` cannot be intercepted: it uses TLS or stays on this machine.
fn is_secure_uri(uri: &str) -> bool {
    let Ok(uri) = uri.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    match uri.scheme_str() {
        Some("https") => true,
        Some("http") => {
            host == "localhost"
                || LOCAL_AGENT_HOSTS.contains(&host)
                || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        }
        _ => false,
    }
}

/// Exchanges a web identity token for the credentials of a role, using `AssumeRoleWithWebIdentity` of STS.
async fn assume_role(
    http: &HttpClient,
    sts: &str,
    [role, session]: [&String; 2],
    token_file: &str,
) -> Result<ExpiringCredentials, HttpAttemptError> {
    // Read the file every time, because the token is rotated while this process runs.
    let token = read_token_file(token_file)?;
    let [role, session, encoded] = [role, session, &token].map(|text| percent_encode(text, false));
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken={encoded}"
    );
    let request = Request::post(format!("{}/", sts.trim_end_matches('/')))
        .header("content-type", "application/x-www-form-urlencoded")
        .body(Full::from(form));
    let text = send(http, request, &[token.as_str(), encoded.as_str()]).await?;
    let sts = redact_url(sts);
    let text = String::from_utf8_lossy(&text);
    let required_element = |name| {
        xml_text(&text, name).ok_or_else(|| {
            HttpAttemptError::permanent(format!("the response from {sts} does not contain {name}"))
        })
    };
    from_document(AwsCredentialsResponse {
        access_key_id: required_element("AccessKeyId")?,
        secret_access_key: required_element("SecretAccessKey")?,
        token: required_element("SessionToken")?,
        expiration: required_element("Expiration")?,
    })
}

/// Fetches credentials from the instance metadata service (IMDSv2), which requires a session token.
async fn fetch_from_imds(http: &HttpClient, endpoint: &str) -> Result<ExpiringCredentials, HttpAttemptError> {
    let latest = format!("{}/latest", endpoint.trim_end_matches('/'));
    let seconds = IMDS_TOKEN_TTL_SECS.to_string();
    let ttl_header = [("x-aws-ec2-metadata-token-ttl-seconds", seconds.as_str())];
    let token = send_without_body(http, "PUT", &format!("{latest}/api/token"), &ttl_header).await?;
    let token = String::from_utf8_lossy(&token);
    let token = [("x-aws-ec2-metadata-token", token.trim())];
    let roles = format!("{latest}/meta-data/iam/security-credentials/");
    let role = send_without_body(http, "GET", &roles, &token).await?;
    let role = String::from_utf8_lossy(&role);
    let role = role.lines().next().unwrap_or_default();
    parse_document(&send_without_body(http, "GET", &format!("{roles}{role}"), &token).await?)
}

async fn send_without_body(
    http: &HttpClient,
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
) -> Result<Bytes, HttpAttemptError> {
    let request =
        headers.iter().fold(Request::builder().method(method).uri(uri), |request, (name, value)| {
            request.header(*name, *value)
        });
    let secrets: Vec<&str> = headers.iter().map(|(_, value)| *value).collect();
    send(http, request.body(Full::default()), &secrets).await
}

async fn send(
    http: &HttpClient,
    request: http::Result<Request<Full<Bytes>>>,
    secrets: &[&str],
) -> Result<Bytes, HttpAttemptError> {
    let request =
        request.map_err(|_| HttpAttemptError::permanent("a URL or token in the environment is invalid"))?;
    let host = request.uri().authority().map(|host| redact_url(host.as_str())).unwrap_or_default();
    let response = http.exchange(request).await?;
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    let (code, message) = parse_error_body(response.body(), secrets);
    let is_transient = status.is_server_error()
        || status == StatusCode::TOO_MANY_REQUESTS
        || TRANSIENT_ERROR_CODES.contains(&code.as_str());
    Err(HttpAttemptError {
        reason: format!("{host} returned {status} {code} {message}").trim_end().to_owned(),
        is_transient,
    })
}

fn read_token_file(file: &str) -> Result<String, HttpAttemptError> {
    let text = std::fs::read_to_string(file);
    text.map(|text| text.trim().to_owned())
        .map_err(|error| HttpAttemptError::permanent(format!("{file}: {error}")))
}

fn parse_document(text: &[u8]) -> Result<ExpiringCredentials, HttpAttemptError> {
    // Discard the parse error, because it could quote a secret.
    from_document(
        serde_json::from_slice(text)
            .map_err(|_| HttpAttemptError::permanent("the response contains no valid credentials"))?,
    )
}

fn from_document(document: AwsCredentialsResponse) -> Result<ExpiringCredentials, HttpAttemptError> {
    let expiration = humantime::parse_rfc3339(document.expiration.trim()).ok();
    let expiration = expiration.and_then(|expiration| expiration.duration_since(UNIX_EPOCH).ok());
    let expiration = expiration
        .ok_or_else(|| HttpAttemptError::permanent("the credentials have no valid expiration time"))?;
    let AwsCredentialsResponse { access_key_id: key, secret_access_key: secret, token, .. } = document;
    let expires_at_ms = i64::try_from(expiration.as_millis()).unwrap_or(i64::MAX);
    Ok(ExpiringCredentials {
        credentials: Credentials { key, secret, token: Some(token) },
        expires_at_ms,
        refresh_at_ms: (expires_at_ms - REFRESH_MARGIN_MS).max(system_time_ms() + MIN_REFRESH_INTERVAL_MS),
    })
}

#[cfg(test)]
mod tests;
