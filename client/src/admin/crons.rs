//! Admin operations for cron schedules.

use wire::error_code::ErrorCode;
use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

calls! {
    /// Manages cron schedules, which write one record to a topic at every tick. Any broker can serve these requests.
    CronAdmin, crons:
    /// Creates a schedule, which starts at its next tick.
    create_cron(CreateCronRequest) -> Cron, IfDefinite;
    /// Changes a schedule. A tick that is already due is still written.
    update_cron(UpdateCronRequest) -> Cron, Deduplicated;
    /// Pauses or resumes a schedule.
    pause_cron(PauseCronRequest) -> Cron, Deduplicated;
    /// Deletes a schedule.
    delete_cron(DeleteCronRequest) -> Cron, IfDefinite;
    /// Writes one extra record now.
    trigger_cron(TriggerCronRequest) -> TriggerCronResponse, IfDefinite;
    /// Returns a schedule with its next ticks.
    describe_cron(DescribeCronRequest) -> Cron, Always;
    /// Lists one page of schedules.
    list_crons(ListCronsRequest) -> ListCronsResponse, Always;
    /// Validates a definition, and returns its settings with their defaults.
    validate_cron(ValidateCronRequest) -> CronSettings, Always;
}

impl CronAdmin {
    /// Lists all schedules whose topics this client may read, sorted by name.
    ///
    /// # Errors
    /// Same as [`Self::list_crons`].
    pub async fn list(&self) -> Result<Vec<pb::Cron>, ClientError> {
        let (mut crons, mut after) = (Vec::new(), String::new());
        loop {
            let page = match self.list_crons(pb::ListCronsRequest { after }).await {
                // A cluster has no schedules until all of its brokers support them.
                Err(error) if error.code() == ErrorCode::UnsupportedVersion => return Ok(crons),
                page => page?,
            };
            crons.extend(page.crons);
            after = page.next;
            if after.is_empty() {
                return Ok(crons);
            }
        }
    }
}
