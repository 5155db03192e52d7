//! The HTTP request headers that all operations that write a record accept.

use std::str::FromStr;

use bytes::Bytes;

use super::framework::operation_definition::RestRequest;
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;

pub(super) const IDEMPOTENCY_KEY: ParameterSpec = ParameterSpec::text(
    "Idempotency-Key",
    "1 to 255 visible characters. If a request is repeated with the same key, its records are written only \
     once. The partition stores the key for at least a day, or until it has received 61,440 newer keys",
);
/// An HTTP header with this prefix becomes a record header, named by the rest of the HTTP header name.
const RECORD_HEADER_PREFIX: &str = "altair-header-";

/// Returns the request's `Idempotency-Key` header, if any.
pub(super) fn idempotency_key(req: &RestRequest) -> Result<Option<String>, HttpProblem> {
    let mut keys = req.http_request.head.headers.get_all(IDEMPOTENCY_KEY.name).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    if keys.next().is_some() {
        return Err(HttpProblem::invalid(
            "the request has more than one Idempotency-Key header",
            "send only one Idempotency-Key header",
        ));
    }
    // The `api` layer validates the key. Here it only needs to become a string.
    Ok(Some(String::from_utf8_lossy(key.as_bytes()).into_owned()))
}

/// Parses a duration or a time from a request header.
pub(super) fn parse_time_header<T: FromStr<Err = String>>(
    req: &RestRequest,
    name: &str,
) -> Result<Option<T>, HttpProblem> {
    let Some(value) = req.http_request.head.headers.get(name) else { return Ok(None) };
    let parsed = String::from_utf8_lossy(value.as_bytes()).parse().map(Some);
    parsed.map_err(|error| {
        HttpProblem::invalid(
            format!("invalid {name} header: {error}"),
            "use a duration such as 10m, or for Altair-Deliver-At a time such as 2026-12-24T18:00Z",
        )
    })
}

/// Returns the record headers that the request has as `Altair-Header-<name>`.
pub(super) fn record_headers(req: &RestRequest) -> Vec<(String, Bytes)> {
    let headers = req.http_request.head.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix(RECORD_HEADER_PREFIX)?;
        Some((name.to_owned(), Bytes::copy_from_slice(value.as_bytes())))
    });
    headers.collect()
}
