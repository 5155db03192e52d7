//! Derives the URLs of a bucket and of STS from the region and the settings.

use std::net::Ipv4Addr;

use http::Uri;
use http::uri::Scheme;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::bucket_settings::{BucketSettings, EnvLookup};
use crate::http_client::redact_url;

const DEFAULT_REGION: &str = "us-east-1";
/// The region prefix, the domain and the dual-stack domain of each AWS partition that has its own domains.
const PARTITIONS: [(&str, &str, &str); 6] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
];

/// A region, and the variant of its endpoints that the environment selects.
pub(crate) struct AwsRegion {
    pub(crate) name: String,
    domain: &'static str,
    dual_stack_domain: Option<&'static str>,
    uses_fips: bool,
}

impl AwsRegion {
    pub(crate) fn from_env(env_var: EnvLookup<'_>) -> Self {
        let name =
            env_var(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let is_true = |name| env_var(&[name]).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let partition = PARTITIONS.into_iter().find(|(prefix, ..)| name.starts_with(prefix));
        let (_, domain, dual_stack_domain) = partition.unwrap_or(("", "amazonaws.com", "api.aws"));
        let dual_stack_domain = is_true("AWS_USE_DUALSTACK_ENDPOINT").then_some(dual_stack_domain);
        Self { name, domain, dual_stack_domain, uses_fips: is_true("AWS_USE_FIPS_ENDPOINT") }
    }

    pub(crate) fn sts_url(&self) -> String {
        // The regular endpoints of GovCloud are its FIPS endpoints.
        let is_always_fips = self.name.starts_with("us-gov-") && self.dual_stack_domain.is_none();
        let service = if self.uses_fips && !is_always_fips { "sts-fips" } else { "sts" };
        format!("https://{service}.{}.{}", self.name, self.dual_stack_domain.unwrap_or(self.domain))
    }

    fn s3_url(&self) -> Result<String, ApiError> {
        if self.uses_fips && self.name.starts_with("cn-") {
            let message =
                format!("AWS_USE_FIPS_ENDPOINT is set, but region {} has no such endpoint", self.name);
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        let service = if self.uses_fips { "s3-fips" } else { "s3" };
        let dual_stack = self.dual_stack_domain.map_or("", |_| ".dualstack");
        Ok(format!("https://{service}{dual_stack}.{}.{}", self.name, self.domain))
    }
}

/// The URL of a bucket.
pub(crate) struct BucketUrl {
    pub(crate) scheme: Scheme,
    /// Includes the port.
    pub(crate) host: String,
    /// Has no trailing `/`.
    pub(crate) path: String,
}

impl BucketUrl {
    pub(crate) fn new(
        bucket: &str,
        settings: BucketSettings<'_>,
        env_var: EnvLookup<'_>,
    ) -> Result<Self, ApiError> {
        let endpoint = settings
            .endpoint
            .map(str::to_owned)
            .or_else(|| env_var(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        // Amazon expects virtual-hosted-style URLs, but its certificates do not cover bucket names with a
        // dot. Other servers often have a single host name, so they get path-style URLs.
        let is_path_style = settings
            .addressing_style
            .map_or(endpoint.is_some() || bucket.contains('.'), |style| style == "path");
        let endpoint = endpoint.map_or_else(|| AwsRegion::from_env(env_var).s3_url(), Ok)?;
        let invalid = || {
            let message = format!("invalid S3 endpoint {:?}", redact_url(&endpoint));
            ApiError::new(ErrorCode::InvalidRequest, message)
                .hint("use a URL such as https://s3.example.com:9000")
        };
        let uri: Uri = endpoint.parse().map_err(|_| invalid())?;
        let scheme = uri.scheme().filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        // Reject user info in the URL, because it would put a secret on the command line.
        let host = uri.authority().filter(|host| !host.as_str().contains('@'));
        let (scheme, host) = scheme.cloned().zip(host).ok_or_else(invalid)?;
        let path = uri.path().trim_end_matches('/');
        if is_path_style {
            return Ok(Self { scheme, host: host.to_string(), path: format!("{path}/{bucket}") });
        }
        if host.host().starts_with('[') || host.host().parse::<Ipv4Addr>().is_ok() {
            let message =
                format!("the addressing style `virtual` needs a host name, but the S3 endpoint is {host}");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        Ok(Self { scheme, host: format!("{bucket}.{host}"), path: path.to_owned() })
    }
}
