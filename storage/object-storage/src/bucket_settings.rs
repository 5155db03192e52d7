//! The settings of a bucket, from the configuration, the command line and the environment.

/// Reads the environment: returns the value of the first given variable that is not empty.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&[&str]) -> Option<String>;

/// The address and the server-side encryption of a bucket. `None` selects the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketSettings<'a> {
    /// The URL of an S3-compatible server. The environment may also set one.
    pub endpoint: Option<&'a str>,
    /// One of [`Self::ADDRESSING_STYLES`].
    pub addressing_style: Option<&'a str>,
    /// One of [`Self::ENCRYPTION_ALGORITHMS`].
    pub server_side_encryption: Option<&'a str>,
    /// The KMS key that encrypts uploads. Without an algorithm, it selects `aws:kms`.
    pub kms_key_id: Option<&'a str>,
}

impl BucketSettings<'_> {
    /// The bucket's name is either in the path of a URL or in its host name.
    pub const ADDRESSING_STYLES: [&'static str; 2] = ["path", "virtual"];
    /// The values of the header `x-amz-server-side-encryption`.
    pub const ENCRYPTION_ALGORITHMS: [&'static str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];

    /// Returns false if the KMS key is malformed, or if the algorithm uses none.
    pub fn is_kms_key_valid(&self) -> bool {
        self.kms_key_id.is_none_or(|key| {
            !key.is_empty()
                && key.bytes().all(|byte| byte.is_ascii_graphic())
                && self.server_side_encryption != Some("AES256")
        })
    }

    /// Returns the headers for uploads. S3 rejects reads that have them.
    pub(crate) fn encryption_headers(&self) -> Vec<(&'static str, String)> {
        let algorithm = self.server_side_encryption.or(self.kms_key_id.and(Some("aws:kms")));
        [
            ("x-amz-server-side-encryption", algorithm),
            ("x-amz-server-side-encryption-aws-kms-key-id", self.kms_key_id),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?.to_owned())))
        .collect()
    }
}
