//! An object store in Amazon S3 or an S3-compatible server.
//!
//! It uses only operations that all such servers support: get, put, delete and list. No object is larger than
//! a record file, so multipart uploads are not needed. Credentials come from the environment and are never
//! logged.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::uri::Scheme;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::aws_credential_provider::CredentialProvider;
use crate::aws_xml::{parse_error_body, xml_elements, xml_text};
use crate::http_client::{HttpAttemptError, HttpClient};
use crate::options::StoreOptions;
use crate::sigv4::{UnsignedRequest, percent_encode, signed_headers, system_time_ms};
use crate::store::{FileEntry, ObjectStore, StoreError};

/// Maximum attempts if the server has never responded, because its address may be wrong.
const MAX_INITIAL_ATTEMPTS: u32 = 7;
/// S3 error codes that are transient even if the HTTP status does not indicate it.
const TRANSIENT_ERROR_CODES: [&str; 4] = ["RequestTimeout", "SlowDown", "Throttling", "OperationAborted"];
const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(200);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(10);
const DEFAULT_REGION: &str = "us-east-1";

/// An object store under a key prefix of an S3 bucket.
pub(crate) struct S3Store {
    name: String,
    scheme: Scheme,
    /// The server's host, including the port.
    host: String,
    /// URL path of the bucket, without a trailing `/`.
    path: String,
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
    /// `InvalidRequest` if the endpoint, proxy or credential settings are invalid.
    pub(crate) fn open(
        bucket: &str,
        key_prefix: &str,
        endpoint: Option<&str>,
        options: StoreOptions,
        env_var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ApiError> {
        let env_var = |names: &[&str]| {
            names.iter().filter_map(|name| env_var(name)).find(|value| !value.trim().is_empty())
        };
        let region =
            env_var(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let endpoint =
            endpoint.map(str::to_owned).or_else(|| env_var(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let invalid = |endpoint: &str| {
            let message = format!("invalid S3 endpoint {endpoint:?}");
            ApiError::new(ErrorCode::InvalidRequest, message)
                .hint("use a URL such as https://s3.example.com:9000")
        };
        // Amazon expects virtual-hosted-style URLs, but its certificates do not cover bucket names with a
        // dot. Other servers often have a single host name, so they get path-style URLs.
        let is_path_style = endpoint.is_some() || bucket.contains('.');
        let endpoint = endpoint.unwrap_or_else(|| match is_path_style {
            true => format!("https://s3.{region}.amazonaws.com"),
            false => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        });
        let uri: Uri = endpoint.parse().map_err(|_| invalid(&endpoint))?;
        let scheme = uri.scheme().filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        // Reject user info in the URL, because it would put a secret on the command line.
        let host = uri.authority().filter(|host| !host.as_str().contains('@'));
        let (scheme, host) = scheme.zip(host).ok_or_else(|| invalid(&endpoint))?;
        let path = uri.path().trim_end_matches('/');
        let path = if is_path_style { format!("{path}/{bucket}") } else { path.to_owned() };
        let credential_provider = CredentialProvider::new(&env_var, &region)?;
        let key_prefix = key_prefix.trim_matches('/');
        let key_prefix = if key_prefix.is_empty() { String::new() } else { format!("{key_prefix}/") };
        let (scheme, host, name) = (scheme.clone(), host.to_string(), bucket.to_owned());
        let (responses, accepts_checksums) = (AtomicU64::new(0), OnceLock::new());
        let http = HttpClient::new(|name| env_var(&[name]), options.timeout)?;
        Ok(Self {
            name,
            scheme,
            host,
            path,
            region,
            credential_provider,
            key_prefix,
            http,
            options,
            responses,
            accepts_checksums,
        })
    }

    /// Sends a request and retries transient errors. Returns the response body, or `None` if the object does
    /// not exist.
    async fn send_with_retries(
        &self,
        operation: &str,
        request: S3Request<'_>,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut backoff = MIN_RETRY_BACKOFF;
        let (mut responses, mut last_response) = (self.responses.load(Ordering::Relaxed), Instant::now());
        for attempt in 1.. {
            let error = match self.try_request(&request).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // The timeout applies to a silent server. One that responds with a transient error gets all attempts.
            let before = std::mem::replace(&mut responses, self.responses.load(Ordering::Relaxed));
            if responses > before {
                last_response = Instant::now();
            }
            let max_attempts =
                self.options.max_attempts.min(if responses > 0 { u32::MAX } else { MAX_INITIAL_ATTEMPTS });
            if !error.is_transient || attempt >= max_attempts || last_response.elapsed() >= self.http.timeout
            {
                let message = format!("cannot {operation} at {}", self.location());
                return Err(StoreError::Failed { what: message, reason: error.reason });
            }
            tracing::debug!(operation, reason = error.reason, "retrying S3 request");
            sleep(backoff.min(self.http.timeout)).await;
            backoff = next_backoff(backoff);
        }
        Ok(None)
    }

    /// Sends a request, and sends it again without its checksum if the server may have rejected that.
    ///
    /// Servers reject checksums in many ways. Checksums are turned off only once the same request has succeeded without one.
    async fn try_request(&self, request: &S3Request<'_>) -> Result<Option<Bytes>, HttpAttemptError> {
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
    ) -> Result<Option<Bytes>, HttpAttemptError> {
        let path = match s3_request.key {
            // An empty key addresses the bucket itself.
            "" => format!("{}/", self.path),
            key => format!("{}/{}", self.path, percent_encode(key, true)),
        };
        let unsigned = UnsignedRequest {
            method: s3_request.method,
            host: &self.host,
            path: &path,
            query: &s3_request.query,
            body: &s3_request.body,
            region: &self.region,
            has_checksum,
            time_ms: system_time_ms(),
        };
        let separator = if s3_request.query.is_empty() { "" } else { "?" };
        let uri = format!("{}://{}{path}{separator}{}", self.scheme, self.host, s3_request.query);
        let mut request = Request::builder().method(s3_request.method).uri(uri);
        for (name, value) in
            signed_headers(&unsigned, self.credential_provider.credentials(&self.http).await?.as_ref())
        {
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
        if response.status().is_success() {
            return Ok(Some(response.into_body()));
        }
        let (code, message) = parse_error_body(response.body());
        if response.status() == StatusCode::NOT_FOUND && code != "NoSuchBucket" {
            return Ok(None);
        }
        Err(self.classify_error(&response, code, message))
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
        let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let reason = match (status, region) {
            (StatusCode::MOVED_PERMANENTLY | StatusCode::BAD_REQUEST, Some(region))
                if region != self.region =>
            {
                format!("the bucket is in region {region}: set AWS_REGION")
            }
            (StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, _)
                if self.credential_provider.is_anonymous() =>
            {
                format!("{status}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            _ => [status.to_string(), code, message]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(", "),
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
            query.extend(token.map(|token| format!("continuation-token={}", percent_encode(&token, false))));
            query.extend(with_dirs.then(|| "delimiter=%2F".to_owned()));
            query.push("list-type=2".to_owned());
            query.push(format!("prefix={}", percent_encode(&prefix, false)));
            let request = S3Request { method: "GET", key: "", query: query.join("&"), body: Bytes::new() };
            let page = self.send_with_retries("list", request).await?.unwrap_or_default();
            let page = S3ListObjectsPage::parse(&String::from_utf8_lossy(&page)).ok_or_else(|| {
                StoreError::Failed {
                    what: format!("cannot list objects at {}", self.location()),
                    reason: "the response is not a valid object listing".to_owned(),
                }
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
}

impl<'a> S3Request<'a> {
    fn object(method: &'static str, key: &'a str, body: Bytes) -> Self {
        Self { method, key, query: String::new(), body }
    }
}

/// One page of a `ListObjectsV2` response.
#[derive(Debug, Default, PartialEq, Eq)]
struct S3ListObjectsPage {
    files: Vec<FileEntry>,
    dirs: Vec<String>,
    continuation_token: Option<String>,
}

impl S3ListObjectsPage {
    /// Parses a `ListObjectsV2` response. Relies on the fact that none of the relevant XML elements is nested
    /// in another of the same name.
    fn parse(text: &str) -> Option<Self> {
        let (_, text) = text.split_once("<ListBucketResult")?;
        let file = |part: &str| {
            let bytes = xml_text(part, "Size")?.trim().parse().ok()?;
            Some(FileEntry { name: xml_text(part, "Key")?, bytes })
        };
        let files = xml_elements(text, "Contents").map(file).collect::<Option<_>>()?;
        let dirs = xml_elements(text, "CommonPrefixes").filter_map(|part| xml_text(part, "Prefix")).collect();
        let is_truncated = xml_text(text, "IsTruncated").is_some_and(|value| value.trim() == "true");
        let continuation_token = xml_text(text, "NextContinuationToken").filter(|_| is_truncated);
        // Reject a truncated page without a continuation token, which would otherwise look like a complete
        // listing.
        (is_truncated == continuation_token.is_some()).then_some(Self { files, dirs, continuation_token })
    }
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
            match self
                .send_with_retries(&format!("write {name}"), S3Request::object("PUT", &key, content))
                .await?
            {
                Some(_) => Ok(()),
                None => Err(StoreError::Missing(format!("{}/{name}", self.location()))),
            }
        }
        .boxed()
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        async move {
            let key = format!("{}{name}", self.key_prefix);
            let found = self
                .send_with_retries(&format!("read {name}"), S3Request::object("GET", &key, Bytes::new()))
                .await?;
            found.ok_or_else(|| StoreError::Missing(format!("{}/{name}", self.location())))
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
            self.send_with_retries(&format!("remove {name}"), S3Request::object("DELETE", &key, Bytes::new()))
                .await
                .map(drop)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::mock_http_server::serve;

    fn open(endpoint: Option<&str>, variables: &[(&str, &str)]) -> Result<S3Store, ApiError> {
        let env_var =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        S3Store::open(
            "backups",
            "/shop/",
            endpoint,
            StoreOptions::for_backups(Duration::from_secs(40)),
            &env_var,
        )
    }

    #[test]
    fn bucket_url_is_derived_and_debug_output_hides_secrets() {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "planted-id"),
            ("AWS_SECRET_ACCESS_KEY", "planted"),
            ("AWS_REGION", "eu-west-1"),
        ];
        let bucket = open(None, &keys).unwrap();
        assert_eq!((bucket.host.as_str(), bucket.path.as_str()), ("backups.s3.eu-west-1.amazonaws.com", ""));
        assert_eq!((bucket.location().as_str(), bucket.key_prefix.as_str()), ("s3://backups/shop", "shop/"));
        assert!(!bucket.credential_provider.is_anonymous() && !format!("{bucket:?}").contains("planted"));
        let bucket = open(Some("http://10.0.0.7:9000"), &[]).unwrap();
        assert_eq!((bucket.host.as_str(), bucket.path.as_str()), ("10.0.0.7:9000", "/backups"));
        assert!(bucket.credential_provider.is_anonymous());
        for invalid in ["10.0.0.7", "ftp://a", "http://user:planted@a", "http://"] {
            assert!(open(Some(invalid), &[]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn list_page_is_parsed() {
        let text = "<?xml?><ListBucketResult xmlns=\"x\"><Prefix>a/</Prefix><IsTruncated>true</IsTruncated>\
            <Contents><Key>a/1&amp;lt;</Key><ETag>&#34;e&#34;</ETag><Size>5</Size></Contents><Contents><Size>0</Size><Key>a/2</Key></Contents>\
            <CommonPrefixes><Prefix>a/b/</Prefix></CommonPrefixes><NextContinuationToken>t&#43;=</NextContinuationToken></ListBucketResult>";
        let file = |name: &str, bytes| FileEntry { name: name.to_owned(), bytes };
        let page = S3ListObjectsPage::parse(text).unwrap();
        assert_eq!(page.files, [file("a/1&lt;", 5), file("a/2", 0)]);
        assert_eq!((page.dirs, page.continuation_token), (vec!["a/b/".to_owned()], Some("t+=".to_owned())));
        assert_eq!(
            S3ListObjectsPage::parse("<ListBucketResult></ListBucketResult>"),
            Some(S3ListObjectsPage::default())
        );
        for invalid in ["", "<html>", "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"]
        {
            assert_eq!(S3ListObjectsPage::parse(invalid), None, "{invalid}");
        }
    }

    /// Goal: an object is written with its checksum, which buckets with Object Lock require, and without it
    /// if the server rejects checksums.
    #[tokio::test]
    async fn put_retries_transient_errors_and_detects_checksum_support() {
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>"));
        let success = (200, String::new());
        let (busy, permanent) = (error(400, "RequestTimeout"), error(400, "InvalidRequest"));
        for (responses, has_checksum) in [
            (vec![busy.clone(), success.clone(), permanent.clone()], vec![true, true, true]),
            (
                vec![error(400, "InvalidArgument"), success.clone(), permanent.clone()],
                vec![true, false, false],
            ),
            (
                vec![error(501, "NotImplemented"), busy, error(501, "NotImplemented"), success, permanent],
                vec![true, false, true, false, false],
            ),
        ] {
            let (next, all) = (AtomicUsize::new(0), responses.clone());
            let (url, requests) = serve(move |_| all[next.fetch_add(1, Ordering::Relaxed)].clone());
            let bucket = open(Some(&url), &[]).unwrap();
            bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap();
            let rejected = bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap_err();
            assert!(rejected.to_string().contains("InvalidRequest"), "{rejected}");
            let checksum_header = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=\r\n";
            let found: Vec<bool> =
                requests.try_iter().map(|request| request.contains(checksum_header)).collect();
            assert_eq!(found, has_checksum, "{responses:?}");
        }
    }

    #[tokio::test]
    async fn unrelated_error_does_not_disable_checksums() {
        let (url, requests) = serve(|request| match request.contains("/denied ") {
            true => (403, "<Error><Code>AccessDenied</Code></Error>".to_owned()),
            false => (200, String::new()),
        });
        let bucket = open(Some(&url), &[]).unwrap();
        let error = bucket.put("denied".to_owned(), Bytes::from_static(b"abc")).await.unwrap_err();
        assert!(error.to_string().contains("403"), "{error}");
        bucket.put("allowed".to_owned(), Bytes::from_static(b"abc")).await.unwrap();
        assert!(requests.try_iter().last().unwrap().contains("x-amz-checksum-sha256: "));
    }

    #[tokio::test]
    async fn https_goes_through_the_proxy() {
        let (proxy, requests) = serve(|_| (403, String::new()));
        let proxy = proxy.replace("://", "://user:p%40ss@");
        let bucket = open(Some("https://s3.invalid"), &[("HTTPS_PROXY", &proxy)]).unwrap();
        bucket.try_request(&S3Request::object("GET", "a", Bytes::new())).await.unwrap_err();
        let request = requests.try_recv().unwrap();
        assert!(request.starts_with("CONNECT s3.invalid:443 "), "{request}");
        assert!(request.contains("Basic dXNlcjpwQHNz"), "{request}");
    }

    #[tokio::test]
    async fn unresponsive_server_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        let bucket = S3Store::open(
            "backups",
            "",
            Some(&url),
            StoreOptions::for_backups(Duration::from_millis(50)),
            &|_| None,
        )
        .unwrap();
        let error = bucket.get("a".to_owned()).await.unwrap_err();
        assert!(matches!(error, StoreError::Failed { .. }), "{error}");
    }

    #[test]
    fn busy_server_is_retried_for_one_minute() {
        let backoffs = std::iter::successors(Some(MIN_RETRY_BACKOFF), |backoff| Some(next_backoff(*backoff)));
        let total_secs =
            |attempts: u32| backoffs.clone().take(attempts as usize - 1).sum::<Duration>().as_secs();
        assert_eq!(
            (
                total_secs(MAX_INITIAL_ATTEMPTS),
                total_secs(StoreOptions::for_backups(Duration::ZERO).max_attempts)
            ),
            (12, 62)
        );
    }
}
