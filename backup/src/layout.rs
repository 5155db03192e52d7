//! File and directory names within a backup.

use std::fmt;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::time_text;

use crate::manifest::FileCopy;

const RECORDS_END: &str = ".batches";
const RUN_END: &str = ".json";
/// Maximum length of a backup name, in bytes.
const NAME_MAX: usize = 100;

/// Validates a backup name, which is used as a directory name.
///
/// # Errors
/// `InvalidRequest` if the name is invalid.
pub(crate) fn check_name(name: &str) -> Result<(), ApiError> {
    let fine = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-');
    if (1..=NAME_MAX).contains(&name.len()) && !name.starts_with(['.', '-']) && name.chars().all(fine) {
        return Ok(());
    }
    let shown: String = name.chars().take(60).collect();
    Err(ApiError::new(ErrorCode::InvalidRequest, format!("invalid backup name {shown:?}"))
        .reason(format!(
            "a name must have 1 to {NAME_MAX} characters from a-z A-Z 0-9 . _ - and must not start with . \
             or -"
        ))
        .hint("use a name such as nightly"))
}

/// The directory that holds the run manifests of a backup.
pub(crate) fn runs(backup: &str) -> String {
    format!("{backup}/runs")
}

/// The directory that holds the record files of all topics.
pub(crate) fn all_records(backup: &str) -> String {
    format!("{backup}/records")
}

/// The directory that holds the record files of one topic.
pub(crate) fn topic(backup: &str, topic_id: &str) -> String {
    format!("{}/{topic_id}", all_records(backup))
}

/// The path of a record file, relative to its topic's directory.
pub(crate) fn records(partition: u32, file: &FileCopy) -> String {
    let FileCopy { first, end, crc, tail, .. } = file;
    format!("{partition}/{first:020}-{end:020}-{crc:08x}-{tail:08x}{RECORDS_END}")
}

/// Parses the path of a record file into its partition and metadata. Returns `None` for any other file.
pub(crate) fn read_records(name: &str, bytes: u64) -> Option<(u32, FileCopy)> {
    let (partition, name) = name.split_once('/')?;
    let mut parts = name.strip_suffix(RECORDS_END)?.split('-');
    let (first, end) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let mut sum = || u32::from_str_radix(parts.next()?, 16).ok();
    let (crc, tail) = (sum()?, sum()?);
    let is_whole = parts.next().is_none() && first < end;
    is_whole.then_some((partition.parse().ok()?, FileCopy { first, end, bytes, crc, tail }))
}

/// File name of a run's manifest: the time of the run and the checksum of the file. Names sort
/// chronologically.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunName {
    moment: String,
    crc: u32,
}

impl RunName {
    pub(crate) fn new(moment_ms: i64, content: &[u8]) -> Self {
        Self { moment: time_text(moment_ms).replace(':', "-"), crc: crc32c::crc32c(content) }
    }

    /// Parses a manifest file name. Returns `None` for any other file.
    pub(crate) fn read(name: &str) -> Option<Self> {
        let (moment, crc) = name.strip_suffix(RUN_END)?.rsplit_once('-')?;
        let crc = u32::from_str_radix(crc, 16).ok()?;
        (!moment.contains('/')).then(|| Self { moment: moment.to_owned(), crc })
    }

    /// Returns true if the run was taken after `time_ms`.
    pub(crate) fn is_after(&self, moment_ms: i64) -> bool {
        self.moment > Self::new(moment_ms, &[]).moment
    }

    pub(crate) fn crc(&self) -> u32 {
        self.crc
    }
}

impl fmt::Display for RunName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}{RUN_END}", self.moment, self.crc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_what_is_in_a_file() {
        let file = FileCopy { first: 5, end: 4711, bytes: 99, crc: 0xab, tail: u32::MAX };
        let name = records(3, &file);
        assert_eq!(name, "3/00000000000000000005-00000000000000004711-000000ab-ffffffff.batches");
        assert_eq!(read_records(&name, 99), Some((3, file)));
        for other in [
            "3/a.batches",
            "x/5-6-0-0.batches",
            "3/6-5-0-0.batches",
            "3/5-6-0-0-0.batches",
            "5-6-0-0.batches",
        ] {
            assert_eq!(read_records(other, 1), None, "{other}");
        }
        let run = RunName::new(1_795_168_800_000, b"{}");
        assert_eq!(run.to_string().len(), "2026-11-20T10-00-00.000Z-00000000.json".len());
        assert_eq!(RunName::read(&run.to_string()), Some(run));
    }

    #[test]
    fn a_backup_has_a_name_that_is_a_folder_everywhere() {
        for name in ["nightly", "eu.orders_2-x"] {
            check_name(name).unwrap();
        }
        for name in ["", ".", "..", "a/b", "-x", "ä", &"x".repeat(101)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
