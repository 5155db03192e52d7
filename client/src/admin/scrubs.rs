//! Admin operations that verify and repair the stored data.

use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

calls! {
    /// Starts and monitors scrubs. Any broker can serve these requests.
    ScrubAdmin, scrubs:
    /// Starts a scrub on every broker, and returns its ID.
    start_scrub(StartScrubRequest) -> ScrubReport, IfDefinite;
    /// Returns the progress and the findings of a scrub, or of the background scrub.
    describe_scrub(DescribeScrubRequest) -> ScrubReport, Always;
    /// Stops a scrub.
    cancel_scrub(CancelScrubRequest) -> ScrubReport, Idempotent;
}
