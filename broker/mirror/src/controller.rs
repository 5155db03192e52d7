//! The controller of a mirror. On the metadata leader, it copies everything except records and drives a
//! switchover.

use std::time::Duration;

use api::{MirrorChange, MirrorState, MirrorTopicState, UserExport};
use futures::FutureExt as _;
use futures::future::join;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;

use crate::context::{MirrorContext, POLL_INTERVAL};
use crate::queues::{self, CopiedSettings};
use crate::{group_offsets, schemas, switchover, topics, users};

const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// A slow copy of group offsets is followed by a backoff of this many times its duration, so that comparing many groups
/// does not keep both clusters busy.
const OFFSET_BACKOFF_FACTOR: u32 = 5;
const MAX_OFFSET_BACKOFF: Duration = Duration::from_secs(30);
/// Interval between complete copies of the schema registry. New schema IDs are copied with the records.
const SCHEMA_SYNC_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Number of retries before a transient error is reported. A new copy, for example, briefly has no leaders.
const MAX_QUICK_RETRIES: u32 = 3;

/// Runs the controller whenever this broker is the metadata leader, until the future is dropped.
pub(crate) async fn run(context: &MirrorContext) {
    let role = || {
        let mirror = context.mirror().ok().filter(|_| context.api.mirrors.is_controller())?;
        Some((mirror.state, mirror.pending_unseal))
    };
    loop {
        let current = role();
        let changed = async {
            while role() == current {
                sleep(POLL_INTERVAL).await;
            }
        };
        let work = async {
            if let Some((state, cancelled_attempt)) = current {
                context.fence(state).scope(run_state(context, state, cancelled_attempt)).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = changed => context.progress.set_warnings(Vec::new()),
            () = work => {}
        }
    }
}

async fn run_state(context: &MirrorContext, state: MirrorState, cancelled_attempt: Option<u64>) {
    match state {
        MirrorState::Active => {
            join(unseal(context, cancelled_attempt).boxed(), keep_in_sync(context).boxed()).await;
        }
        MirrorState::Paused => unseal(context, cancelled_attempt).boxed().await,
        MirrorState::Switching { attempt, force } => switchover::run(context, attempt, force).boxed().await,
        MirrorState::Promoted => {}
    }
}

/// Makes the source writable again after a cancelled switchover.
async fn unseal(context: &MirrorContext, cancelled_attempt: Option<u64>) {
    let Some(attempt) = cancelled_attempt else { return };
    let unseal = || async {
        switchover::cancel_seal(context, attempt).await?;
        context.apply(MirrorChange::FinishUnseal { attempt }).await
    };
    while let Err(error) = unseal().await {
        context
            .progress
            .set_warnings(vec![format!("cannot make the source cluster's topics writable again: {error:#}")]);
        sleep(RETRY_BACKOFF).await;
    }
}

async fn keep_in_sync(context: &MirrorContext) {
    let (mut state, mut quick_retries) = (SyncState::default(), MAX_QUICK_RETRIES);
    loop {
        let listing = context.progress.source();
        let mut warnings = Vec::new();
        let errors = state.sync(context, &mut warnings).await.unwrap_or_else(|error| vec![error]);
        if errors.is_empty() {
            quick_retries = MAX_QUICK_RETRIES;
        } else if quick_retries > 0 && errors.iter().all(ApiError::retriable) {
            quick_retries -= 1;
            sleep(RETRY_BACKOFF).await;
            continue;
        }
        warnings.extend(errors.iter().map(|error| format!("{error:#}")));
        context.progress.set_warnings(warnings);
        let next = Instant::now() + SYNC_INTERVAL;
        sleep(RETRY_BACKOFF).await;
        while Instant::now() < next && !has_pending_topics(context) && context.progress.source() == listing {
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn has_pending_topics(context: &MirrorContext) -> bool {
    context.mirror().is_ok_and(|mirror| {
        mirror
            .topics
            .values()
            .any(|topic| matches!(topic.state, MirrorTopicState::Resync | MirrorTopicState::Failback))
    })
}

/// Remembers what was copied, to skip what has not changed. Losing it only causes redundant writes.
#[derive(Default)]
struct SyncState {
    queues: CopiedSettings,
    users: UserExport,
    schemas_copied_at: Option<Instant>,
    /// The end of the backoff after a slow copy of group offsets, and the result of that copy.
    offset_backoff: Option<(Instant, Result<(), ApiError>)>,
}

impl SyncState {
    /// Copies each kind of state once. Returns all errors, because a failure of one kind must not block the
    /// others.
    async fn sync(
        &mut self,
        context: &MirrorContext,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<ApiError>, ApiError> {
        let metadata = context.source_metadata().await?;
        let users =
            users::sync(context, &mut self.users).boxed().await.map(|skipped| warnings.extend(skipped));
        let mut results = vec![users, topics::sync(context, &metadata, warnings).await];
        let mut copied = context.copied_topics();
        // The offsets of a recreated source topic do not apply to the copy.
        copied.retain(|topic| {
            let source = metadata.topics.get(&topic.local.name);
            source.is_some_and(|source| topic.source_id.is_empty() || source.id == topic.source_id)
        });
        if !copied.is_empty() {
            let names: Vec<String> = copied.iter().map(|topic| topic.local.name.clone()).collect();
            let states = context.partition_states(&copied).await;
            let offsets = async {
                let started = Instant::now();
                if let Some((_, result)) = self.offset_backoff.as_ref().filter(|(until, _)| started < *until)
                {
                    return result.clone();
                }
                let result = group_offsets::sync(context, &states, false).await;
                let backoff = (started.elapsed() * OFFSET_BACKOFF_FACTOR).min(MAX_OFFSET_BACKOFF);
                // After a transient error, the time was probably spent waiting.
                let is_slow = backoff > SYNC_INTERVAL && !result.as_ref().is_err_and(ApiError::retriable);
                self.offset_backoff = is_slow.then(|| (Instant::now() + backoff, result.clone()));
                result
            };
            let (offsets, queues) =
                join(offsets, queues::sync(context, &names, &states, &mut self.queues)).await;
            results.extend([offsets, queues]);
        }
        let has_conflicts = !context.schemas.lock().await.rejected.is_empty();
        if has_conflicts || self.schemas_copied_at.is_none_or(|time| time.elapsed() >= SCHEMA_SYNC_INTERVAL) {
            let result = schemas::sync(context).await;
            self.schemas_copied_at = result.is_ok().then(Instant::now);
            results.push(result);
        }
        Ok(results.into_iter().filter_map(Result::err).collect())
    }
}
