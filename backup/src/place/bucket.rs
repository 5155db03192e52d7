//! A backup store in Amazon S3 or an S3-compatible server.
//!
//! It uses only operations that all such servers support: get, put, delete and list. No object is larger than
//! a record file, so multipart uploads are not needed. Credentials come from the environment and are never
//! logged.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::Clock;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::uri::Scheme;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::credentials::Purse;
use super::http::{Http, Trouble, element, parts, words};
use super::proxy::Proxy;
use super::sign::{Unsigned, encoded, headers};
use crate::store::{Store, StoreError, Stored};

/// Maximum attempts for a request that fails with a transient error. With backoff, they take about one
/// minute.
const ATTEMPTS: u32 = 12;
/// Maximum attempts if the server has never responded, because its address may be wrong.
const FIRST_ATTEMPTS: u32 = 7;
/// S3 error codes that are transient even if the HTTP status does not indicate it.
const PASSING: [&str; 4] = ["RequestTimeout", "SlowDown", "Throttling", "OperationAborted"];
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const REGION: &str = "us-east-1";

/// A backup store under a key prefix of an S3 bucket.
pub(super) struct Bucket {
    name: String,
    /// The server's URL scheme. `host` includes the port.
    scheme: Scheme,
    host: String,
    /// URL path of the bucket, without a trailing `/`.
    path: String,
    region: String,
    purse: Purse,
    /// Key prefix of the store. Ends with `/` unless it is empty.
    folder: String,
    http: Http,
    /// Number of responses from the server so far.
    responses: AtomicU64,
    /// Whether the server accepts object checksums, once that is known. Buckets with Object Lock require
    /// them, and some servers reject any request that has one.
    takes_checksums: OnceLock<bool>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Store").field("location", &self.place()).finish_non_exhaustive()
    }
}

impl Bucket {
    /// Opens a bucket in Amazon S3 or at a custom endpoint. `env_var` reads an environment variable.
    ///
    /// # Errors
    /// `InvalidRequest` if the endpoint, proxy or credential settings are invalid.
    pub(super) fn open(
        (bucket, folder): (&str, &str),
        endpoint: Option<&str>,
        timeout: Duration,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ApiError> {
        let variable = |names: &[&str]| {
            names.iter().filter_map(|name| variable(name)).find(|value| !value.trim().is_empty())
        };
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| REGION.to_owned());
        let endpoint =
            endpoint.map(str::to_owned).or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let wrong = |endpoint: &str| {
            let message = format!("invalid S3 endpoint {endpoint:?}");
            ApiError::new(ErrorCode::InvalidRequest, message)
                .hint("use a URL such as https://s3.example.com:9000")
        };
        // Amazon expects virtual-hosted-style URLs, but its certificates do not cover bucket names with a
        // dot. Other servers often have a single host name, so they get path-style URLs.
        let is_path = endpoint.is_some() || bucket.contains('.');
        let endpoint = endpoint.unwrap_or_else(|| match is_path {
            true => format!("https://s3.{region}.amazonaws.com"),
            false => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        });
        let uri: Uri = endpoint.parse().map_err(|_| wrong(&endpoint))?;
        let scheme = uri.scheme().filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        // Reject user info in the URL, because it would put a secret on the command line.
        let host = uri.authority().filter(|host| !host.as_str().contains('@'));
        let (scheme, host) = scheme.zip(host).ok_or_else(|| wrong(&endpoint))?;
        let path = uri.path().trim_end_matches('/');
        let path = if is_path { format!("{path}/{bucket}") } else { path.to_owned() };
        let purse = Purse::new(&variable, &region)?;
        let folder = folder.trim_matches('/');
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let (scheme, host, name) = (scheme.clone(), host.to_string(), bucket.to_owned());
        let (responses, takes_checksums) = (AtomicU64::new(0), OnceLock::new());
        let http = Http::new(Proxy::from_env(&variable)?, timeout)?;
        Ok(Self { name, scheme, host, path, region, purse, folder, http, responses, takes_checksums })
    }

    /// Sends a request and retries transient errors. Returns the response body, or `None` if the object does
    /// not exist.
    async fn call(&self, what: &str, ask: Ask<'_>) -> Result<Option<Bytes>, StoreError> {
        let mut pause = PAUSE_MIN;
        let (mut responses, mut responded) = (self.responses.load(Ordering::Relaxed), Instant::now());
        for attempt in 1.. {
            let trouble = match self.attempt(&ask).await {
                Ok(answer) => return Ok(answer),
                Err(trouble) => trouble,
            };
            // The timeout applies to a silent server. One that responds with a transient error gets all attempts.
            let before = std::mem::replace(&mut responses, self.responses.load(Ordering::Relaxed));
            if responses > before {
                responded = Instant::now();
            }
            let most = if responses > 0 { ATTEMPTS } else { FIRST_ATTEMPTS };
            if !trouble.may_pass || attempt >= most || responded.elapsed() >= self.http.timeout {
                let what = format!("cannot {what} at {}", self.place());
                return Err(StoreError::Failed { what, reason: trouble.reason });
            }
            tracing::debug!(what = operation, reason = trouble.reason, "retrying S3 request");
            sleep(pause.min(self.http.timeout)).await;
            pause = longer(pause);
        }
        Ok(None)
    }

    /// Sends a request, and sends it again without its checksum if the server may have rejected that.
    ///
    /// Servers reject checksums in many ways. Checksums are turned off only once the same request has succeeded without one.
    async fn attempt(&self, ask: &Ask<'_>) -> Result<Option<Bytes>, Trouble> {
        let known = self.takes_checksums.get().copied();
        if ask.body.is_empty() || known.is_some() {
            return self.send(ask, !ask.body.is_empty() && known == Some(true)).await;
        }
        let (result, has_checksum) = match self.send(ask, true).await {
            Err(rejected) if !rejected.may_pass => {
                let retried = self.send(ask, false).await;
                (retried.map_err(|trouble| if trouble.may_pass { trouble } else { rejected }), false)
            }
            result => (result, true),
        };
        if matches!(result, Ok(Some(_))) {
            self.takes_checksums.get_or_init(|| has_checksum);
        }
        result
    }

    async fn send(&self, ask: &Ask<'_>, has_checksum: bool) -> Result<Option<Bytes>, Trouble> {
        let path = match ask.key {
            // An empty key addresses the bucket itself.
            "" => format!("{}/", self.path),
            key => format!("{}/{}", self.path, encoded(key, true)),
        };
        let unsigned = Unsigned {
            method: ask.method,
            host: &self.host,
            path: &path,
            query: &ask.query,
            body: &ask.body,
            region: &self.region,
            has_checksum,
            time_ms: Clock::system().now_ms(),
        };
        let sign = if ask.query.is_empty() { "" } else { "?" };
        let uri = format!("{}://{}{path}{sign}{}", self.scheme, self.host, ask.query);
        let mut request = Request::builder().method(ask.method).uri(uri);
        for (name, value) in headers(&unsigned, self.purse.credentials(&self.http).await?.as_ref()) {
            request = request.header(name, value);
        }
        let request = request.header("content-length", ask.body.len()).body(Full::new(ask.body.clone()));
        let request = request.map_err(|_| {
            Trouble::lasts("cannot build a request: the URL or the credentials contain invalid characters")
        })?;
        let answer = self.http.exchange(request).await?;
        self.responses.fetch_add(1, Ordering::Relaxed);
        if answer.status().is_success() {
            return Ok(Some(answer.into_body()));
        }
        let (code, words) = words(answer.body());
        if answer.status() == StatusCode::NOT_FOUND && code != "NoSuchBucket" {
            return Ok(None);
        }
        Err(self.trouble(&answer, code, words))
    }

    /// Converts an error response. Region and credential problems get a hint; other errors keep the server's
    /// message.
    fn trouble(&self, answer: &Response<Bytes>, code: String, words: String) -> Trouble {
        let status = answer.status();
        let passing = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
        let is_unwell = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let may_pass = is_unwell || passing.contains(&status) || PASSING.contains(&code.as_str());
        let region = answer.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let reason = match (status, region) {
            (StatusCode::MOVED_PERMANENTLY | StatusCode::BAD_REQUEST, Some(region))
                if region != self.region =>
            {
                format!("the bucket is in region {region}: set AWS_REGION")
            }
            (StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, _) if self.purse.is_empty() => {
                format!("{status}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            _ => [status.to_string(), code, words]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(", "),
        };
        Trouble { reason, may_pass }
    }

    /// Lists the objects under `dir`, following pagination. If `with_dirs` is true, lists one level only and
    /// also returns its subdirectories.
    async fn list(&self, below: &str, folders: bool) -> Result<(Vec<Stored>, Vec<String>), StoreError> {
        let below = below.trim_matches('/');
        let prefix = if below.is_empty() { self.folder.clone() } else { format!("{}{below}/", self.folder) };
        let (mut files, mut found, mut token) = (Vec::new(), Vec::new(), None::<String>);
        loop {
            // Signing requires the query parameters to be sorted by name.
            let mut query = Vec::new();
            query.extend(token.map(|token| format!("continuation-token={}", encoded(&token, false))));
            query.extend(folders.then(|| "delimiter=%2F".to_owned()));
            query.push("list-type=2".to_owned());
            query.push(format!("prefix={}", encoded(&prefix, false)));
            let ask = Ask { method: "GET", key: "", query: query.join("&"), body: Bytes::new() };
            let page = self.call("list", ask).await?.unwrap_or_default();
            let page = Page::read(&String::from_utf8_lossy(&page)).ok_or_else(|| StoreError::Failed {
                what: format!("cannot list objects at {}", self.place()),
                reason: "the response is not a valid object listing".to_owned(),
            })?;
            let name = |key: &str| key.strip_prefix(&prefix).map(str::to_owned);
            files.extend(
                page.files.into_iter().filter_map(|file| Some(Stored { name: name(&file.name)?, ..file })),
            );
            found.extend(page.folders.iter().filter_map(|folder| name(folder.trim_end_matches('/'))));
            token = page.next;
            if token.is_none() {
                return Ok((files, found));
            }
        }
    }
}

/// A request for an object, or for the bucket if the key is empty.
struct Ask<'a> {
    method: &'static str,
    key: &'a str,
    query: String,
    body: Bytes,
}

impl<'a> Ask<'a> {
    fn object(method: &'static str, key: &'a str, body: Bytes) -> Self {
        Self { method, key, query: String::new(), body }
    }
}

/// One page of a `ListObjectsV2` response.
#[derive(Debug, Default, PartialEq, Eq)]
struct Page {
    files: Vec<Stored>,
    folders: Vec<String>,
    next: Option<String>,
}

impl Page {
    /// Parses a `ListObjectsV2` response. Relies on the fact that none of the relevant XML elements is nested
    /// in another of the same name.
    fn read(text: &str) -> Option<Self> {
        let (_, text) = text.split_once("<ListBucketResult")?;
        let file = |part: &str| {
            let bytes = element(part, "Size")?.trim().parse().ok()?;
            Some(Stored { name: element(part, "Key")?, bytes })
        };
        let files = parts(text, "Contents").map(file).collect::<Option<_>>()?;
        let folders = parts(text, "CommonPrefixes").filter_map(|part| element(part, "Prefix")).collect();
        let is_cut = element(text, "IsTruncated").is_some_and(|cut| cut.trim() == "true");
        let next = element(text, "NextContinuationToken").filter(|_| is_cut);
        // Reject a truncated page without a continuation token, which would otherwise look like a complete
        // listing.
        (is_cut == next.is_some()).then_some(Self { files, folders, next })
    }
}

/// Returns the next exponential backoff.
fn longer(pause: Duration) -> Duration {
    (pause * 2).min(PAUSE_MAX)
}

impl Store for Bucket {
    fn place(&self) -> String {
        format!("s3://{}/{}", self.name, self.folder).trim_end_matches('/').to_owned()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        async move {
            let key = format!("{}{name}", self.folder);
            match self.call(&format!("write {name}"), Ask::object("PUT", &key, content)).await? {
                Some(_) => Ok(()),
                None => Err(StoreError::Missing(format!("{}/{name}", self.place()))),
            }
        }
        .boxed()
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        async move {
            let key = format!("{}{name}", self.folder);
            let found = self.call(&format!("read {name}"), Ask::object("GET", &key, Bytes::new())).await?;
            found.ok_or_else(|| StoreError::Missing(format!("{}/{name}", self.place())))
        }
        .boxed()
    }

    fn files(&self, below: String) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>> {
        async move { Ok(self.list(&below, false).await?.0) }.boxed()
    }

    fn folders(&self, below: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        async move { Ok(self.list(&below, true).await?.1) }.boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        async move {
            let key = format!("{}{name}", self.folder);
            self.call(&format!("remove {name}"), Ask::object("DELETE", &key, Bytes::new())).await.map(drop)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::super::mock::serve;
    use super::*;

    fn open(endpoint: Option<&str>, variables: &[(&str, &str)]) -> Result<Bucket, ApiError> {
        let variable = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        Bucket::open(("backups", "/shop/"), endpoint, Duration::from_secs(40), &variable)
    }

    #[test]
    fn a_bucket_is_found_by_its_address_and_shows_no_secret() {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "planted-id"),
            ("AWS_SECRET_ACCESS_KEY", "planted"),
            ("AWS_REGION", "eu-west-1"),
        ];
        let bucket = open(None, &keys).unwrap();
        assert_eq!((bucket.host.as_str(), bucket.path.as_str()), ("backups.s3.eu-west-1.amazonaws.com", ""));
        assert_eq!((bucket.place().as_str(), bucket.folder.as_str()), ("s3://backups/shop", "shop/"));
        assert!(!bucket.purse.is_empty() && !format!("{bucket:?}").contains("planted"));
        let bucket = open(Some("http://10.0.0.7:9000"), &[]).unwrap();
        assert_eq!((bucket.host.as_str(), bucket.path.as_str()), ("10.0.0.7:9000", "/backups"));
        assert!(bucket.purse.is_empty());
        for wrong in ["10.0.0.7", "ftp://a", "http://user:planted@a", "http://"] {
            assert!(open(Some(wrong), &[]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_list_is_read_page_by_page() {
        let text = "<?xml?><ListBucketResult xmlns=\"x\"><Prefix>a/</Prefix><IsTruncated>true</IsTruncated>\
            <Contents><Key>a/1&amp;lt;</Key><ETag>&#34;e&#34;</ETag><Size>5</Size></Contents><Contents><Size>0</Size><Key>a/2</Key></Contents>\
            <CommonPrefixes><Prefix>a/b/</Prefix></CommonPrefixes><NextContinuationToken>t&#43;=</NextContinuationToken></ListBucketResult>";
        let file = |name: &str, bytes| Stored { name: name.to_owned(), bytes };
        let page = Page::read(text).unwrap();
        assert_eq!(page.files, [file("a/1&lt;", 5), file("a/2", 0)]);
        assert_eq!((page.folders, page.next), (vec!["a/b/".to_owned()], Some("t+=".to_owned())));
        assert_eq!(Page::read("<ListBucketResult></ListBucketResult>"), Some(Page::default()));
        for wrong in ["", "<html>", "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"] {
            assert_eq!(Page::read(wrong), None, "{wrong}");
        }
    }

    /// Goal: an object is written with its checksum, which buckets with Object Lock require, and without it
    /// if the server rejects checksums.
    #[tokio::test]
    async fn a_write_goes_on_over_errors_that_pass() {
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>"));
        let fine = (200, String::new());
        let (busy, full) = (error(400, "RequestTimeout"), error(400, "InvalidRequest"));
        for (answers, has_checksum) in [
            (vec![busy.clone(), fine.clone(), full.clone()], vec![true, true, true]),
            (vec![error(400, "InvalidArgument"), fine.clone(), full.clone()], vec![true, false, false]),
            (
                vec![error(501, "NotImplemented"), busy, error(501, "NotImplemented"), fine, full],
                vec![true, false, true, false, false],
            ),
        ] {
            let (next, all) = (AtomicUsize::new(0), answers.clone());
            let (url, asked) = serve(move |_| all[next.fetch_add(1, Ordering::Relaxed)].clone());
            let bucket = open(Some(&url), &[]).unwrap();
            bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap();
            let refused = bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap_err();
            assert!(refused.to_string().contains("InvalidRequest"), "{refused}");
            let sum = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=\r\n";
            let found: Vec<bool> = asked.try_iter().map(|request| request.contains(sum)).collect();
            assert_eq!(found, has_checksum, "{answers:?}");
        }
    }

    #[tokio::test]
    async fn an_unrelated_error_does_not_turn_checksums_off() {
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
        bucket.attempt(&Ask::object("GET", "a", Bytes::new())).await.unwrap_err();
        let request = requests.try_recv().unwrap();
        assert!(request.starts_with("CONNECT s3.invalid:443 "), "{request}");
        assert!(request.contains("Basic dXNlcjpwQHNz"), "{request}");
    }

    #[tokio::test]
    async fn a_silent_server_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        let bucket = Bucket::open(("backups", ""), Some(&url), Duration::from_millis(50), &|_| None).unwrap();
        let error = bucket.get("a".to_owned()).await.unwrap_err();
        assert!(matches!(error, StoreError::Failed { .. }), "{error}");
    }

    #[test]
    fn a_server_that_is_busy_is_waited_for_for_a_minute() {
        let pauses = std::iter::successors(Some(PAUSE_MIN), |pause| Some(longer(*pause)));
        let all = |attempts: u32| pauses.clone().take(attempts as usize - 1).sum::<Duration>().as_secs();
        assert_eq!((all(FIRST_ATTEMPTS), all(ATTEMPTS)), (12, 62));
    }
}
