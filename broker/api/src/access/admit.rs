//! Request admission: the checks that every request must pass before it runs.

use std::future::{Future, ready};

use engine::security::Meter;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::Access;
use crate::access::trail::AuditNote;
use crate::{Operation, Principal, RequestContext};

impl Access {
    /// Runs the checks common to all requests: deadline, readiness, authorization and request quota. `names`
    /// are the resources that the request accesses. A request that discovers its resources later passes no
    /// names and calls [`Access::authorize`] for each.
    ///
    /// # Errors
    /// `Timeout` if the deadline has passed; `NotReady` until the broker has joined its cluster;
    /// `LoginRequired`, `LoginExpired` or `Denied`; `QuotaExceeded`.
    pub(crate) fn admit(
        &self,
        context: &RequestContext,
        operation: Operation,
        names: &[&str],
    ) -> Result<AuditNote, ApiError> {
        let RequestContext { principal, client_id, host, listener, deadline, trace, reach, .. } = context;
        let trace = trace.map(tracing::field::display);
        tracing::trace!(?operation, ?principal, %client_id, ?host, %listener, trace, ?reach, node_id = %self.me, "request");
        if Instant::now() >= *deadline {
            return Err(ApiError::new(
                ErrorCode::Timeout,
                "the request's deadline expired before it could be processed",
            ));
        }
        self.check_joined()?;
        if names.is_empty() {
            self.check_caller(context)?;
            if !operation.is_about_oneself() {
                self.may_find_something(context, (operation.right(), operation.resource()))?;
            }
        } else {
            let right = (operation.right(), operation.resource());
            if let Some((name, error)) = self.refused(context, right, names) {
                self.note_refusal(context, operation, name, &error);
                return Err(error);
            }
        }
        if !operation.is_uncounted() && *principal != Principal::Broker {
            self.draw(context, Meter::Requests, None, 1)?;
        }
        Ok(self.pass(context, operation, names))
    }

    /// Runs `work` if the request was admitted, and audits it if required. Otherwise returns the admission
    /// error.
    pub(crate) fn serve<'a, T: Send + 'a>(
        &'a self,
        admitted: Result<AuditNote, ApiError>,
        work: impl Future<Output = Result<T, ApiError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>> {
        match admitted {
            Ok(pass) if pass.is_empty() => Box::pin(work),
            Ok(pass) => Box::pin(self.followed(pass, work)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }
}
