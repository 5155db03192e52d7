//! Reports the failed steps of a mirror to its status and to the health checks.

use std::collections::BTreeSet;

use engine::runtime::TaskSubject;

use crate::context::MirrorContext;
use crate::sync_failures::StepResults;

/// Publishes the results of passes. Dropping it ends the health conditions, because the steps no longer run.
pub(crate) struct FailureReporter<'a> {
    context: &'a MirrorContext,
    steps: BTreeSet<&'static str>,
}

impl<'a> FailureReporter<'a> {
    pub(crate) fn new(context: &'a MirrorContext) -> Self {
        Self { context, steps: BTreeSet::new() }
    }

    pub(crate) fn report(&mut self, results: StepResults) {
        let context = self.context;
        let Ok(mirror) = context.mirror() else { return };
        for (step, result) in &results {
            let result = result.as_ref().map_err(|error| format!("mirror {}: {error:#}", mirror.name));
            context.api.access.task_failures().record_until_success(
                step,
                TaskSubject::Mirror(context.id.0),
                &result,
            );
            self.steps.insert(step);
        }
        context.progress.sync_failures().get_or_insert_default().update(results);
    }
}

impl Drop for FailureReporter<'_> {
    fn drop(&mut self) {
        for step in &self.steps {
            self.context.api.access.task_failures().clear(step, TaskSubject::Mirror(self.context.id.0));
        }
    }
}
