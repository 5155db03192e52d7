//! The progress of a redrive or drop that takes several requests.

use std::fmt;

use wire::api_error::ApiError;

use super::listing::{DeadLetterCursor, parse_cursor};
use crate::invalid;

/// Where the next request continues. Its text form is `PARTITION@OFFSET/UNTIL_MS/[PARTITION@OFFSET]`.
#[derive(Debug, Clone, Copy)]
pub(super) struct RedriveCursor {
    pub(super) position: DeadLetterCursor,
    /// The end of the selected time range. Records that are dead-lettered again after it are new dead letters.
    pub(super) until_ms: i64,
    /// The start of a chunk in which a dead letter could not be redriven. The last request reports its error.
    pub(super) failed_chunk: Option<DeadLetterCursor>,
}

impl RedriveCursor {
    /// Parses a cursor. An empty one starts at the first dead letter, with the given end of the time range.
    pub(super) fn parse(text: &str, until_ms: i64) -> Result<Self, ApiError> {
        if text.is_empty() {
            return Ok(Self { position: DeadLetterCursor::default(), until_ms, failed_chunk: None });
        }
        let error = || {
            invalid("invalid pagination cursor", "pass the `next` value of the previous response unchanged")
        };
        let [position, until_ms, failed] = text.splitn(4, '/').collect::<Vec<_>>()[..] else {
            return Err(error());
        };
        Ok(Self {
            position: parse_cursor(position)?,
            until_ms: until_ms.parse().map_err(|_| error())?,
            failed_chunk: (!failed.is_empty()).then(|| parse_cursor(failed)).transpose()?,
        })
    }
}

impl fmt::Display for RedriveCursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (partition, offset) = self.position;
        write!(formatter, "{partition}@{offset}/{}/", self.until_ms)?;
        self.failed_chunk.map_or(Ok(()), |(partition, offset)| write!(formatter, "{partition}@{offset}"))
    }
}
