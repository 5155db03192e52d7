//! Request admission: the checks that every request must pass before it runs.

use std::future::{Future, ready};

use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::{Operation, Principal, RequestContext};

impl AccessLayer {
    /// Runs the checks common to all requests: deadline, readiness, authorization and request quota. `names`
    /// are the resources that the request accesses. A request that discovers its resources later passes no
    /// names and calls [`AccessLayer::authorize`] for each.
    ///
    /// # Errors
    /// `Timeout` if the deadline has passed; `NotReady` until the broker has joined its cluster;
    /// `LoginRequired`, `LoginExpired` or `Denied`; `QuotaExceeded`.
    pub(crate) fn admit(
        &self,
        context: &RequestContext,
        operation: Operation,
        names: &[&str],
    ) -> Result<AdmittedRequestAudit, ApiError> {
        let RequestContext {
            principal,
            client_id,
            host,
            listener,
            deadline,
            trace,
            routing_scope: reach,
            ..
        } = context;
        let trace = trace.map(tracing::field::display);
        tracing::trace!(?operation, ?principal, %client_id, ?host, %listener, trace, routing_scope = ?reach, node_id = %self.broker_id, "request");
        if Instant::now() >= *deadline {
            return Err(ApiError::new(
                ErrorCode::Timeout,
                "the request's deadline expired before it could be processed",
            ));
        }
        self.check_joined()?;
        self.check_serves(operation, principal)?;
        if names.is_empty() {
            self.check_credentials(context)?;
            if !operation.is_self_query() {
                self.authorize_listing(context, (operation.permission(), operation.resource()))?;
            }
        } else {
            let permission = (operation.permission(), operation.resource());
            if let Some((name, error)) = self.first_denied(context, permission, names) {
                self.audit_denial(context, operation, name, &error);
                return Err(error);
            }
        }
        if !operation.is_quota_exempt() && *principal != Principal::Broker {
            self.charge_quota(context, QuotaMetric::Requests, None, 1)?;
        }
        Ok(AdmittedRequestAudit {
            change: self.begin_audit(context, operation, names),
            refresh_deadline: operation.needs_current_metadata().then_some(*deadline),
        })
    }

    /// Runs `work` if the request was admitted, and audits it if required. Otherwise returns the admission
    /// error.
    pub(crate) fn run_admitted<'a, T: Send + 'a>(
        &'a self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        work: impl Future<Output = Result<T, ApiError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>> {
        // Boxing first compiles the audit code once per result type, and not once per caller.
        let work: BoxFuture<'a, _> = Box::pin(work);
        match admitted {
            Ok(audit) if audit.is_empty() => work,
            Ok(audit) => Box::pin(self.run_audited(audit, work)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }
}
