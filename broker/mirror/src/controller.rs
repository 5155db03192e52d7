//! The controller of a mirror. On the metadata leader, it copies everything except records and drives a
//! switchover.

use std::time::Duration;

use api::{MirrorChange, MirrorState, MirrorTopicState, UserExport};
use futures::FutureExt as _;
use futures::future::join;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::context::{MirrorContext, POLL_INTERVAL, call_source};
use crate::failure_reporter::FailureReporter;
use crate::queues::{self, CopiedSettings};
use crate::sync_failures::{OFFSETS, QUEUES, SCHEMAS, SOURCE, StepResults, TOPICS, USERS, VISIBILITY};
use crate::{group_offsets, schemas, switchover, topics, users};

const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// A slow copy of group offsets is followed by a backoff of this many times its duration, so that comparing many groups
/// does not keep both clusters busy.
const OFFSET_BACKOFF_FACTOR: u32 = 5;
const MAX_OFFSET_BACKOFF: Duration = Duration::from_secs(30);
/// Interval between complete copies of the schema registry. New schema IDs are copied with the records.
const SCHEMA_SYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between successful checks of a Kafka user's permissions. Kafka may log a denial for each.
const KAFKA_VISIBILITY_INTERVAL: Duration = Duration::from_secs(60);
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
        if current.is_some() {
            context.progress.sync_failures().get_or_insert_default();
        } else {
            *context.progress.sync_failures() = None;
        }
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
    let mut reporter = FailureReporter::new(context);
    loop {
        let listing = context.progress.source();
        let mut warnings = Vec::new();
        let results =
            state.sync(context, &mut warnings).await.unwrap_or_else(|error| vec![(SOURCE, Err(error))]);
        // Hidden resources must not delay the retry of those that can be copied.
        let copies = results.iter().filter(|(step, _)| *step != VISIBILITY);
        let errors: Vec<ApiError> = copies.filter_map(|(_, result)| result.clone().err()).collect();
        if errors.is_empty() {
            quick_retries = MAX_QUICK_RETRIES;
        } else if quick_retries > 0 && errors.iter().all(ApiError::retriable) {
            quick_retries -= 1;
            sleep(RETRY_BACKOFF).await;
            continue;
        }
        reporter.report(results);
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
    /// When the source last confirmed that its ACLs hide nothing.
    visible_at: Option<Instant>,
    /// The end of the backoff after a slow copy of group offsets, and the result of that copy.
    offset_backoff: Option<(Instant, Result<(), ApiError>)>,
}

impl SyncState {
    /// Copies each kind of state once. Returns all results, because a failure of one kind must not block the
    /// others.
    async fn sync(
        &mut self,
        context: &MirrorContext,
        warnings: &mut Vec<String>,
    ) -> Result<StepResults, ApiError> {
        let metadata = context.source_metadata().await?;
        let users =
            users::sync(context, &mut self.users).boxed().await.map(|skipped| warnings.extend(skipped));
        let mut results = vec![
            (SOURCE, Ok(())),
            (USERS, users),
            (TOPICS, topics::sync(context, &metadata, warnings).await),
        ];
        let mut copied = context.copied_topics();
        // The offsets of a recreated source topic do not apply to the copy.
        copied.retain(|topic| {
            let source = metadata.topics.get(&topic.local.name);
            source.is_some_and(|source| topic.source_id.is_empty() || source.id == topic.source_id)
        });
        if copied.is_empty() {
            results.extend([(OFFSETS, Ok(())), (QUEUES, Ok(()))]);
        } else {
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
            results.extend([(OFFSETS, offsets), (QUEUES, queues)]);
        }
        let has_conflicts = !context.schemas.lock().await.rejected.is_empty();
        if has_conflicts || self.schemas_copied_at.is_none_or(|time| time.elapsed() >= SCHEMA_SYNC_INTERVAL) {
            let result = schemas::sync(context).await;
            self.schemas_copied_at = result.is_ok().then(Instant::now);
            results.push((SCHEMAS, result));
        }
        let is_due = self.visible_at.is_none_or(|time| time.elapsed() >= KAFKA_VISIBILITY_INTERVAL);
        if is_due || context.source.altair.is_some() {
            let result = check_visibility(context, warnings).await;
            self.visible_at = result.is_ok().then(Instant::now);
            results.push((VISIBILITY, result));
        }
        Ok(results)
    }
}

async fn check_visibility(context: &MirrorContext, warnings: &mut Vec<String>) -> Result<(), ApiError> {
    let mirror = context.mirror()?;
    match call_source(context.source.reader.check_visibility(&mirror.excluded_groups, context.spec.schemas))
        .await
    {
        Err(error) if error.code == ErrorCode::UnsupportedVersion => {
            if context.spec.source.credentials != api::SourceCredentials::None {
                let warning = "the source cluster is too old to report whether its ACLs hide groups, queues or \
                    schemas from the mirror's user";
                warnings.push(warning.to_owned());
            }
            Ok(())
        }
        result => result,
    }
}
