//! Serves the web console: static files that are embedded in the binary and contact only this broker.

use std::time::Duration;

use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use super::answer::{Answer, whole};
use super::problem::refusal;
use super::router::Route;

/// Route timeout. The handlers never block.
const WITHIN: Duration = Duration::from_secs(10);

/// Lets the console run only its own scripts and connect only to this broker, whatever a displayed record
/// contains.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; \
    connect-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// An embedded console asset.
struct File {
    name: &'static str,
    /// The `ETag`, which changes with the content.
    tag: &'static str,
    plain: &'static [u8],
    gzipped: &'static [u8],
}

// Defines `FILES` and `FOLDER`, the directory name that the page uses for them. The name changes whenever a
// file changes.
include!(concat!(env!("OUT_DIR"), "/console.rs"));

const PAGE: &str = "index.html";
/// Makes the browser revalidate its cached copy on every use.
const ASKED: &str = "no-cache";
const KEPT: &str = "public, max-age=31536000, immutable";

/// Serves the page at `/` and all other files under `/console/`. During a rolling upgrade, a browser may have
/// loaded the page from another broker that uses a different asset directory, or none. That browser gets this
/// broker's files and must revalidate them.
pub(super) fn routes() -> Vec<Route> {
    ["/", "/console/{file}", "/console/{folder}/{file}"]
        .map(|path| {
            Route::new(Method::GET, path, WITHIN, move |call| {
                let name = if path == "/" { PAGE } else { call.parameter("file") };
                let kept = if call.parameter("folder") == FOLDER { KEPT } else { ASKED };
                let found = FILES.iter().find(|file| file.name == name);
                let answer = match found {
                    Some(file) => answer(file, &call.head.headers, kept),
                    None => refusal(StatusCode::NOT_FOUND, "console file not found"),
                };
                std::future::ready(answer).boxed()
            })
        })
        .into()
}

fn answer(file: &File, asked: &HeaderMap, kept: &'static str) -> Answer {
    let header = |name| asked.get(name).and_then(|text: &HeaderValue| text.to_str().ok()).unwrap_or_default();
    let is_known = header(header::IF_NONE_MATCH).split(',').any(|tag| tag.trim() == file.tag);
    let is_gzipped = header(header::ACCEPT_ENCODING).split(',').any(|coding| coding.trim() == "gzip");
    let mut answer = match (is_known, is_gzipped) {
        (true, _) => whole(StatusCode::NOT_MODIFIED, kind(file.name), ""),
        (false, true) => whole(StatusCode::OK, kind(file.name), file.gzipped),
        (false, false) => whole(StatusCode::OK, kind(file.name), file.plain),
    };
    let headers = answer.headers_mut();
    if is_gzipped && !is_known {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::VARY, "accept-encoding"),
        (header::CACHE_CONTROL, kept),
        (header::ETAG, file.tag),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

fn kind(path: &str) -> &'static str {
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
    fn a_browser_that_has_the_file_gets_none() {
        let file = File { name: "app.js", tag: "W/\"17\"", plain: b"1", gzipped: b"2" };
        let asked = |tags: &'static str| {
            let headers = [(header::IF_NONE_MATCH, HeaderValue::from_static(tags))];
            answer(&file, &headers.into_iter().collect(), ASKED)
        };
        assert_eq!(asked("\"5\"").status(), StatusCode::OK);
        let same = asked("\"5\", W/\"17\"");
        assert_eq!(same.status(), StatusCode::NOT_MODIFIED);
        assert_eq!(same.headers()[header::CACHE_CONTROL], "no-cache");
        assert!(same.headers().contains_key(header::CONTENT_SECURITY_POLICY));
        assert_eq!(kind(file.name), "text/javascript; charset=utf-8");
    }

    #[test]
    fn the_first_page_is_small_and_names_what_it_needs() {
        let page = FILES.iter().find(|file| file.name == PAGE).unwrap();
        let text = std::str::from_utf8(page.plain).unwrap();
        let needed: Vec<&File> =
            FILES.iter().filter(|file| text.contains(&format!("console/{FOLDER}/{}\"", file.name))).collect();
        assert!(needed.len() > 10 && needed.iter().any(|file| file.name == "main.js"), "{text}");
        let bytes: usize = needed.iter().chain([&page]).map(|file| file.gzipped.len()).sum();
        assert!(bytes < 100_000, "{bytes} bytes are transferred before the first render");
    }
}
