//! Tests of the S3 store against mock servers and MinIO on loopback.

mod settings;

use super::*;
use crate::mock_http_server::{error_response, serve, serve_in_order, serve_one_connection};
use crate::store::assert_every_operation_fails;

fn at(endpoint: &str) -> BucketSettings<'_> {
    BucketSettings { endpoint: Some(endpoint), ..BucketSettings::default() }
}

fn open(endpoint: Option<&str>, variables: &[(&str, &str)]) -> Result<S3Store, ApiError> {
    open_bucket(endpoint.map(at).unwrap_or_default(), variables)
}

fn open_bucket(settings: BucketSettings<'_>, variables: &[(&str, &str)]) -> Result<S3Store, ApiError> {
    let env_var =
        |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    S3Store::open("backups", "/shop/", settings, StoreOptions::for_backups(Duration::from_secs(40)), &env_var)
}

#[test]
fn bucket_url_is_derived_and_debug_output_hides_secrets() {
    let keys = [
        ("AWS_ACCESS_KEY_ID", "planted-id"),
        ("AWS_SECRET_ACCESS_KEY", "planted"),
        ("AWS_REGION", "eu-west-1"),
    ];
    let bucket = open(None, &keys).unwrap();
    assert_eq!(
        (bucket.url.host.as_str(), bucket.url.path.as_str()),
        ("backups.s3.eu-west-1.amazonaws.com", "")
    );
    assert_eq!((bucket.location().as_str(), bucket.key_prefix.as_str()), ("s3://backups/shop", "shop/"));
    assert!(!bucket.credential_provider.is_anonymous() && !format!("{bucket:?}").contains("planted"));
    let bucket = open(Some("http://10.0.0.7:9000"), &[]).unwrap();
    assert_eq!((bucket.url.host.as_str(), bucket.url.path.as_str()), ("10.0.0.7:9000", "/backups"));
    assert!(bucket.credential_provider.is_anonymous());
    for invalid in ["10.0.0.7", "ftp://a", "http://user:planted@a", "http://"] {
        assert!(!open(Some(invalid), &[]).unwrap_err().message.contains("planted"), "{invalid}");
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
    for invalid in ["", "<html>", "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"] {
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
        (vec![error(400, "InvalidArgument"), success.clone(), permanent.clone()], vec![true, false, false]),
        (
            vec![error(501, "NotImplemented"), busy, error(501, "NotImplemented"), success, permanent],
            vec![true, false, true, false, false],
        ),
    ] {
        let (url, requests) = serve_in_order(responses.clone());
        let bucket = open(Some(&url), &[]).unwrap();
        bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap();
        let rejected = bucket.put("a".to_owned(), Bytes::from_static(b"abc")).await.unwrap_err();
        assert!(rejected.to_string().contains("InvalidRequest"), "{rejected}");
        let checksum_header = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=\r\n";
        let found: Vec<bool> = requests.try_iter().map(|request| request.contains(checksum_header)).collect();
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
    bucket.try_request(&S3Request::new("GET", "a")).await.unwrap_err();
    let request = requests.try_recv().unwrap();
    assert!(request.starts_with("CONNECT s3.invalid:443 "), "{request}");
    assert!(request.contains("Basic dXNlcjpwQHNz"), "{request}");
}

#[tokio::test]
async fn unresponsive_server_times_out() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let bucket =
        S3Store::open("backups", "", at(&url), StoreOptions::for_backups(Duration::from_millis(50)), &|_| {
            None
        })
        .unwrap();
    let error = bucket.get("a".to_owned()).await.unwrap_err();
    assert!(matches!(error, StoreError::Failed { .. }), "{error}");
}

#[test]
fn busy_server_is_retried_for_one_minute() {
    let backoffs = std::iter::successors(Some(MIN_RETRY_BACKOFF), |backoff| Some(next_backoff(*backoff)));
    let total_secs = |attempts: u32| backoffs.clone().take(attempts as usize - 1).sum::<Duration>().as_secs();
    assert_eq!(
        (
            total_secs(MAX_INITIAL_ATTEMPTS),
            total_secs(StoreOptions::for_backups(Duration::ZERO).max_attempts)
        ),
        (12, 62)
    );
}

fn open_with(url: &str, options: StoreOptions) -> S3Store {
    S3Store::open("data", "", at(url), options, &|_| None).unwrap()
}

#[tokio::test]
async fn only_no_such_key_means_a_missing_object() {
    for response in [error_response(404, "NoSuchBucket", ""), (404, "<html>no route</html>".to_owned())] {
        let (url, _requests) = serve(move |_| response.clone());
        assert_every_operation_fails(&open(Some(&url), &[]).unwrap(), "404").await;
    }
    let (url, _requests) = serve(|_| error_response(404, "NoSuchKey", ""));
    let bucket = open(Some(&url), &[]).unwrap();
    assert_eq!(bucket.get("a".into()).await, Err(StoreError::Missing("s3://backups/shop/a".into())));
    assert_eq!(bucket.remove("a".into()).await, Ok(()));
    assert!(matches!(bucket.put("a".into(), "b".into()).await, Err(StoreError::Failed { .. })));
}

#[tokio::test]
async fn error_document_or_page_with_status_200_fails_every_operation() {
    for (body, expected) in [
        ("\n <?xml version=\"1.0\"?><Error><Code>InternalError</Code></Error>", "200 OK with InternalError"),
        ("<Error><Code>NoSuchKey</Code></Error>", "200 OK with NoSuchKey"),
        ("<!DOCTYPE html><p>Down for maintenance", "200 OK with an unexpected body"),
    ] {
        let (url, requests) = serve(move |_| (200, body.to_owned()));
        let options = StoreOptions { max_attempts: 2, ..StoreOptions::BROKER };
        assert_every_operation_fails(&open_with(&url, options), expected).await;
        assert_eq!(requests.try_iter().count(), 10, "each operation is retried");
    }
}

#[tokio::test]
async fn put_without_an_etag_succeeds_only_if_the_object_can_be_read_back() {
    for (stored, is_success) in [("abc", true), ("ab", false), ("", false)] {
        let response =
            |body: &str| format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let bucket =
            open_with(&serve_one_connection(vec![response(""), response(stored)]), StoreOptions::BROKER);
        assert_eq!(bucket.put("a".into(), "abc".into()).await.is_ok(), is_success, "{stored}");
    }
}

#[tokio::test]
async fn only_transient_errors_use_all_attempts() {
    for (status, code, attempts) in [
        (500, "InternalError", 2),
        (503, "SlowDown", 2),
        (409, "OperationAborted", 2),
        (403, "InvalidObjectState", 1),
        (307, "TemporaryRedirect", 1),
    ] {
        let (url, requests) = serve(move |_| error_response(status, code, ""));
        let bucket = open_with(&url, StoreOptions { max_attempts: 2, ..StoreOptions::BROKER });
        bucket.get("a".into()).await.unwrap_err();
        assert_eq!(requests.try_iter().count(), attempts, "{code}");
    }
}

#[tokio::test]
async fn expired_token_is_replaced_if_possible_and_never_shown() {
    let (url, requests) = serve(|request| match request.contains("planted") {
        true => error_response(400, "ExpiredToken", "planted has expired"),
        false => (200, "content".to_owned()),
    });
    let keys = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_SESSION_TOKEN", "planted")];
    let error = open(Some(&url), &keys).unwrap().get("a".into()).await.unwrap_err();
    assert!(error.to_string().ends_with("ExpiredToken, *** has expired"), "{error}");
    assert_eq!(requests.try_iter().count(), 1);

    let fields = r#""AccessKeyId":"k","SecretAccessKey":"s","Expiration":"2100-01-01T00:00:00Z""#;
    let documents = ["planted", "fresh"].map(|token| (200, format!(r#"{{{fields},"Token":"{token}"}}"#)));
    let (agent, _requests) = serve_in_order(documents.into());
    let bucket = open(Some(&url), &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent)]).unwrap();
    assert_eq!(bucket.get("a".into()).await.unwrap(), "content");
}

#[tokio::test]
async fn listing_follows_tokens_across_empty_pages_unless_they_repeat() {
    let page = |content: &str| (200, format!("<ListBucketResult>{content}</ListBucketResult>"));
    let more =
        page("<IsTruncated>true</IsTruncated><NextContinuationToken>1/&#x2B;=</NextContinuationToken>");
    let last = page("<Contents><Key>shop/a/b</Key><Size>1</Size></Contents>");
    let (url, requests) = serve_in_order(vec![more.clone(), last.clone(), more.clone(), more, last]);
    let bucket = open(Some(&url), &[]).unwrap();
    assert_eq!(bucket.list_files("a".into()).await.unwrap(), [FileEntry { name: "b".into(), bytes: 1 }]);
    let request = requests.try_iter().last().unwrap();
    assert!(request.contains("?continuation-token=1%2F%2B%3D&list-type=2&prefix=shop%2Fa%2F "), "{request}");
    bucket.list_files("a".into()).await.unwrap_err();
}

#[tokio::test]
async fn connection_is_reused_and_oversized_or_partial_body_is_rejected() {
    for (last, expected) in [
        ("content-length: 999999999999\r\n\r\n", "larger than 3 bytes"),
        ("transfer-encoding: chunked\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n", "larger than 3 bytes"),
        ("content-length: 3\r\n\r\nab", "complete response body"),
    ] {
        let responses =
            ["content-length: 3\r\n\r\nabc", last].map(|rest| format!("HTTP/1.1 200 OK\r\n{rest}"));
        let options = StoreOptions { max_object_bytes: 3, max_attempts: 1, ..StoreOptions::BROKER };
        let bucket = open_with(&serve_one_connection(responses.into()), options);
        assert_eq!(bucket.get("a".into()).await.unwrap(), "abc");
        let error = bucket.get("a".into()).await.unwrap_err();
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}

#[tokio::test]
async fn deadline_ends_the_retries() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (timeout, deadline) = (Duration::from_secs(3_600), Some(Duration::from_millis(10)));
    let options = StoreOptions { timeout, deadline, ..StoreOptions::BROKER };
    let bucket = open_with(&format!("http://{}", silent.local_addr().unwrap()), options);
    tokio::time::timeout(Duration::from_secs(60), assert_every_operation_fails(&bucket, TIMED_OUT))
        .await
        .unwrap();
}

#[tokio::test]
async fn download_may_outlast_the_deadline_of_other_requests() {
    let deadline = Duration::from_secs(1);
    let (url, _) = crate::mock_http_server::serve(move |_| {
        std::thread::sleep(deadline * 3 / 2);
        (200, "records".to_owned())
    });
    let bucket = open_with(&url, StoreOptions { deadline: Some(deadline), ..StoreOptions::BROKER });
    assert_eq!(bucket.get("chunk".to_owned()).await.unwrap(), "records");
}

/// The object is larger than the socket buffers, so the upload is blocked when it is dropped.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn dropped_upload_to_a_hanging_server_frees_its_memory() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let timeout = Duration::from_millis(400);
    let options = StoreOptions { timeout, deadline: Some(timeout / 2), ..StoreOptions::BROKER };
    let bucket = open_with(&format!("http://{}", silent.local_addr().unwrap()), options);
    let content = Bytes::from(vec![0; 16 << 20]);
    let freed = async {
        bucket.put("a".into(), content.clone()).await.unwrap_err();
        while !content.is_unique() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), freed).await.unwrap();
}

struct ServerProcess(std::process::Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test]
#[ignore = "needs minio in PATH"]
async fn minio_pages_listings_and_reports_errors() {
    let dir = tempfile::tempdir().unwrap();
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut command = std::process::Command::new("minio");
    command.args(["server", "--quiet", "--address", &address, "--certs-dir", "certs", "buckets"]);
    command.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "only-here")]);
    command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
    let _server = ServerProcess(command.current_dir(dir.path()).spawn().unwrap());
    let [bucket, denied] = ["only-here", "wrong"].map(|secret| {
        let keys = [("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", secret)];
        open(Some(&format!("http://{address}")), &keys).unwrap()
    });
    // The retries of the first request wait for the server to start.
    assert_every_operation_fails(&bucket, "NoSuchBucket").await;
    bucket.send_with_retries("create the bucket", S3Request::new("PUT", "")).await.unwrap();
    assert_every_operation_fails(&denied, "SignatureDoesNotMatch").await;

    let dirs: Vec<String> = (0..1_005).map(|index| format!("{index:04} +&<'ä%=\t")).collect();
    for dirs in dirs.chunks(16) {
        let writes = dirs.iter().map(|dir| bucket.put(format!("a/{dir}/x"), "abc".into()));
        futures::future::try_join_all(writes).await.unwrap();
    }
    bucket.put("ab/empty".into(), Bytes::new()).await.unwrap();
    let files: Vec<_> = dirs.iter().map(|dir| FileEntry { name: format!("{dir}/x"), bytes: 3 }).collect();
    assert_eq!(bucket.list_files("a".into()).await.unwrap(), files);
    assert_eq!(bucket.list_dirs("a".into()).await.unwrap(), dirs);
    let name = format!("a/{}", files[0].name);
    assert_eq!(bucket.get(name.clone()).await.unwrap(), "abc");
    for _ in 0..2 {
        bucket.remove(name.clone()).await.unwrap();
        assert!(matches!(bucket.get(name.clone()).await, Err(StoreError::Missing(_))));
    }
}
