//! Quota enforcement and management for users, clients and topics. Each broker enforces quotas independently.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::command::SecurityEntryPrecondition;
use engine::security::{Quota, QuotaKind, QuotaMetric, ResourceKind, SecurityEntry, quota_path};
use futures::future::{BoxFuture, FutureExt as _, ready};
use wire::api_error::ApiError;

use crate::access::AccessLayer;
use crate::access::auth::acl_validation::validate_resource_name;
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::access::auth::security_admin::remove_entry;
use crate::access::quota_usage::QuotaBucketKey;
use crate::access::quota_usage::quota_exceeded;
use crate::invalid;
use crate::{Operation, Principal, RequestContext};

/// Maximum length of the name that a quota applies to, in bytes.
const NAME_BYTES_MAX: usize = 249;

const LIMIT_NAMES: [&str; 4] = ["produce_bytes", "fetch_bytes", "requests", "connections"];

/// A change to a quota. A [`Quota`] converts to an update that replaces all limits.
#[derive(Debug, Clone)]
pub struct QuotaUpdate {
    /// The entity, and the limits to set.
    pub quota: Quota,
    /// The names of the limits to remove unless `quota` sets them. All other limits are kept.
    pub remove: Vec<String>,
}

impl From<Quota> for QuotaUpdate {
    fn from(quota: Quota) -> Self {
        Self { quota, remove: LIMIT_NAMES.map(str::to_owned).into() }
    }
}

impl QuotaUpdate {
    pub(crate) fn merge(&self, existing: Option<SecurityEntry>) -> Result<Quota, ApiError> {
        if !self.remove.iter().all(|name| LIMIT_NAMES.contains(&name.as_str())) {
            return Err(invalid(
                "unknown quota limit",
                "use produce_bytes, fetch_bytes, requests or connections",
            ));
        }
        let mut quota = self.quota.clone();
        if let Some(SecurityEntry::Quota(old)) = existing {
            let keeps = |limit: &str| self.remove.iter().all(|name| name != limit);
            quota.produced = quota.produced.or(old.produced.filter(|_| keeps("produce_bytes")));
            quota.fetched = quota.fetched.or(old.fetched.filter(|_| keeps("fetch_bytes")));
            quota.requests = quota.requests.or(old.requests.filter(|_| keeps("requests")));
            quota.connections = quota.connections.or(old.connections.filter(|_| keeps("connections")));
        }
        validate_quota(&quota)?;
        if quota.has_no_limits() {
            return Err(invalid("the quota has no limits", "set a limit on bytes, requests or connections"));
        }
        Ok(quota)
    }
}

impl AccessLayer {
    /// The rate limits that apply to a request, each with the key that its usage is tracked under.
    fn applicable_rates(
        &self,
        context: &RequestContext,
        metric: QuotaMetric,
        topic: Option<&str>,
    ) -> Vec<(QuotaBucketKey, u64)> {
        let security = self.security();
        if security.quotas.is_empty() || context.principal == Principal::Broker {
            return Vec::new();
        }
        let names = [
            (QuotaKind::User, context.principal.name()),
            (QuotaKind::Client, &*context.client_id),
            (QuotaKind::Topic, topic.unwrap_or_default()),
        ];
        let rate = |(kind, name): (QuotaKind, &str)| {
            let rate = security.quotas.resolve(kind, name, |quota| quota.rate(metric))?;
            Some(((kind, metric, name.to_owned()), rate))
        };
        names.into_iter().filter_map(rate).collect()
    }

    /// Charges `amount` to every quota that applies to the request.
    ///
    /// # Errors
    /// `QuotaExceeded`, with a retry delay, if one of the quotas is exhausted. Nothing is charged in that
    /// case. Never fails if the context has a `throttle_delay`, which receives the delay instead.
    pub(crate) fn charge_quota(
        &self,
        context: &RequestContext,
        metric: QuotaMetric,
        topic: Option<&str>,
        amount: usize,
    ) -> Result<(), ApiError> {
        let rates = self.applicable_rates(context, metric, topic);
        if rates.is_empty() {
            return Ok(());
        }
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        let report_exceeded = |(wait, (kind, metric, name)): (Duration, QuotaBucketKey)| {
            let unit = match metric {
                QuotaMetric::Produced => "produced bytes",
                QuotaMetric::Fetched => "fetched bytes",
                QuotaMetric::Requests => "requests",
            };
            let error = quota_exceeded(kind, &name, unit, wait);
            self.record_rejection(context, (ResourceKind::Topic, topic.unwrap_or_default()), &error);
            error
        };
        if let Some(throttle_delay) = &context.throttle_delay {
            if let Some((wait, key)) = self.quota_usage.consume_with_overdraft(&rates, amount) {
                report_exceeded((wait, key));
                let mut delay = throttle_delay.lock();
                *delay = wait.max(*delay);
            }
            return Ok(());
        }
        self.quota_usage.try_consume(&rates, amount).map_err(report_exceeded)
    }

    /// Charges for data that has already been read. Never fails: any excess delays subsequent reads.
    pub(crate) fn charge_quota_after_read(
        &self,
        context: &RequestContext,
        metric: QuotaMetric,
        topic: &str,
        amount: usize,
    ) {
        if context.throttle_delay.is_some() {
            let _ = self.charge_quota(context, metric, Some(topic), amount);
            return;
        }
        let rates = self.applicable_rates(context, metric, Some(topic));
        if !rates.is_empty() {
            self.quota_usage.charge(&rates, u64::try_from(amount).unwrap_or(u64::MAX));
        }
    }

    /// Sets the quota of a user, client or topic, and returns the resulting quota.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn set_quota(
        &self,
        context: &RequestContext,
        update: QuotaUpdate,
    ) -> BoxFuture<'_, Result<Quota, ApiError>> {
        let deadline = context.deadline;
        let path = quota_path(update.quota.kind, &update.quota.name);
        let admitted = self.admit(context, Operation::SetQuota, &[CLUSTER_RESOURCE]);
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, [path.clone()])), async move {
            let edit = |existing| update.merge(existing).map(|quota| Some(SecurityEntry::Quota(quota)));
            let saved = self.edit_security_entry(&path, edit, deadline).await?;
            update.merge(saved)
        })
    }

    /// Changes individual rates of a quota and keeps the others. `None` removes a limit. A quota that has no
    /// limits left is deleted.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn alter_quota_rates(
        &self,
        context: &RequestContext,
        (kind, name): (QuotaKind, String),
        rates: BTreeMap<QuotaMetric, Option<u64>>,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let path = quota_path(kind, &name);
        let admitted = self.admit(context, Operation::ChangeRates, &[CLUSTER_RESOURCE]);
        let edit = move |existing| {
            let mut quota = match existing {
                Some(SecurityEntry::Quota(quota)) => quota,
                _ => Quota::new(kind, name.clone()),
            };
            rates.iter().for_each(|(metric, rate)| quota.set_rate(*metric, *rate));
            validate_quota(&quota)?;
            Ok((!quota.has_no_limits()).then_some(SecurityEntry::Quota(quota)))
        };
        if dry_run {
            return ready(admitted.and_then(|_| edit(None).map(drop))).boxed();
        }
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, [path.clone()])), async move {
            self.edit_security_entry(&path, edit, deadline).await.map(drop)
        })
    }

    /// Deletes a quota.
    ///
    /// # Errors
    /// `UnknownUser` if the quota does not exist.
    pub fn delete_quota(
        &self,
        context: &RequestContext,
        kind: QuotaKind,
        name: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let path = quota_path(kind, &name);
        let admitted = self.admit(context, Operation::DeleteQuota, &[CLUSTER_RESOURCE]);
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, [path.clone()])), async move {
            self.commit_security_changes(
                vec![remove_entry(path, SecurityEntryPrecondition::Present)],
                deadline,
            )
            .await
        })
    }

    /// Lists all quotas.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_quotas(&self, context: &RequestContext) -> Result<Vec<Quota>, ApiError> {
        self.admit(context, Operation::ListQuotas, &[CLUSTER_RESOURCE])?;
        Ok(self.security().quotas.all().cloned().collect())
    }
}

/// Validates a quota's name and limits.
pub(crate) fn validate_quota(quota: &Quota) -> Result<(), ApiError> {
    if !(1..=NAME_BYTES_MAX).contains(&quota.name.len()) {
        return Err(invalid(
            "invalid quota name: must be 1 to 249 bytes long",
            "use * to set the default quota",
        ));
    }
    if quota.kind == QuotaKind::Topic {
        validate_resource_name(ResourceKind::Topic, &quota.name, false)?;
    }
    let limits = [quota.produced, quota.fetched, quota.requests, quota.connections.map(u64::from)];
    if limits.contains(&Some(0)) {
        return Err(invalid(
            "invalid quota: a limit of 0 would block all requests",
            "use a deny ACL to block access",
        ));
    }
    if quota.kind == QuotaKind::Topic && quota.connections.is_some() {
        return Err(invalid(
            "connection quotas apply only to users and clients",
            "set a byte rate for the topic instead",
        ));
    }
    Ok(())
}
