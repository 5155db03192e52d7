//! Repeats a fetch past offsets without records, for clients that cannot skip such gaps themselves.

use tokio::time::Instant;
use wire::ids::Offset;
use wire::record::BatchHeader;

use crate::RequestContext;
use crate::records::fetch_types::{FetchRequest, PartitionFetchResult};

/// The position and the remaining time of a fetch that may take several reads.
///
/// Some clients resume after the last record that they received. If a read finds only aborted, compacted or filtered
/// records, such a client would repeat the same request immediately, or take the empty response for the end of the log.
#[derive(Debug)]
pub struct GapSkippingFetch {
    request: FetchRequest,
    wait_until: Instant,
    deadline: Instant,
}

impl GapSkippingFetch {
    /// Starts the wait of `request`.
    #[must_use]
    pub fn new(context: &RequestContext, request: FetchRequest) -> Self {
        let wait_until = context.deadline.min(Instant::now() + request.wait);
        Self { request, wait_until, deadline: context.deadline }
    }

    /// Returns the request for the next read.
    #[must_use]
    pub fn next_request(&self) -> FetchRequest {
        let wait = self.wait_until.saturating_duration_since(Instant::now());
        FetchRequest { wait, ..self.request.clone() }
    }

    /// Moves each partition past the batches that the last read returned. Returns the time until which the caller
    /// must read again if those batches have no records for the client.
    #[must_use]
    pub fn advance(&mut self, results: &[PartitionFetchResult]) -> Instant {
        let (mut has_advanced, mut has_unread_offsets) = (false, false);
        for (item, partition) in self.request.items.iter_mut().zip(results) {
            let Ok(fetched) = &partition.result else { continue };
            let last = fetched.batches.last().and_then(|batch| BatchHeader::parse(batch).ok());
            let next = last.map_or(Offset(0), |header| header.next_offset());
            has_advanced |= next > item.offset;
            item.offset = item.offset.max(next);
            has_unread_offsets |= item.offset < fetched.readable_end;
        }
        // A read of remote records can stop after aborted ones. The client would take that for the end of the log.
        let has_stopped_early = self.request.filter.is_none() && has_advanced && has_unread_offsets;
        if has_stopped_early { self.deadline } else { self.wait_until }
    }
}
