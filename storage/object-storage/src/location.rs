//! Parses a directory or an S3 URL, and opens its store.

use std::path::PathBuf;
use std::sync::Arc;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::bucket_settings::BucketSettings;
use crate::http_client::redact_url;
use crate::local_directory_store::LocalStore;
use crate::options::StoreOptions;
use crate::s3::S3Store;
use crate::store::ObjectStore;

/// The location of an object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreLocation {
    /// A local or mounted directory.
    Directory(PathBuf),
    /// A bucket in Amazon S3 or an S3-compatible server.
    Bucket {
        /// Bucket name.
        bucket: String,
        /// Key prefix within the bucket. Empty means the bucket's root.
        prefix: String,
    },
}

impl StoreLocation {
    /// Parses `s3://bucket/prefix` or `file:///directory`.
    ///
    /// # Errors
    /// Describes the expected syntax.
    pub fn parse_url(url: &str) -> Result<Self, String> {
        match url.starts_with("s3://") || url.starts_with("file:///") {
            true => url.parse(),
            false => Err("expected s3://bucket/prefix or file:///directory".to_owned()),
        }
    }

    /// Opens the store at this location. Credentials come from the environment. Makes no request.
    ///
    /// # Errors
    /// `InvalidRequest` if the location or a setting is invalid.
    pub fn open(
        &self,
        settings: BucketSettings<'_>,
        options: StoreOptions,
    ) -> Result<Arc<dyn ObjectStore>, ApiError> {
        match self {
            Self::Directory(_) if settings != BucketSettings::default() => {
                let message =
                    "an endpoint, an addressing style or server-side encryption applies only to S3 buckets";
                Err(ApiError::new(ErrorCode::InvalidRequest, message)
                    .hint("specify a bucket as s3://bucket/prefix"))
            }
            Self::Directory(path) => Ok(Arc::new(LocalStore::new(path.clone(), options))),
            Self::Bucket { bucket, prefix } => {
                let env_var = |name: &str| std::env::var(name).ok();
                Ok(Arc::new(S3Store::open(bucket, prefix, settings, options, &env_var)?))
            }
        }
    }
}

/// Parses the location of backups, which may also be a plain path.
impl std::str::FromStr for StoreLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            Some(("s3", path)) => {
                let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
                let is_allowed = |character: char| {
                    character.is_ascii_alphanumeric() || matches!(character, '.' | '-' | '_')
                };
                if bucket.is_empty()
                    || !bucket.chars().all(is_allowed)
                    || prefix.split('/').any(|part| matches!(part, "." | ".."))
                {
                    let text = redact_url(text);
                    return Err(format!(
                        "invalid S3 location {text:?}; expected s3://bucket or s3://bucket/prefix"
                    ));
                }
                Ok(Self::Bucket { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
            }
            Some((scheme, _)) => {
                Err(format!("unsupported backup location {scheme}://; use a directory or s3://bucket/prefix"))
            }
            None if text.is_empty() => Err("specify a directory or s3://bucket/prefix".to_owned()),
            None => Ok(Self::Directory(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_parses_as_directory_or_bucket() {
        let bucket = |bucket: &str, prefix: &str| StoreLocation::Bucket {
            bucket: bucket.into(),
            prefix: prefix.into(),
        };
        assert_eq!("/mnt/backups".parse(), Ok(StoreLocation::Directory("/mnt/backups".into())));
        assert_eq!("file:///mnt".parse(), Ok(StoreLocation::Directory("/mnt".into())));
        assert_eq!("s3://shop".parse(), Ok(bucket("shop", "")));
        assert_eq!("s3://shop/a/b".parse(), Ok(bucket("shop", "a/b")));
        for invalid in ["", "s3://", "s3:///a", "s3://a b", "s3://a/../b", "http://a", "file://a"] {
            assert!(invalid.parse::<StoreLocation>().is_err(), "{invalid}");
        }
        let none = BucketSettings::default();
        for settings in [
            BucketSettings { endpoint: Some("http://a"), ..none },
            BucketSettings { kms_key_id: Some("a"), ..none },
        ] {
            assert!(StoreLocation::Directory("a".into()).open(settings, StoreOptions::BROKER).is_err());
        }
    }

    #[test]
    fn invalid_url_is_rejected_without_its_secret() {
        assert_eq!(StoreLocation::parse_url("file:///mnt"), Ok(StoreLocation::Directory("/mnt".into())));
        for url in ["/planted", "file://planted", "s3://id:planted/x@shop", "s3://shop?key=planted"] {
            assert!(!StoreLocation::parse_url(url).unwrap_err().contains("planted"), "{url}");
        }
    }
}
