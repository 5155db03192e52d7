//! Evaluates the preconditions of a `GET` or `HEAD` request (RFC 9110, section 13).

use http::{HeaderMap, HeaderName, header};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Returns true if the response must be `304 Not Modified`. `etag` is the resource's strong entity tag, which
/// has quotes and no comma.
///
/// # Errors
/// `ConditionFailed` if `If-Match` does not match.
pub(crate) fn is_not_modified(headers: &HeaderMap, etag: &str) -> Result<bool, ApiError> {
    if headers.contains_key(header::IF_MATCH) && !lists_tag(headers, header::IF_MATCH, etag) {
        let message = format!("the If-Match condition is not met: the current ETag is {etag}");
        return Err(ApiError::new(ErrorCode::ConditionFailed, message));
    }
    let weak = format!("W/{etag}");
    Ok([etag, weak.as_str()].into_iter().any(|tag| lists_tag(headers, header::IF_NONE_MATCH, tag)))
}

fn lists_tag(headers: &HeaderMap, name: HeaderName, tag: &str) -> bool {
    headers.get_all(name).iter().any(|field| {
        let field = String::from_utf8_lossy(field.as_bytes());
        field.trim() == "*" || field.split(',').any(|listed| listed.trim() == tag)
    })
}
