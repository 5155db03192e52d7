//! An object store in Amazon S3 or an S3-compatible server.
//!
//! It uses only operations that all such servers support: get, put, delete and list. Objects are small, so
//! multipart uploads are not needed. Every request is idempotent and can be retried. Redirects are not followed.
//!
//! Status 200 alone proves nothing: S3 can send an error document with it, and a gateway can send its own page.
//! Neither is mistaken for an object, because Altair stores no XML or HTML.

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aws_lc_rs::digest::{Digest, SHA256, digest};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use outbound_http::TrustStore;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::aws_credential_provider::CredentialProvider;
use crate::aws_endpoints::{AwsRegion, BucketUrl};
use crate::aws_profile::AwsProfile;
use crate::aws_xml::{S3ListObjectsPage, is_markup, parse_error_body, xml_text};
use crate::bucket_settings::BucketSettings;
use crate::http_client::{HttpAttemptError, HttpClient};
use crate::options::{StoreOptions, TIMED_OUT};
use crate::sigv4::{UnsignedRequest, percent_encode, signed_headers, system_time_ms};
use crate::store::{FileEntry, ObjectStore, StoreError};

/// Maximum attempts if the server has never responded, because its address may be wrong.
const MAX_INITIAL_ATTEMPTS: u32 = 7;
const DOWNLOAD_DEADLINE_FACTOR: u32 = 15;
/// S3 error codes that are transient even if the HTTP status does not indicate it.
const TRANSIENT_ERROR_CODES: [&str; 4] = ["RequestTimeout", "SlowDown", "Throttling", "OperationAborted"];
const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(200);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(10);
const NO_CREDENTIALS_HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, \
    or AWS_EC2_METADATA_SERVICE_ENDPOINT=http://169.254.169.254 for the role of an EC2 instance";

/// An object store under a key prefix of an S3 bucket.
pub(crate) struct S3Store {
    name: String,
    url: BucketUrl,
    encryption_headers: Vec<(&'static str, String)>,
    region: String,
    credential_provider: CredentialProvider,
    /// Key prefix of the store. Ends with `/` unless it is empty.
    key_prefix: String,
    http: HttpClient,
    options: StoreOptions,
    /// Number of responses from the server so far.
    responses: AtomicU64,
    /// Whether the server accepts object checksums, once that is known. Buckets with Object Lock require
    /// them, and some servers reject any request that has one.
    accepts_checksums: OnceLock<bool>,
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Store").field("location", &self.location()).finish_non_exhaustive()
    }
}

impl S3Store {
    /// Opens a bucket in Amazon S3 or at a custom endpoint. `env_var` reads an environment variable.
    ///
    /// # Errors
    /// `InvalidRequest` if the endpoint, encryption, CA, proxy or credential settings are invalid.
    pub(crate) fn open(
        bucket: &str,
        key_prefix: &str,
        settings: BucketSettings<'_>,
        options: StoreOptions,
        env_var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ApiError> {
        let env_var = |names: &[&str]| {
            names.iter().filter_map(|name| env_var(name)).find(|value| !value.trim().is_empty())
        };
        if !settings.is_kms_key_valid() {
            let message = "the KMS key must be an ID, an alias or an ARN, and cannot be used with AES256";
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        let credential_provider = CredentialProvider::new(&env_var, options.role_session_name)?;
        let profile = credential_provider.profile().map(AwsProfile::read_variables).unwrap_or_default();
        let env_var = |names: &[&str]| {
            env_var(names).or_else(|| names.iter().find_map(|name| profile.get(*name).cloned()))
        };
        let style = profile.get("AWS_ADDRESSING_STYLE").map(String::as_str);
        let addressing_style = settings
            .addressing_style
            .or(style.filter(|style| BucketSettings::ADDRESSING_STYLES.contains(style)));
        let url = BucketUrl::new(bucket, BucketSettings { addressing_style, ..settings }, &env_var)?;
        let mut roots = TrustStore::from_system();
        if let Some(file) = env_var(&["AWS_CA_BUNDLE"]) {
            roots.add_pem_file(&file).map_err(|reason| {
                ApiError::new(
                    ErrorCode::InvalidRequest,
                    format!("cannot load AWS_CA_BUNDLE {file}: {reason}"),
                )
            })?;
        }
        let mut http = HttpClient::with_roots(|name| env_var(&[name]), options.timeout, roots)?;
        http.max_response_bytes = options.max_object_bytes;
        let key_prefix = key_prefix.trim_matches('/');
        Ok(Self {
            name: bucket.to_owned(),
            url,
            encryption_headers: settings.encryption_headers(),
            region: AwsRegion::from_env(&env_var).name,
            credential_provider,
            key_prefix: if key_prefix.is_empty() { String::new() } else { format!("{key_prefix}/") },
            http,
            options,
            responses: AtomicU64::new(0),
            accepts_checksums: OnceLock::new(),
        })
    }

    /// Sends a request and retries transient errors. Returns the response, or `None` if the object does
    /// not exist.
    async fn send_with_retries(
        &self,
        operation: &str,
        request: S3Request<'_>,
    ) -> Result<Option<Response<Bytes>>, StoreError> {
        // The HTTP client ends a download that stalls, so one that makes progress may take much longer.
        let factor =
            if request.method == "GET" && request.query.is_empty() { DOWNLOAD_DEADLINE_FACTOR } else { 1 };
        let options = StoreOptions {
            deadline: self.options.deadline.map(|deadline| deadline * factor),
            ..self.options
        };
        let result = options.within_deadline(self.retry(operation, &request).boxed()).await;
        result.unwrap_or_else(|| Err(TIMED_OUT.to_owned())).map_err(|reason| self.failure(operation, reason))
    }

    fn failure(&self, operation: &str, reason: String) -> StoreError {
        StoreError::Failed { what: format!("cannot {operation} at {}", self.location()), reason }
    }

    async fn retry(
        &self,
        operation: &str,
        request: &S3Request<'_>,
    ) -> Result<Option<Response<Bytes>>, String> {
        let (mut backoff, mut attempt) = (MIN_RETRY_BACKOFF, 0_u32);
        let (mut responses, mut last_response) = (self.responses.load(Ordering::Relaxed), Instant::now());
        loop {
            attempt += 1;
            let error = match self.try_request(request).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if error.reason.ends_with("UnknownIssuer") {
                return Err(format!(
                    "{}: set AWS_CA_BUNDLE to a PEM file with the server's CA",
                    error.reason
                ));
            }
            // The timeout applies to a silent server. One that responds with a transient error gets all attempts.
            let before = std::mem::replace(&mut responses, self.responses.load(Ordering::Relaxed));
            if responses > before {
                last_response = Instant::now();
            }
            let max_attempts =
                self.options.max_attempts.min(if responses > 0 { u32::MAX } else { MAX_INITIAL_ATTEMPTS });
            if !error.is_transient || attempt >= max_attempts || last_response.elapsed() >= self.http.timeout
            {
                return Err(error.reason);
            }
            tracing::debug!(operation, reason = error.reason, "retrying S3 request");
            sleep(with_jitter(backoff).min(self.http.timeout)).await;
            backoff = next_backoff(backoff);
        }
    }

    /// Sends a request, and sends it again without its checksum if the server may have rejected that.
    ///
    /// Servers reject checksums in many ways. Checksums are turned off only once the same request has succeeded without one.
    async fn try_request(
        &self,
        request: &S3Request<'_>,
    ) -> Result<Option<Response<Bytes>>, HttpAttemptError> {
        let accepts_checksums = self.accepts_checksums.get().copied();
        if request.body.is_empty() || accepts_checksums.is_some() {
            return self.send(request, !request.body.is_empty() && accepts_checksums == Some(true)).await;
        }
        let (result, has_checksum) = match self.send(request, true).await {
            Err(rejected) if !rejected.is_transient => {
                let retried = self.send(request, false).await;
                (retried.map_err(|error| if error.is_transient { error } else { rejected }), false)
            }
            result => (result, true),
        };
        if matches!(result, Ok(Some(_))) {
            self.accepts_checksums.get_or_init(|| has_checksum);
        }
        result
    }

    async fn send(
        &self,
        s3_request: &S3Request<'_>,
        has_checksum: bool,
    ) -> Result<Option<Response<Bytes>>, HttpAttemptError> {
        let path = match s3_request.key {
            // An empty key addresses the bucket itself.
            "" => format!("{}/", self.url.path),
            key => format!("{}/{}", self.url.path, percent_encode(key, true)),
        };
        let unsigned = UnsignedRequest {
            method: s3_request.method,
            host: &self.url.host,
            path: &path,
            query: &s3_request.query,
            body_sha256: s3_request.body_sha256,
            region: &self.region,
            has_checksum,
            extra_headers: if s3_request.method == "PUT" { &self.encryption_headers } else { &[] },
            time_ms: system_time_ms(),
        };
        let separator = if s3_request.query.is_empty() { "" } else { "?" };
        let uri = format!("{}://{}{path}{separator}{}", self.url.scheme, self.url.host, s3_request.query);
        let mut request = Request::builder().method(s3_request.method).uri(uri);
        let credentials = self.credential_provider.credentials(&self.http).await?;
        for (name, value) in signed_headers(&unsigned, credentials.as_ref()) {
            request = request.header(name, value);
        }
        let request =
            request.header("content-length", s3_request.body.len()).body(Full::new(s3_request.body.clone()));
        let request = request.map_err(|_| {
            HttpAttemptError::permanent(
                "cannot build a request: the URL or the credentials contain invalid characters",
            )
        })?;
        let response = self.http.exchange(request).await?;
        self.responses.fetch_add(1, Ordering::Relaxed);
        if response.status().is_success() && s3_request.accepts_body(response.body()) {
            return Ok(Some(response));
        }
        let token = credentials.as_ref().and_then(|credentials| credentials.token.as_deref());
        let (code, message) = parse_error_body(response.body(), token.as_slice());
        if response.status().is_success() {
            let detail = if code.is_empty() { "an unexpected body" } else { &code };
            let reason = format!("{} with {detail} {message}", response.status());
            return Err(HttpAttemptError::transient(reason.trim_end()));
        }
        // Status 404 alone can also mean a missing bucket, or a proxy that has no route to the server.
        if code == "NoSuchKey" && s3_request.method != "PUT" {
            return Ok(None);
        }
        let can_refresh =
            credentials.is_some_and(|credentials| self.credential_provider.invalidate(&credentials, &code));
        let error = self.classify_error(&response, code, message);
        Err(HttpAttemptError { is_transient: error.is_transient || can_refresh, ..error })
    }

    /// Converts an error response. Region and credential problems get a hint; other errors keep the server's
    /// message.
    fn classify_error(&self, response: &Response<Bytes>, code: String, message: String) -> HttpAttemptError {
        let status = response.status();
        let transient_statuses = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
        let is_server_failure = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let is_transient = is_server_failure
            || transient_statuses.contains(&status)
            || TRANSIENT_ERROR_CODES.contains(&code.as_str());
        let header = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let region = header
            .map(str::to_owned)
            .or_else(|| xml_text(&String::from_utf8_lossy(response.body()), "Region"));
        let is_name = |region: &str| {
            (1..64).contains(&region.len()) && region.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let region = region.filter(|region| is_name(region) && *region != self.region);
        let parts = [status.to_string(), code, message];
        let error = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ");
        let reason = match (status.as_u16(), region) {
            (300..=400, Some(region)) => {
                format!("the bucket is in region {region}: set AWS_REGION ({error})")
            }
            (300..400, None) => {
                format!("redirects are not followed: check AWS_REGION and the endpoint ({error})")
            }
            (401 | 403, _) if self.credential_provider.is_anonymous() => {
                format!("{status}: {NO_CREDENTIALS_HINT}")
            }
            _ => error,
        };
        HttpAttemptError { reason, is_transient }
    }

    /// Lists the objects under `dir`, following pagination. If `with_dirs` is true, lists one level only and
    /// also returns its subdirectories.
    async fn list(&self, dir: &str, with_dirs: bool) -> Result<(Vec<FileEntry>, Vec<String>), StoreError> {
        let dir = dir.trim_matches('/');
        let prefix =
            if dir.is_empty() { self.key_prefix.clone() } else { format!("{}{dir}/", self.key_prefix) };
        let (mut files, mut dirs, mut token) = (Vec::new(), Vec::new(), None::<String>);
        loop {
            // Signing requires the query parameters to be sorted by name.
            let mut query = Vec::new();
            query.extend(
                token.as_ref().map(|token| format!("continuation-token={}", percent_encode(token, false))),
            );
            query.extend(with_dirs.then(|| "delimiter=%2F".to_owned()));
            query.push("list-type=2".to_owned());
            query.push(format!("prefix={}", percent_encode(&prefix, false)));
            let request = S3Request { query: query.join("&"), ..S3Request::new("GET", "") };
            let page = self.send_with_retries("list", request).await?.unwrap_or_default();
            let page = S3ListObjectsPage::parse(&String::from_utf8_lossy(page.body()))
                // A server that ignores the token would return its first page forever.
                .filter(|page| token.is_none() || page.continuation_token != token)
                .ok_or_else(|| {
                    self.failure("list objects", "the response is not a valid object listing; the endpoint must not include the bucket".to_owned())
                })?;
            let name = |key: &str| key.strip_prefix(&prefix).map(str::to_owned);
            files.extend(
                page.files.into_iter().filter_map(|file| Some(FileEntry { name: name(&file.name)?, ..file })),
            );
            dirs.extend(page.dirs.iter().filter_map(|folder| name(folder.trim_end_matches('/'))));
            token = page.continuation_token;
            if token.is_none() {
                return Ok((files, dirs));
            }
        }
    }
}

/// A request for an object, or for the bucket if the key is empty.
struct S3Request<'a> {
    method: &'static str,
    key: &'a str,
    query: String,
    body: Bytes,
    body_sha256: Digest,
}

impl<'a> S3Request<'a> {
    fn new(method: &'static str, key: &'a str) -> Self {
        Self { method, key, query: String::new(), body: Bytes::new(), body_sha256: digest(&SHA256, b"") }
    }

    /// Returns true if a successful response to this request can have this body.
    fn accepts_body(&self, body: &[u8]) -> bool {
        match (self.method, self.key) {
            ("GET", "") => String::from_utf8_lossy(body).contains("<ListBucketResult"),
            ("DELETE", _) => body.trim_ascii().is_empty(),
            _ => !is_markup(body),
        }
    }
}

/// Varies a backoff by up to a quarter, so that throttled requests are not retried together.
fn with_jitter(backoff: Duration) -> Duration {
    backoff.mul_f64(0.75 + (RandomState::new().hash_one(backoff) % 500) as f64 / 1000.0)
}

/// Returns the next exponential backoff.
fn next_backoff(backoff: Duration) -> Duration {
    (backoff * 2).min(MAX_RETRY_BACKOFF)
}

impl ObjectStore for S3Store {
    fn location(&self) -> String {
        format!("s3://{}/{}", self.name, self.key_prefix).trim_end_matches('/').to_owned()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        async move {
            let key = format!("{}{name}", self.key_prefix);
            let operation = format!("write {name}");
            // Hashing takes milliseconds, which would delay the other tasks of this thread.
            let hashed = tokio::task::spawn_blocking(move || (digest(&SHA256, &content), content)).await;
            let (body_sha256, body) = hashed.map_err(|error| self.failure(&operation, error.to_string()))?;
            let request = S3Request { body: body.clone(), body_sha256, ..S3Request::new("PUT", &key) };
            let response = self.send_with_retries(&operation, request).await?.unwrap_or_default();
            if response.headers().contains_key(http::header::ETAG) && response.body().is_empty() {
                return Ok(());
            }
            // The response is not that of S3, but a proxy may only have removed the header.
            match self.send_with_retries(&operation, S3Request::new("GET", &key)).await? {
                Some(stored) if *stored.body() == body => Ok(()),
                _ => {
                    Err(self.failure(&operation, "the server reported success without storing it".to_owned()))
                }
            }
        }
        .boxed()
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        async move {
            let key = format!("{}{name}", self.key_prefix);
            let found = self.send_with_retries(&format!("read {name}"), S3Request::new("GET", &key)).await?;
            found
                .map(Response::into_body)
                .ok_or_else(|| StoreError::Missing(format!("{}/{name}", self.location())))
        }
        .boxed()
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        async move { Ok(self.list(&dir, false).await?.0) }.boxed()
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        async move { Ok(self.list(&dir, true).await?.1) }.boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        async move {
            let key = format!("{}{name}", self.key_prefix);
            self.send_with_retries(&format!("remove {name}"), S3Request::new("DELETE", &key)).await.map(drop)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests;
