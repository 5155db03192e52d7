//! Signs S3 requests with AWS Signature Version 4, using the `Authorization` header.
//!
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>

use std::fmt::{self, Write as _};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::{digest, hmac};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const SERVICE: &str = "s3";

/// AWS credentials: an access key ID and its secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) key: String,
    pub(crate) secret: String,
    /// The session token of temporary credentials.
    pub(crate) token: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(…)")
    }
}

/// A request before it is signed.
#[derive(Debug)]
pub(crate) struct UnsignedRequest<'a> {
    pub(crate) method: &'a str,
    pub(crate) host: &'a str,
    /// The percent-encoded path, exactly as it is sent.
    pub(crate) path: &'a str,
    /// The query string exactly as it is sent: sorted by name, without the leading `?`.
    pub(crate) query: &'a str,
    pub(crate) body_sha256: digest::Digest,
    pub(crate) region: &'a str,
    /// Whether to send a checksum header, so that the server verifies the body before storing it.
    pub(crate) has_checksum: bool,
    pub(crate) extra_headers: &'a [(&'static str, String)],
    /// Time of the request, in Unix milliseconds.
    pub(crate) time_ms: i64,
}

/// Returns the signature and body digest headers of a request. Without credentials, the signature is omitted.
pub(crate) fn signed_headers(
    request: &UnsignedRequest<'_>,
    credentials: Option<&Credentials>,
) -> Vec<(&'static str, String)> {
    let time = format_amz_date(request.time_ms);
    let digest = request.body_sha256;
    let body = hex(digest.as_ref());
    let mut signed = vec![("host", request.host.to_owned())];
    signed.extend(request.has_checksum.then(|| ("x-amz-checksum-sha256", BASE64_STANDARD.encode(digest))));
    signed.extend([("x-amz-content-sha256", body.clone()), ("x-amz-date", time.clone())]);
    signed.extend_from_slice(request.extra_headers);
    let Some(Credentials { key, secret, token }) = credentials else { return signed };
    signed.extend(token.clone().map(|token| ("x-amz-security-token", token)));
    // Signing requires the headers to be sorted by name.
    signed.sort_unstable();
    let names: Vec<&str> = signed.iter().map(|(name, _)| *name).collect();
    let names = names.join(";");
    let UnsignedRequest { method, path, query, region, .. } = request;
    let mut canonical = format!("{method}\n{path}\n{query}\n");
    for (name, value) in &signed {
        // Writing to a `String` cannot fail.
        let _ = writeln!(canonical, "{name}:{}", value.trim());
    }
    let _ = write!(canonical, "\n{names}\n{body}");
    let day = time.get(..8).unwrap_or_default();
    let scope = format!("{day}/{region}/{SERVICE}/aws4_request");
    let canonical = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let string_to_sign = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{canonical}");
    let mut signing_key = format!("AWS4{secret}").into_bytes();
    for part in [day, region, SERVICE, "aws4_request"] {
        signing_key = hmac_sha256(&signing_key, part);
    }
    let signature = hex(&hmac_sha256(&signing_key, &string_to_sign));
    signed.push((
        "authorization",
        format!("AWS4-HMAC-SHA256 Credential={key}/{scope},SignedHeaders={names},Signature={signature}"),
    ));
    signed
}

/// Percent-encodes text for a URL. If `keeps_slash` is true, `/` is preserved as a path separator.
pub(crate) fn percent_encode(text: &str, keeps_slash: bool) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');
    utf8_percent_encode(text, if keeps_slash { ESCAPED_IN_PATH } else { ESCAPED }).to_string()
}

/// Returns the current time in Unix milliseconds.
#[expect(clippy::disallowed_methods, reason = "servers check signatures against the real time")]
pub(crate) fn system_time_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

/// Formats a time for `x-amz-date`, such as `20130524T000000Z`.
fn format_amz_date(time_ms: i64) -> String {
    let since_epoch = Duration::from_millis(u64::try_from(time_ms).unwrap_or_default());
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string().replace(['-', ':'], "")
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut out, byte| {
        let _ = write!(out, "{byte:02x}");
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the "GET Bucket (List Objects)" example and its credentials from the AWS page linked in the
    /// module documentation.
    #[test]
    fn signature_matches_aws_example() {
        let credentials = Credentials {
            key: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            token: None,
        };
        let request = UnsignedRequest {
            method: "GET",
            host: "examplebucket.s3.amazonaws.com",
            path: "/",
            query: "max-keys=2&prefix=J",
            body_sha256: digest::digest(&digest::SHA256, b""),
            region: "us-east-1",
            has_checksum: false,
            extra_headers: &[],
            time_ms: 1_369_353_600_000,
        };
        let headers = signed_headers(&request, Some(&credentials));
        let (_, authorization) = headers.last().unwrap();
        assert_eq!(
            authorization,
            "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,SignedHeaders=host;x-amz-content-sha256;x-amz-date,\
             Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
        assert!(!format!("{credentials:?}").contains("wJal"));
    }

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(percent_encode("a/b c+ä~", true), "a/b%20c%2B%C3%A4~");
        assert_eq!(percent_encode("a/b=", false), "a%2Fb%3D");
    }
}
