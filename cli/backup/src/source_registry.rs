//! Reads another schema registry through Confluent's API, for an import.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Request, StatusCode, Uri, header};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use crate::registry_import::RegistryImport;
use crate::registry_snapshot::{SettingsCopy, VersionCopy};
use object_storage::HttpClient;

/// Number of subjects that are read concurrently.
const MAX_CONCURRENT_SUBJECTS: usize = 8;
/// Backoffs between the attempts of one request.
const RETRY_BACKOFFS_MS: [u64; 3] = [100, 500, 2_000];
/// Maximum number of characters of the source's error response to display.
const MAX_ERROR_CHARS: usize = 300;
/// Fields of a version or a configuration that change how clients write records. Without a rule that encrypts a
/// field, they would send that field as plaintext.
const RULE_FIELDS: [&str; 3] = ["ruleSet", "defaultRuleSet", "overrideRuleSet"];
/// The other fields that Altair does not store.
const DROPPED_FIELDS: [&str; 5] =
    ["metadata", "defaultMetadata", "overrideMetadata", "alias", "compatibilityGroup"];

/// A subject of the source, or its global configuration.
#[derive(Default)]
struct SourceScope {
    versions: Vec<VersionCopy>,
    settings: Option<SettingsCopy>,
    /// The [`RULE_FIELDS`] and [`DROPPED_FIELDS`] that are in use.
    unsupported: BTreeSet<&'static str>,
}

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
        let env_var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Ok(Self {
            http: HttpClient::new(env_var, timeout)?,
            base: format!("{scheme}://{host}{}", uri.path().trim_end_matches('/')),
            authorization: credentials
                .map(|bytes: Vec<u8>| format!("Basic {}", BASE64_STANDARD.encode(bytes))),
        })
    }

    /// Reads all versions, including soft-deleted ones, and the compatibility levels. Modes are not read, because
    /// the source is usually read-only during a migration.
    ///
    /// # Errors
    /// `ConnectionFailed`, `Denied`, or `InvalidSchema` if the source has global rules.
    pub async fn read(&self) -> Result<RegistryImport, ApiError> {
        let subjects: Vec<String> =
            self.get("/subjects?deleted=true").await?.ok_or_else(|| self.not_a_registry())?;
        let global = self.read_settings("/config").await?;
        if global.has_rules() {
            return Err(ApiError::new(
                ErrorCode::InvalidSchema,
                "the source registry has global rules, which are not supported",
            )
            .reason("nothing was imported, because clients would behave differently without the rules")
            .hint(
                "remove the rules from the source registry, or register the needed schemas in IMPORT mode",
            ));
        }
        let mut import = RegistryImport::default();
        let RegistryImport { snapshot, report, has_confluent_rules } = &mut import;
        report.subjects = subjects.len();
        // Each context has its own ids.
        let (in_context, subjects): (Vec<_>, Vec<_>) =
            subjects.into_iter().partition(|name| name.starts_with(":."));
        report
            .skipped
            .extend(in_context.iter().map(|name| format!("subject {name:?}: contexts are not supported")));
        let reads = stream::iter(&subjects).map(|subject| self.read_subject(subject));
        let scopes: Vec<_> = reads.buffered(MAX_CONCURRENT_SUBJECTS).try_collect().await?;
        for (subject, scope) in subjects.into_iter().zip(scopes).chain([(String::new(), global)]) {
            report.versions += scope.versions.len();
            snapshot.last_id = snapshot.last_id.max(scope.versions.iter().map(|copy| copy.id).max());
            let described =
                if subject.is_empty() { "the registry".to_owned() } else { format!("subject {subject:?}") };
            // A serializer that uses the latest version would fall back to an older one that lacks the rules.
            if scope.has_rules() {
                report.skipped.push(format!("{described}: rules are not supported"));
                continue;
            }
            report.warnings.extend(
                scope.unsupported.iter().map(|field| format!("the {field} of {described} is not copied")),
            );
            snapshot.versions.extend(scope.versions);
            snapshot.settings.extend(scope.settings.map(|settings| (subject, settings)));
        }
        pin_latest_references(&mut snapshot.versions);
        if let Some(id) = snapshot.last_id {
            let max_id = self.probe(&format!("/schemas/ids/{id}?fetchMaxId=true")).await["maxId"].as_u64();
            match max_id.and_then(|max_id| u32::try_from(max_id).ok()) {
                Some(max_id) => snapshot.last_id = Some(id.max(max_id)),
                None => report.warnings.push(format!(
                    "the source does not report its highest id, so permanently deleted ids above {id} can be reused"
                )),
            }
        }
        *has_confluent_rules =
            self.probe("/v1/metadata/id").await["scope"]["clusters"]["schema-registry-cluster"] != "altair";
        Ok(import)
    }

    /// Gets a document that not every registry serves. Returns null if that fails.
    async fn probe(&self, path: &str) -> Value {
        self.get(path).await.ok().flatten().unwrap_or_default()
    }

    async fn read_subject(&self, subject: &str) -> Result<SourceScope, ApiError> {
        let encoded = utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string();
        let path = format!("/subjects/{encoded}/versions");
        let all: Vec<u32> = self.get(&format!("{path}?deleted=true")).await?.unwrap_or_default();
        let live: Vec<u32> = self.get(&path).await?.unwrap_or_default();
        let mut scope = self.read_settings(&format!("/config/{encoded}")).await?;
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
            scope.unsupported.extend(unsupported_fields(&document));
            let copy: VersionCopy = serde_json::from_value(document).map_err(|_| self.not_a_registry())?;
            scope.versions.push(VersionCopy {
                subject: subject.to_owned(),
                version,
                deleted: !live.contains(&version),
                text_indexes: copy.format() == Some(schema_formats::Format::Protobuf),
                ..copy
            });
        }
        Ok(scope)
    }

    async fn read_settings(&self, path: &str) -> Result<SourceScope, ApiError> {
        let Some(document): Option<Value> = self.get(path).await? else { return Ok(SourceScope::default()) };
        let text = |field: &str| document[field].as_str().unwrap_or_default().to_owned();
        let (compatibility, compatibility_policy) = (text("compatibilityLevel"), text("compatibilityPolicy"));
        let settings = Some(SettingsCopy { compatibility, compatibility_policy, mode: String::new() });
        Ok(SourceScope { versions: Vec::new(), settings, unsupported: unsupported_fields(&document) })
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

impl SourceScope {
    fn has_rules(&self) -> bool {
        RULE_FIELDS.iter().any(|field| self.unsupported.contains(field))
    }
}

fn unsupported_fields(document: &Value) -> BTreeSet<&'static str> {
    RULE_FIELDS.into_iter().chain(DROPPED_FIELDS).filter(|field| has_content(&document[field])).collect()
}

fn has_content(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(has_content),
        Value::Array(items) => !items.is_empty(),
        other => !other.is_null() && other != "",
    }
}

/// Replaces references to the latest version with its number. A broker would take the latest one imported so far.
fn pin_latest_references(versions: &mut [VersionCopy]) {
    versions.sort_by_key(|copy| (!copy.deleted, copy.version));
    let latest: BTreeMap<String, u32> =
        versions.iter().map(|copy| (copy.subject.clone(), copy.version)).collect_map();
    for used in versions.iter_mut().flat_map(|copy| copy.references.iter_mut().flatten()) {
        if used.version <= 0
            && let Some(&number) = latest.get(&used.subject)
        {
            used.version = number.into();
        }
    }
}
