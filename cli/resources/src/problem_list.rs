//! Collects the reasons why an input cannot be applied, so that one run reports all of them.

use diagnostics::format::pluralize;
use wire::api_error::ApiError;

use crate::model::{ResourceId, ResourceSet};

/// The number of problems that an error lists after the first one.
const LISTED_MAX: usize = 20;

#[derive(Debug, Clone, Default)]
pub(crate) struct ProblemList(Vec<(ResourceId, ApiError)>);

impl ProblemList {
    pub(crate) fn add(&mut self, id: &ResourceId, error: ApiError) {
        self.0.push((id.clone(), error));
    }

    /// Fails with the first problem, whose reason lists the others.
    pub(crate) fn into_result(self, declared: &ResourceSet) -> Result<(), ApiError> {
        let mut errors = self.0.into_iter().map(|(id, error)| locate(declared, &id, error));
        let Some(first) = errors.next() else { return Ok(()) };
        let mut lines = vec![first.reason.clone()];
        lines.extend(errors.by_ref().take(LISTED_MAX).map(|error| format!("{error:#}")));
        if errors.len() > 0 {
            lines.push(format!("and {}", pluralize(errors.len() as u64, "more problem")));
        }
        lines.retain(|line| !line.is_empty());
        Err(first.reason(lines.join("\n  ")))
    }
}

/// Starts an error's message with the resource and the position of its declaration.
pub(crate) fn locate(declared: &ResourceSet, id: &ResourceId, error: ApiError) -> ApiError {
    let source = declared.sources.get(id).map(|source| format!("{source}: ")).unwrap_or_default();
    let kind =
        if declared.subscriptions().any(|other| other == *id) { "subscription" } else { id.kind.name() };
    ApiError { message: format!("{source}{kind} {}: {}", id.name, error.message), ..error }
}
