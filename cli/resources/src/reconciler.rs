//! Plans and applies changes, and continues after a broker fails.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Client, ClientError};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use crate::cluster_state::ClusterState;
use crate::compare::compare;
use crate::dry_run;
use crate::execute::PlanExecutor;
use crate::model::{ResourceId, ResourceSet};
use crate::plan::{Plan, UndeclaredPolicy};
use crate::problem_list::locate;
use crate::requests::is_transient;
use crate::resolve::resolve;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes a cluster match a set of declared resources.
#[derive(Clone, Copy)]
pub struct Reconciler<'a> {
    /// The connection to the cluster.
    pub client: &'a Client,
    /// The declared resources.
    pub declared: &'a ResourceSet,
    /// The treatment of the owner's other resources.
    pub undeclared: UndeclaredPolicy,
    /// How long to retry without progress.
    pub retry_timeout: Duration,
}

impl<'a> Reconciler<'a> {
    /// Compares the cluster with the declared resources.
    ///
    /// # Errors
    /// Every invalid declaration or impossible change, or the error of a request.
    pub fn diff(self) -> BoxFuture<'a, Result<Plan, ApiError>> {
        Box::pin(async move {
            let desired = resolve(self.client, self.declared).await?;
            let state = ClusterState::read(self.client, self.declared, self.undeclared).await;
            let state = state.map_err(ClientError::into_api)?;
            let mut plan = compare(&desired, &state, self.undeclared)?;
            plan.incarnations = state.incarnations;
            plan.warnings.extend_from_slice(&self.declared.warnings);
            if !self.declared.has_lists {
                plan.warnings.push("the input declares no resources".to_owned());
            }
            Ok(plan)
        })
    }

    /// Like [`Self::diff`], and checks that the brokers would accept the changes from this client.
    ///
    /// # Errors
    /// Those of [`Self::diff`], and every change that a broker rejects.
    pub fn plan(self) -> BoxFuture<'a, Result<Plan, ApiError>> {
        Box::pin(async move {
            let (mut first_failure, mut previous) = (None, None);
            loop {
                let mut plan = self.diff().await?;
                let checked = dry_run::check(&self.executor(&plan)).await;
                let error = match checked {
                    Ok(warnings) => {
                        plan.warnings.extend(warnings);
                        return Ok(plan);
                    }
                    Err(error) => error,
                };
                // The last requests of an interrupted run can take effect after the comparison.
                let may_be_outdated = is_outdated(&error) && previous.as_ref() != Some(&plan.changes);
                if !((is_transient(&error) || may_be_outdated) && self.back_off(&mut first_failure).await) {
                    return Err(error);
                }
                previous = Some(plan.changes);
            }
        })
    }

    /// Executes a plan whose destructive changes the user has confirmed. After a transient failure, compares again
    /// and continues, so that no request with an unknown outcome is repeated blindly.
    ///
    /// Returns the resources that were left alone, because their changes became obsolete before the execution began.
    ///
    /// # Errors
    /// The error of a request, or `Conflict` if the cluster needs a destructive change that `confirmed` lacks.
    /// The changes before an error or a cancellation remain.
    pub fn apply(self, confirmed: &'a Plan) -> BoxFuture<'a, Result<BTreeSet<ResourceId>, ApiError>> {
        Box::pin(async move {
            let (mut remaining, mut first_failure) = (usize::MAX, None);
            let mut skipped = BTreeSet::from_iter(confirmed.changes.iter().map(|change| change.id.clone()));
            // The cluster may have changed while the user considered the confirmation.
            let mut is_current = confirmed.destructive_changes().next().is_none();
            loop {
                let attempt = async {
                    let plan = if is_current { confirmed.clone() } else { self.diff().await? };
                    check_confirmed(self.declared, &plan, confirmed)?;
                    let count = plan.operations.values().map(Vec::len).sum::<usize>() + plan.added_acls.len();
                    if count < remaining {
                        (remaining, first_failure) = (count, None);
                    }
                    for change in &plan.changes {
                        skipped.remove(&change.id);
                    }
                    self.executor(&plan).run().await
                };
                let Err(error) = attempt.await else { return Ok(skipped) };
                if !((is_transient(&error) || is_outdated(&error)) && self.back_off(&mut first_failure).await)
                {
                    return Err(error);
                }
                is_current = false;
            }
        })
    }

    fn executor(self, plan: &'a Plan) -> PlanExecutor<'a> {
        PlanExecutor { client: self.client, declared: self.declared, plan }
    }

    /// Waits before a retry. Returns false once the timeout has passed since the first failure.
    async fn back_off(self, first_failure: &mut Option<Instant>) -> bool {
        tokio::time::sleep(RETRY_BACKOFF).await;
        first_failure.get_or_insert_with(Instant::now).elapsed() < self.retry_timeout
    }
}

/// Creates and updates the declared resources, and returns the plan that was applied.
///
/// # Errors
/// Those of [`Reconciler::plan`] and [`Reconciler::apply`], or `Conflict` if a change needs a confirmation.
pub async fn apply_without_data_loss(client: &Client, declared: &ResourceSet) -> Result<Plan, ApiError> {
    let reconciler = Reconciler {
        client,
        declared,
        undeclared: UndeclaredPolicy::Keep,
        retry_timeout: DEFAULT_RETRY_TIMEOUT,
    };
    let plan = reconciler.plan().await?;
    check_confirmed(declared, &plan, &Plan::default())?;
    reconciler.apply(&plan).await?;
    Ok(plan)
}

/// Fails unless every destructive change is a confirmed change or its remainder.
fn check_confirmed(declared: &ResourceSet, plan: &Plan, confirmed: &Plan) -> Result<(), ApiError> {
    let is_same = |id| plan.incarnations.get(id) == confirmed.incarnations.get(id);
    let confirmed = confirmed.destructive_changes().map(|change| (&change.id, &change.fields)).collect_map();
    for change in plan.destructive_changes() {
        let shown = confirmed.get(&change.id).filter(|_| is_same(&change.id));
        if !shown
            .is_some_and(|shown| change.fields.iter().all(|(key, values)| shown.get(key) == Some(values)))
        {
            let message = format!("the change needs a confirmation: {}", change.loss.unwrap_or_default());
            let error = ApiError::new(ErrorCode::Conflict, message)
                .hint("run the apply command to review and confirm it");
            return Err(locate(declared, &change.id, error));
        }
    }
    Ok(())
}

/// True if a request can have failed because another request took effect after the comparison.
fn is_outdated(error: &ApiError) -> bool {
    use ErrorCode::{
        CronExists, GroupModeDiffers, NoDeadLetterTopic, ResourceOwned, TopicExists, UserExists,
    };
    matches!(
        error.code,
        TopicExists | CronExists | UserExists | GroupModeDiffers | NoDeadLetterTopic | ResourceOwned
    ) || error.code.http_status() == 404
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ResourceKind;
    use crate::plan::{ChangeAction, ResourceChange};

    #[test]
    fn confirmation_covers_only_the_loss_that_was_shown() {
        let plan = |topic: &str, retention: &str| {
            let fields = [("config.retention_ms".to_owned(), (retention.into(), "1d".into()))].into();
            let (id, action) = (ResourceKind::Topic.id(topic), ChangeAction::Update);
            Plan { changes: vec![ResourceChange { id, action, fields, loss: Some("") }], ..Plan::default() }
        };
        let is_covered = |new: Plan| check_confirmed(&ResourceSet::default(), &new, &plan("a", "2d")).is_ok();
        assert!(is_covered(plan("a", "2d")) && is_covered(Plan::default()));
        let incarnations = [(ResourceKind::Topic.id("a"), "7".to_owned())].into();
        assert!(!is_covered(Plan { incarnations, ..plan("a", "2d") }), "the topic was recreated");
        assert!(!is_covered(plan("b", "2d")) && !is_covered(plan("a", "365d")));
    }
}
