//! Quota enforcement and management for users, clients and topics. Each broker enforces quotas independently.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::command::SecurityEntryPrecondition;
use engine::metadata::feature_level;
use engine::security::{
    Quota, QuotaKind, QuotaMetric, ResourceKind, SecurityEntry, USER_CLIENT_SEPARATOR, quota_path,
    user_client_name,
};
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
const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;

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
            quota.request_time_us = old.request_time_us;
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
        let client_id = &*context.client_id;
        let user = match &context.principal {
            Principal::User(login) => {
                login.quota_name(&security.quotas, client_id, |quota| quota.rate(metric).is_some())
            }
            Principal::Anonymous | Principal::Broker => "",
        };
        let names = [
            (QuotaKind::User, user),
            (QuotaKind::Client, client_id),
            (QuotaKind::Topic, topic.unwrap_or_default()),
        ];
        let rate = |(kind, name): (QuotaKind, &str)| {
            let rate = security.quotas.resolve(kind, name, |quota| quota.rate(metric))?;
            Some(((kind, metric, name.to_owned()), rate))
        };
        let mut rates: Vec<_> = names.into_iter().filter_map(rate).collect();
        if let Some(rate) = security.quotas.resolve_user_client(user, client_id, metric) {
            rates.retain(|((kind, ..), _)| *kind == QuotaKind::Topic);
            rates.push(((QuotaKind::UserClient, metric, user_client_name(user, client_id)), rate));
        }
        rates
    }

    /// Returns true if the caller has a quota for request time, and adds any excess to the context's throttle delay.
    pub fn check_request_time(&self, context: &RequestContext) -> bool {
        !self.applicable_rates(context, QuotaMetric::RequestTime, None).is_empty()
            && self.charge_quota(context, QuotaMetric::RequestTime, None, 0).is_ok()
    }

    /// Charges the time for which a request has occupied a thread. Any excess delays the next request.
    pub fn charge_request_time(&self, context: &RequestContext, time: Duration) {
        let rates = self.applicable_rates(context, QuotaMetric::RequestTime, None);
        self.quota_usage.charge(&rates, u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// Fails if some broker would not enforce this quota.
    async fn require_quota_support(
        &self,
        kind: QuotaKind,
        limits_request_time: bool,
        deadline: tokio::time::Instant,
    ) -> Result<(), ApiError> {
        if kind != QuotaKind::UserClient && !limits_request_time {
            return Ok(());
        }
        let message = "this kind of quota is not available until the cluster upgrade is finalized";
        self.require_feature_level(feature_level::KAFKA_SECURITY_ENTRIES, message, deadline).await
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
                QuotaMetric::RequestTime => "request time",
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
        let caller = context.clone();
        let path = quota_path(update.quota.kind, &update.quota.name);
        let admitted = self.admit(context, Operation::SetQuota, &[CLUSTER_RESOURCE]);
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, [path.clone()])), async move {
            self.require_quota_support(update.quota.kind, false, caller.deadline).await?;
            let edit = |existing| update.merge(existing).map(|quota| Some(SecurityEntry::Quota(quota)));
            let saved = self.edit_security_entry(&path, edit, &caller).await?;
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
        let caller = context.clone();
        let path = quota_path(kind, &name);
        let admitted = self.admit(context, Operation::ChangeRates, &[CLUSTER_RESOURCE]);
        let limits_request_time = rates.get(&QuotaMetric::RequestTime).is_some_and(Option::is_some);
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
            self.require_quota_support(kind, limits_request_time, caller.deadline).await?;
            self.edit_security_entry(&path, edit, &caller).await.map(drop)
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
    let names: [&str; 2] = match quota.kind {
        QuotaKind::UserClient => quota
            .name
            .split_once(USER_CLIENT_SEPARATOR)
            .ok_or_else(|| invalid("the quota name has no client ID", "use the form USER/CLIENT"))?
            .into(),
        _ => [&quota.name; 2],
    };
    if !names.iter().all(|name| (1..=NAME_BYTES_MAX).contains(&name.len())) {
        return Err(invalid(
            "invalid quota name: must be 1 to 249 bytes long",
            "use * to set the default quota",
        ));
    }
    if quota.kind == QuotaKind::Topic {
        validate_resource_name(ResourceKind::Topic, &quota.name, false)?;
    }
    let limits = [
        quota.produced,
        quota.fetched,
        quota.requests,
        quota.request_time_us,
        quota.connections.map(u64::from),
    ];
    if limits.contains(&Some(0)) {
        return Err(invalid(
            "invalid quota: a limit of 0 would block all requests",
            "use a deny ACL to block access",
        ));
    }
    if matches!(quota.kind, QuotaKind::Topic | QuotaKind::UserClient) && quota.connections.is_some() {
        return Err(invalid(
            "connection quotas apply only to a user or to a client ID",
            "set a byte rate instead",
        ));
    }
    Ok(())
}
