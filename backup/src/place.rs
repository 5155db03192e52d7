//! Backup locations: parses a directory or S3 URL from the command line and opens its store.

mod bucket;
mod credentials;
mod folder;
mod http;
#[cfg(test)]
mod mock;
mod proxy;
mod sign;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::store::Store;
use bucket::Bucket;
use folder::Folder;

/// The location of backups, as given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// A local or mounted directory.
    Folder(PathBuf),
    /// A bucket in Amazon S3 or an S3-compatible server.
    Bucket {
        /// Bucket name.
        bucket: String,
        /// Key prefix within the bucket. Empty means the bucket's root.
        folder: String,
    },
}

impl Place {
    /// Opens the store at this location. `endpoint` is the URL of an S3-compatible server; if it is `None`,
    /// the environment may set one. Credentials come from the environment. `timeout` limits each wait for an
    /// unresponsive server.
    ///
    /// # Errors
    /// `InvalidRequest` if the location or the endpoint is invalid.
    pub fn open(&self, endpoint: Option<&str>, timeout: Duration) -> Result<Arc<dyn Store>, ApiError> {
        match self {
            Self::Folder(_) if endpoint.is_some() => {
                let message = "an endpoint applies only to S3 buckets, not to directories";
                Err(ApiError::new(ErrorCode::InvalidRequest, message)
                    .hint("specify a bucket as s3://bucket/prefix"))
            }
            Self::Folder(path) => Ok(Arc::new(Folder::new(path.clone()))),
            Self::Bucket { bucket, folder } => {
                let variable = |name: &str| std::env::var(name).ok();
                Ok(Arc::new(Bucket::open((bucket, folder), endpoint, timeout, &variable)?))
            }
        }
    }
}

impl std::str::FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Folder(path.into())),
            Some(("s3", path)) => {
                let (bucket, folder) = path.split_once('/').unwrap_or((path, ""));
                let fine = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-' | '_');
                if bucket.is_empty()
                    || !bucket.chars().all(fine)
                    || folder.split('/').any(|part| matches!(part, "." | ".."))
                {
                    return Err(format!(
                        "invalid S3 location {text:?}; expected s3://bucket or s3://bucket/prefix"
                    ));
                }
                Ok(Self::Bucket { bucket: bucket.to_owned(), folder: folder.to_owned() })
            }
            Some((scheme, _)) => {
                Err(format!("unsupported backup location {scheme}://; use a directory or s3://bucket/prefix"))
            }
            None if text.is_empty() => Err("specify a directory or s3://bucket/prefix".to_owned()),
            None => Ok(Self::Folder(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_folder_or_a_bucket() {
        let bucket =
            |bucket: &str, folder: &str| Place::Bucket { bucket: bucket.into(), folder: folder.into() };
        assert_eq!("/mnt/backups".parse(), Ok(Place::Folder("/mnt/backups".into())));
        assert_eq!("file:///mnt".parse(), Ok(Place::Folder("/mnt".into())));
        assert_eq!("s3://shop".parse(), Ok(bucket("shop", "")));
        assert_eq!("s3://shop/a/b".parse(), Ok(bucket("shop", "a/b")));
        for wrong in ["", "s3://", "s3:///a", "s3://a b", "s3://a/../b", "http://a", "file://a"] {
            assert!(wrong.parse::<Place>().is_err(), "{wrong}");
        }
        assert!(Place::Folder("a".into()).open(Some("http://a"), Duration::ZERO).is_err());
    }
}
