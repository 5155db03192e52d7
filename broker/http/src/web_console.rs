//! Serves the web console: static files that are embedded in the binary and contact only this broker.

use std::time::Duration;

use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use super::problem_json::http_error_response;
use super::response::{HttpResponse, full_response};
use super::router::Route;

/// Route timeout. The handlers never block.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets the console run only its own scripts and connect only to this broker, whatever a displayed record
/// contains.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; \
    connect-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// An embedded console asset.
struct EmbeddedConsoleAsset {
    name: &'static str,
    /// The `ETag`, which changes with the content.
    tag: &'static str,
    plain: &'static [u8],
    gzipped: &'static [u8],
}

// Defines `FILES` and `FOLDER`, the directory name that the page uses for them. The name changes whenever a
// file changes.
include!(concat!(env!("OUT_DIR"), "/console.rs"));

const INDEX_PAGE: &str = "index.html";
/// Makes the browser revalidate its cached copy on every use.
const CACHE_REVALIDATE: &str = "no-cache";
const CACHE_IMMUTABLE: &str = "public, max-age=31536000, immutable";

/// Serves the page at `/` and all other files under `/console/`. During a rolling upgrade, a browser may have
/// loaded the page from another broker that uses a different asset directory, or none. That browser gets this
/// broker's files and must revalidate them.
pub(super) fn routes() -> Vec<Route> {
    ["/", "/console/{file}", "/console/{folder}/{file}"]
        .map(|path| {
            Route::new(Method::GET, path, ROUTE_TIMEOUT, move |request| {
                let name = if path == "/" { INDEX_PAGE } else { request.path_param("file") };
                let cache_control =
                    if request.path_param("folder") == FOLDER { CACHE_IMMUTABLE } else { CACHE_REVALIDATE };
                let found = FILES.iter().find(|file| file.name == name);
                let response = match found {
                    Some(file) => asset_response(file, &request.head.headers, cache_control),
                    None => http_error_response(StatusCode::NOT_FOUND, "console file not found"),
                };
                std::future::ready(response).boxed()
            })
        })
        .into()
}

fn asset_response(
    file: &EmbeddedConsoleAsset,
    request_headers: &HeaderMap,
    cache_control: &'static str,
) -> HttpResponse {
    let header = |name| {
        request_headers.get(name).and_then(|text: &HeaderValue| text.to_str().ok()).unwrap_or_default()
    };
    let is_cached = header(header::IF_NONE_MATCH).split(',').any(|tag| tag.trim() == file.tag);
    let accepts_gzip = header(header::ACCEPT_ENCODING).split(',').any(|coding| coding.trim() == "gzip");
    let mut response = match (is_cached, accepts_gzip) {
        (true, _) => full_response(StatusCode::NOT_MODIFIED, content_type(file.name), ""),
        (false, true) => full_response(StatusCode::OK, content_type(file.name), file.gzipped),
        (false, false) => full_response(StatusCode::OK, content_type(file.name), file.plain),
    };
    let headers = response.headers_mut();
    if accepts_gzip && !is_cached {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::VARY, "accept-encoding"),
        (header::CACHE_CONTROL, cache_control),
        (header::ETAG, file.tag),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "json" | "webmanifest" => "application/json",
        "html" => "text/html; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_etag_returns_not_modified() {
        let file = EmbeddedConsoleAsset { name: "app.js", tag: "W/\"17\"", plain: b"1", gzipped: b"2" };
        let respond_with_etags = |tags: &'static str| {
            let headers = [(header::IF_NONE_MATCH, HeaderValue::from_static(tags))];
            asset_response(&file, &headers.into_iter().collect(), CACHE_REVALIDATE)
        };
        assert_eq!(respond_with_etags("\"5\"").status(), StatusCode::OK);
        let not_modified = respond_with_etags("\"5\", W/\"17\"");
        assert_eq!(not_modified.status(), StatusCode::NOT_MODIFIED);
        assert_eq!(not_modified.headers()[header::CACHE_CONTROL], "no-cache");
        assert!(not_modified.headers().contains_key(header::CONTENT_SECURITY_POLICY));
        assert_eq!(content_type(file.name), "text/javascript; charset=utf-8");
    }

    #[test]
    fn index_page_is_small_and_preloads_its_modules() {
        let page = FILES.iter().find(|file| file.name == INDEX_PAGE).unwrap();
        let text = std::str::from_utf8(page.plain).unwrap();
        let preloaded: Vec<&EmbeddedConsoleAsset> =
            FILES.iter().filter(|file| text.contains(&format!("console/{FOLDER}/{}\"", file.name))).collect();
        assert!(preloaded.len() > 10 && preloaded.iter().any(|file| file.name == "main.js"), "{text}");
        let bytes: usize = preloaded.iter().chain([&page]).map(|file| file.gzipped.len()).sum();
        assert!(bytes < 100_000, "{bytes} bytes are transferred before the first render");
    }
}
