//! Quota enforcement and management for users, clients and topics. Each broker enforces quotas independently.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::command::Expected;
use engine::security::{Entry, Meter, Quota, QuotaKind, ResourceKind, quota_at};
use futures::future::{BoxFuture, FutureExt as _, ready};
use wire::api_error::ApiError;

use crate::access::Access;
use crate::access::rights::CLUSTER;
use crate::access::rule_check::check_thing;
use crate::access::usage::Key;
use crate::access::usage::exceeded;
use crate::access::users::{put, remove};
use crate::invalid;
use crate::{Operation, Principal, RequestContext};

/// Maximum length of the name that a quota applies to, in bytes.
const NAME_BYTES_MAX: usize = 249;

impl Access {
    /// The rate limits that apply to a request, each with the key that its usage is tracked under.
    fn rates(&self, context: &RequestContext, meter: Meter, topic: Option<&str>) -> Vec<(Key, u64)> {
        let vault = self.vault();
        if vault.quotas.is_empty() || context.principal == Principal::Broker {
            return Vec::new();
        }
        let names = [
            (QuotaKind::User, context.principal.name()),
            (QuotaKind::Client, &*context.client_id),
            (QuotaKind::Topic, topic.unwrap_or_default()),
        ];
        let rate = |(kind, name): (QuotaKind, &str)| {
            let rate = vault.quotas.resolve(kind, name, |quota| quota.rate(meter))?;
            Some(((kind, meter, name.to_owned()), rate))
        };
        names.into_iter().filter_map(rate).collect()
    }

    /// Charges `amount` to every quota that applies to the request.
    ///
    /// # Errors
    /// `QuotaExceeded`, with a retry delay, if one of the quotas is exhausted. Nothing is charged in that
    /// case. Never fails if the context has a `throttle_delay`, which receives the delay instead.
    pub(crate) fn draw(
        &self,
        context: &RequestContext,
        meter: Meter,
        topic: Option<&str>,
        amount: usize,
    ) -> Result<(), ApiError> {
        let rates = self.rates(context, meter, topic);
        if rates.is_empty() {
            return Ok(());
        }
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        let told = |(wait, (kind, meter, name)): (Duration, Key)| {
            let what = match meter {
                Meter::Produced => "produced bytes",
                Meter::Fetched => "fetched bytes",
                Meter::Requests => "requests",
            };
            let error = exceeded(kind, &name, what, wait);
            self.note_trouble(context, (ResourceKind::Topic, topic.unwrap_or_default()), &error);
            error
        };
        if let Some(debt) = &context.debt {
            if let Some((wait, key)) = self.usage.owe(&rates, amount) {
                told((wait, key));
                let mut owed = debt.of();
                *owed = wait.max(*owed);
            }
            return Ok(());
        }
        self.usage.take(&rates, amount).map_err(told)
    }

    /// Charges for data that has already been read. Never fails: any excess delays subsequent reads.
    pub(crate) fn drawn(&self, context: &RequestContext, meter: Meter, topic: &str, amount: usize) {
        if context.debt.is_some() {
            let _ = self.draw(context, meter, Some(topic), amount);
            return;
        }
        let rates = self.rates(context, meter, Some(topic));
        if !rates.is_empty() {
            self.usage.charge(&rates, u64::try_from(amount).unwrap_or(u64::MAX));
        }
    }

    /// Sets the quota of a user, client or topic, replacing any existing quota.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn set_quota(&self, context: &RequestContext, quota: Quota) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let at = quota_at(quota.kind, &quota.name);
        let admitted = self.admit(context, Operation::SetQuota, &[CLUSTER]);
        self.serve(admitted.map(|pass| pass.about(self, [at.clone()])), async move {
            check_quota(&quota)?;
            if quota.is_idle() {
                return Err(invalid(
                    "the quota has no limits",
                    "set a limit on bytes, requests or connections",
                ));
            }
            self.secure(vec![put(at, &Entry::Quota(quota), Expected::Anything)], deadline).await
        })
    }

    /// Changes individual rates of a quota and keeps the others. `None` removes a limit. A quota that has no
    /// limits left is deleted.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn change_rates(
        &self,
        context: &RequestContext,
        (kind, name): (QuotaKind, String),
        rates: BTreeMap<Meter, Option<u64>>,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let at = quota_at(kind, &name);
        let admitted = self.admit(context, Operation::ChangeRates, &[CLUSTER]);
        let edit = move |known| {
            let mut quota = match known {
                Some(Entry::Quota(quota)) => quota,
                _ => Quota::new(kind, name.clone()),
            };
            rates.iter().for_each(|(meter, rate)| quota.set_rate(*meter, *rate));
            check_quota(&quota)?;
            Ok((!quota.is_idle()).then_some(Entry::Quota(quota)))
        };
        if dry_run {
            return ready(admitted.and_then(|_| edit(None).map(drop))).boxed();
        }
        self.serve(admitted.map(|pass| pass.about(self, [at.clone()])), async move {
            self.edit(&at, edit, deadline).await.map(drop)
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
        let at = quota_at(kind, &name);
        let admitted = self.admit(context, Operation::DeleteQuota, &[CLUSTER]);
        self.serve(admitted.map(|pass| pass.about(self, [at.clone()])), async move {
            self.secure(vec![remove(at, Expected::Something)], deadline).await
        })
    }

    /// Lists all quotas.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_quotas(&self, context: &RequestContext) -> Result<Vec<Quota>, ApiError> {
        self.admit(context, Operation::ListQuotas, &[CLUSTER])?;
        Ok(self.vault().quotas.all().cloned().collect())
    }
}

/// Validates a quota's name and limits.
fn check_quota(quota: &Quota) -> Result<(), ApiError> {
    if !(1..=NAME_BYTES_MAX).contains(&quota.name.len()) {
        return Err(invalid(
            "invalid quota name: must be 1 to 249 bytes long",
            "use * to set the default quota",
        ));
    }
    if quota.kind == QuotaKind::Topic {
        check_thing((ResourceKind::Topic, &quota.name), false)?;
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
