//! Reads another schema registry through Confluent's API, for an import.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Request, StatusCode, Uri, header};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::location::http_client_and_xml::HttpClient;
use crate::location::proxy::HttpProxyConfig;
use crate::registry_snapshot::{RegistrySnapshot, SettingsCopy, VersionCopy};

/// Number of subjects that are read concurrently.
const MAX_CONCURRENT_SUBJECTS: usize = 8;
/// Backoffs between the attempts of one request.
const RETRY_BACKOFFS_MS: [u64; 3] = [100, 500, 2_000];
/// Maximum number of characters of the source's error response to display.
const MAX_ERROR_CHARS: usize = 300;
/// Fields of a version or a configuration that change how clients write records, and that Altair does not support.
const UNSUPPORTED_FIELDS: [&str; 6] =
    ["metadata", "ruleSet", "defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"];

/// A registry that serves Confluent's API.
pub struct SourceRegistry {
    http: HttpClient,
    /// The URL without credentials and without a trailing slash.
    base: String,
    authorization: Option<String>,
}

impl SourceRegistry {
    /// Creates a client for `url`. Basic credentials are taken from the URL, or else from `user_info`, which has the
    /// form `USER:PASSWORD`.
    ///
    /// # Errors
    /// `InvalidRequest` if the URL is invalid.
    pub fn new(url: &str, user_info: Option<String>, timeout: Duration) -> Result<Self, ApiError> {
        // The message omits the URL, which may contain a password.
        let invalid = || {
            ApiError::new(ErrorCode::InvalidRequest, "invalid registry URL")
                .hint("use a URL such as http://registry:8081")
        };
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let scheme =
            uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme)).ok_or_else(invalid)?;
        let authority = uri.authority().ok_or_else(invalid)?.as_str();
        let (in_url, host) =
            authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let credentials =
            in_url.map(|user| percent_decode_str(user).collect()).or(user_info.map(String::into_bytes));
        let env_var =
            |names: &[&str]| names.iter().find_map(|name| std::env::var(name).ok().filter(|v| !v.is_empty()));
        Ok(Self {
            http: HttpClient::new(HttpProxyConfig::from_env(&env_var)?, timeout)?,
            base: format!("{scheme}://{host}{}", uri.path().trim_end_matches('/')),
            authorization: credentials
                .map(|bytes: Vec<u8>| format!("Basic {}", BASE64_STANDARD.encode(bytes))),
        })
    }

    /// Reads all versions, including soft-deleted ones, and the compatibility levels. Modes are not read, because
    /// the source is usually read-only during a migration.
    ///
    /// # Errors
    /// `ConnectionFailed`, `Denied`, or `InvalidSchema` if the source uses rules, metadata or contexts.
    pub async fn read(&self) -> Result<RegistrySnapshot, ApiError> {
        let subjects: Vec<String> =
            self.get("/subjects?deleted=true").await?.ok_or_else(|| self.not_a_registry())?;
        if let Some(subject) = subjects.iter().find(|subject| subject.starts_with(":.")) {
            return Err(unsupported(&format!("subject {subject:?}"), "a context"));
        }
        let reads = stream::iter(&subjects).map(|subject| self.read_subject(subject));
        let copies: Vec<_> = reads.buffered(MAX_CONCURRENT_SUBJECTS).try_collect().await?;
        let mut snapshot = RegistrySnapshot::default();
        let global = self.read_settings("/config", "the global configuration").await?;
        for (subject, (versions, settings)) in subjects.into_iter().zip(copies) {
            snapshot.versions.extend(versions);
            snapshot.settings.extend(settings.map(|settings| (subject, settings)));
        }
        snapshot.settings.extend(global.map(|settings| (String::new(), settings)));
        Ok(snapshot)
    }

    async fn read_subject(
        &self,
        subject: &str,
    ) -> Result<(Vec<VersionCopy>, Option<SettingsCopy>), ApiError> {
        let encoded = utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string();
        let path = format!("/subjects/{encoded}/versions");
        let all: Vec<u32> = self.get(&format!("{path}?deleted=true")).await?.unwrap_or_default();
        let live: Vec<u32> = self.get(&path).await?.unwrap_or_default();
        let mut versions = Vec::with_capacity(all.len());
        for version in all {
            let described = format!("version {version} of subject {subject:?}");
            let document: Value =
                self.get(&format!("{path}/{version}?deleted=true")).await?.ok_or_else(|| {
                    ApiError::new(
                        ErrorCode::UnknownSchema,
                        format!("the source registry lists {described}, but does not return it"),
                    )
                    .hint("make the source registry read-only, and run the import again")
                })?;
            reject_unsupported(&document, &described)?;
            let copy: VersionCopy = serde_json::from_value(document).map_err(|_| self.not_a_registry())?;
            versions.push(VersionCopy {
                subject: subject.to_owned(),
                version,
                deleted: !live.contains(&version),
                ..copy
            });
        }
        Ok((
            versions,
            self.read_settings(&format!("/config/{encoded}"), &format!("subject {subject:?}")).await?,
        ))
    }

    async fn read_settings(&self, path: &str, described: &str) -> Result<Option<SettingsCopy>, ApiError> {
        let Some(document): Option<Value> = self.get(path).await? else { return Ok(None) };
        reject_unsupported(&document, described)?;
        let text = |field: &str| document[field].as_str().unwrap_or_default().to_owned();
        let (compatibility, compatibility_policy) = (text("compatibilityLevel"), text("compatibilityPolicy"));
        Ok(Some(SettingsCopy { compatibility, compatibility_policy, mode: String::new() }))
    }

    /// Gets a JSON document, and retries after transient failures. Returns `None` for status 404.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ApiError> {
        let (url, mut backoffs) = (format!("{}{path}", self.base), RETRY_BACKOFFS_MS.into_iter());
        loop {
            let mut request =
                Request::get(&url).header(header::ACCEPT, "application/vnd.schemaregistry.v1+json");
            if let Some(authorization) = &self.authorization {
                request = request.header(header::AUTHORIZATION, authorization);
            }
            let request = request.body(Full::default()).map_err(|_| self.not_a_registry())?;
            let failed =
                |code, reason: String| ApiError::new(code, format!("failed to read {url}")).reason(reason);
            let (error, is_transient) = match self.http.exchange(request).await {
                Ok(response) if response.status() == StatusCode::NOT_FOUND => return Ok(None),
                Ok(response) if response.status().is_success() => {
                    return serde_json::from_slice(response.body())
                        .map(Some)
                        .map_err(|_| self.not_a_registry());
                }
                Ok(response) => {
                    let status = response.status();
                    let body: String =
                        String::from_utf8_lossy(response.body()).chars().take(MAX_ERROR_CHARS).collect();
                    let is_denied = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status);
                    let code = if is_denied { ErrorCode::Denied } else { ErrorCode::ConnectionFailed };
                    let is_transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
                    (failed(code, format!("{status}: {}", body.trim())), is_transient)
                }
                Err(error) => (failed(ErrorCode::ConnectionFailed, error.reason), error.is_transient),
            };
            match backoffs.next().filter(|_| is_transient) {
                Some(backoff_ms) => tokio::time::sleep(Duration::from_millis(backoff_ms)).await,
                None => return Err(error.hint("check the URL and the credentials of the source registry")),
            }
        }
    }

    fn not_a_registry(&self) -> ApiError {
        ApiError::new(
            ErrorCode::InvalidRequest,
            format!("{} does not respond like a schema registry", self.base),
        )
        .hint("use the URL that the serializers have as schema.registry.url")
    }
}

fn reject_unsupported(document: &Value, described: &str) -> Result<(), ApiError> {
    let used = UNSUPPORTED_FIELDS.into_iter().find(|field| !document[field].is_null());
    used.map_or(Ok(()), |field| Err(unsupported(described, field)))
}

fn unsupported(described: &str, feature: &str) -> ApiError {
    ApiError::new(
        ErrorCode::InvalidSchema,
        format!("{described} in the source registry has {feature}, which is not supported"),
    )
    .reason("nothing was imported, because clients would behave differently without this feature")
    .hint(
        "remove the feature from the source registry, or register the needed schemas individually in IMPORT \
         mode",
    )
}
