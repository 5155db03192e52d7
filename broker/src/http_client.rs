//! A small HTTP and HTTPS client for the broker's own outgoing requests (OIDC and trace export). It uses the
//! proxy configured in the environment.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use outbound_http::{HttpProxy, PooledClient, TrustStore, build_client, format_error_chain};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

/// Default timeout of a request, including reading the response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response body, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// An error from an outgoing HTTP request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpClientError {
    #[error("no root CA certificates found on this machine, so server certificates cannot be verified")]
    NoRootCertificates,
    #[error("failed to configure TLS: {0}")]
    Tls(String),
    #[error("invalid URL {0:?}")]
    InvalidUrl(String),
    #[error("request to {uri} timed out")]
    Timeout { uri: Uri },
    #[error("cannot connect to {uri}: {reason}")]
    Unreachable { uri: Uri, reason: String },
    #[error("{uri} returned HTTP {status}")]
    ErrorStatus { uri: Uri, status: StatusCode, retry_after: Option<String> },
    #[error("response from {uri} is incomplete or larger than 1 MiB")]
    InvalidBody { uri: Uri },
}

/// An HTTP client for GET and POST requests with small bodies.
pub(crate) struct HttpClient {
    http: PooledClient,
}

impl HttpClient {
    /// Creates a client that trusts the system's root certificates and uses the proxy configured in the
    /// environment.
    pub(crate) fn new() -> Result<Self, HttpClientError> {
        Self::with_proxy(HttpProxy::from_env_or_warn(), true)
    }

    /// Like [`Self::new`], but for a single URL. Root certificates, which many containers lack, are loaded
    /// only if the URL uses HTTPS.
    pub(crate) fn for_url(address: &str) -> Result<Self, HttpClientError> {
        Self::with_proxy(HttpProxy::from_env_or_warn(), is_https(address))
    }

    fn with_proxy(proxy: Option<HttpProxy>, is_https: bool) -> Result<Self, HttpClientError> {
        let roots = if is_https { TrustStore::from_system() } else { TrustStore::new([]) };
        if is_https && roots.is_empty() {
            return Err(HttpClientError::NoRootCertificates);
        }
        let http =
            build_client(proxy, roots, None).map_err(|error| HttpClientError::Tls(error.to_string()))?;
        Ok(Self { http })
    }

    /// Sends a GET request and returns the response body.
    pub(crate) async fn get(&self, address: &str) -> Result<Bytes, HttpClientError> {
        self.send(build_request(Method::GET, address, HeaderMap::new(), Bytes::new())?, REQUEST_TIMEOUT, &[])
            .await
    }

    /// Sends a POST request and returns the response body.
    pub(crate) async fn post(
        &self,
        address: &str,
        headers: &HeaderMap,
        body: Bytes,
        request_timeout: Duration,
    ) -> Result<Bytes, HttpClientError> {
        self.send(build_request(Method::POST, address, headers.clone(), body)?, request_timeout, &[]).await
    }

    /// Posts an encoded form to an OAuth endpoint. Also returns the body of an OAuth error response.
    pub(crate) async fn post_oauth_form(
        &self,
        address: &str,
        mut headers: HeaderMap,
        form: String,
    ) -> Result<Bytes, HttpClientError> {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let request = build_request(Method::POST, address, headers, Bytes::from(form))?;
        self.send(request, REQUEST_TIMEOUT, &[StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED]).await
    }

    async fn send(
        &self,
        request: Request<Full<Bytes>>,
        request_timeout: Duration,
        accepted_errors: &[StatusCode],
    ) -> Result<Bytes, HttpClientError> {
        let uri = request.uri().clone();
        let exchange = async {
            let response = self.http.request(request).await.map_err(|error| {
                let reason = format_error_chain(&error);
                HttpClientError::Unreachable { uri: uri.clone(), reason }
            })?;
            if !response.status().is_success() && !accepted_errors.contains(&response.status()) {
                let retry_after =
                    response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
                let retry_after = retry_after.map(str::to_owned);
                return Err(HttpClientError::ErrorStatus {
                    uri: uri.clone(),
                    status: response.status(),
                    retry_after,
                });
            }
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
            Ok(body.map_err(|_| HttpClientError::InvalidBody { uri: uri.clone() })?.to_bytes())
        };
        let result = timeout(request_timeout, exchange).await;
        result.map_err(|_| HttpClientError::Timeout { uri: uri.clone() })?
    }
}

/// Returns true if `text` is an absolute HTTP or HTTPS URL.
pub(crate) fn is_http_url(text: &str) -> bool {
    let uri = text.parse::<Uri>();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.authority().is_some())
}

fn is_https(address: &str) -> bool {
    address.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// Splits a URL into the text before its `user:password`, those credentials, and the text after the `@`.
fn split_credentials(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let authority = rest.split(['/', '?', '#']).next()?;
    let (credentials, _) = authority.rsplit_once('@')?;
    Some((scheme, credentials, rest.get(credentials.len() + 1..)?))
}

/// Hides the credentials of a URL, for logs and other output.
pub(crate) fn redact(url: &str) -> String {
    split_credentials(url).map_or_else(|| url.to_owned(), |(scheme, _, rest)| format!("{scheme}***@{rest}"))
}

/// Builds a request. Credentials in the URL are removed from it, so that they never appear in an error, and
/// are sent as basic authentication unless `headers` already has an `Authorization` header.
fn build_request(
    method: Method,
    address: &str,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, HttpClientError> {
    let mut url = address.to_owned();
    if let Some((scheme, credentials, rest)) = split_credentials(address) {
        url = format!("{scheme}{rest}");
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let encoded = BASE64.encode(percent_decode_str(&format!("{user}:{password}")).collect::<Vec<u8>>());
        if let Ok(mut value) = HeaderValue::try_from(format!("Basic {encoded}")) {
            value.set_sensitive(true);
            headers.entry(header::AUTHORIZATION).or_insert(value);
        }
    }
    let request = Request::builder().method(method).uri(&url).body(Full::new(body));
    let mut request = request.map_err(|_| HttpClientError::InvalidUrl(url))?;
    *request.headers_mut() = headers;
    Ok(request)
}

#[cfg(test)]
mod tests {
    use engine::runtime::{FatalShutdown, TaskScope};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn proxy_is_used_for_remote_hosts_but_not_for_loopback() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 4_096];
                let count = stream.read(&mut request).await.unwrap_or(0);
                let is_proxy = request[..count].starts_with(b"CONNECT login.example:443 ");
                let status = if is_proxy { "403 for tests" } else { "200 OK" };
                let response =
                    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{{}}");
                drop(stream.write_all(response.as_bytes()).await);
            }
        };
        TaskScope::root(FatalShutdown::new()).spawn("proxy", serve);
        let proxy = HttpProxy::from_env(|name| (name == "HTTPS_PROXY").then(|| address.clone())).unwrap();
        let Ok(client) = HttpClient::with_proxy(proxy, true) else {
            return test_support::skip("this machine has no root certificates");
        };
        assert_eq!(&*client.get(&format!("http://{address}/keys")).await.unwrap(), b"{}");
        let error = client.get("https://login.example/keys").await.unwrap_err().to_string();
        assert!(error.contains("403 for tests"), "{error}");
    }

    #[test]
    fn url_scheme_is_case_insensitive() {
        assert_eq!(["HTTPS://a", "https://a", "http://https"].map(is_https), [true, true, false]);
    }

    #[test]
    fn url_credentials_are_sent_as_basic_auth_and_redacted() {
        let url = "https://u:p%40ss@host:4318/a@b";
        assert_eq!(redact(url), "https://***@host:4318/a@b");
        assert_eq!(["u:p@ss@host", "http://host/a@b"].map(redact), ["***@host", "http://host/a@b"]);
        let request = build_request(Method::GET, url, HeaderMap::new(), Bytes::new()).unwrap();
        assert_eq!(request.uri(), "https://host:4318/a@b");
        assert_eq!(
            request.headers()[header::AUTHORIZATION],
            format!("Basic {}", BASE64.encode("u:p@ss")).as_str()
        );
    }
}
