//! Quota definitions for users, clients and topics, and the token bucket that enforces them. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::acl::WILDCARD;
use crate::chunked_map::ChunkedMap;

/// The type of entity that a quota applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKind {
    /// A user.
    User,
    /// A client ID.
    Client,
    /// A topic, across all of its clients.
    Topic,
    /// The clients of one user that have one client ID. See [`user_client_name`].
    UserClient,
}

/// Returns the name of a [`QuotaKind::UserClient`] quota. Either part can be `*`.
#[must_use]
pub fn user_client_name(user: &str, client_id: &str) -> String {
    format!("{user}{USER_CLIENT_SEPARATOR}{client_id}")
}

/// Separates the user from the client ID in the name of a quota, at its first occurrence.
pub const USER_CLIENT_SEPARATOR: char = '/';

impl QuotaKind {
    /// All quota kinds.
    pub const ALL: [Self; 4] = [Self::User, Self::Client, Self::Topic, Self::UserClient];

    /// The name shown to users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Client => "client",
            Self::Topic => "topic",
            Self::UserClient => "user-client",
        }
    }
}

/// The quantity that a rate quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaMetric {
    /// Bytes of produced records.
    Produced,
    /// Bytes of fetched records.
    Fetched,
    /// Number of requests.
    Requests,
    /// Microseconds for which Kafka requests occupy a thread.
    RequestTime,
}

/// Limits of one user, client or topic at each broker. A limit that is `None` falls back to the default (`*`), if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The type of entity that the quota applies to.
    pub kind: QuotaKind,
    /// The entity's name, or `*` for the default that applies to each entity separately.
    pub name: String,
    /// Maximum produced bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub produced: Option<u64>,
    /// Maximum fetched bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetched: Option<u64>,
    /// Maximum requests per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    /// Maximum number of open connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    /// Maximum [`QuotaMetric::RequestTime`] per second. Only Kafka clients set it, as `request_percentage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_time_us: Option<u64>,
}

impl Quota {
    /// Creates a quota without any limits.
    #[must_use]
    pub const fn new(kind: QuotaKind, name: String) -> Self {
        Self {
            kind,
            name,
            produced: None,
            fetched: None,
            requests: None,
            connections: None,
            request_time_us: None,
        }
    }

    /// The per-second limit for `metric`, if one is set.
    #[must_use]
    pub fn rate(&self, metric: QuotaMetric) -> Option<u64> {
        match metric {
            QuotaMetric::Produced => self.produced,
            QuotaMetric::Fetched => self.fetched,
            QuotaMetric::Requests => self.requests,
            QuotaMetric::RequestTime => self.request_time_us,
        }
    }

    /// Sets the per-second limit for `metric`. `None` removes the limit.
    pub fn set_rate(&mut self, metric: QuotaMetric, rate: Option<u64>) {
        match metric {
            QuotaMetric::Produced => self.produced = rate,
            QuotaMetric::Fetched => self.fetched = rate,
            QuotaMetric::Requests => self.requests = rate,
            QuotaMetric::RequestTime => self.request_time_us = rate,
        }
    }

    /// True if no limit is set.
    #[must_use]
    pub fn has_no_limits(&self) -> bool {
        !self.has_native_limits() && self.request_time_us.is_none()
    }

    /// True if a limit is set that Altair's own APIs can show.
    #[must_use]
    pub fn has_native_limits(&self) -> bool {
        [self.produced, self.fetched, self.requests].iter().any(Option::is_some) || self.connections.is_some()
    }
}

/// All quotas, by entity type and name.
#[derive(Debug, Clone, Default)]
pub struct Quotas(BTreeMap<QuotaKind, ChunkedMap<String, Quota>>);

impl Quotas {
    /// True if no quota is defined.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a quota, replacing any quota of the same kind and name.
    pub fn insert(&mut self, quota: Quota) {
        self.0.entry(quota.kind).or_default().insert(quota.name.clone(), quota);
    }

    /// Looks up a quota by `KIND/NAME`.
    pub(super) fn get(&self, id: &str) -> Option<&Quota> {
        let (kind, name) = id.split_once('/')?;
        self.0.iter().find(|(known, _)| known.name() == kind)?.1.get(name)
    }

    /// Removes the quota `KIND/NAME`, if it exists.
    pub(super) fn remove(&mut self, id: &str) {
        let Some(Quota { kind, name, .. }) = self.get(id).cloned() else { return };
        self.0.entry(kind).or_default().remove(&name);
        self.0.retain(|_, by_name| !by_name.is_empty());
    }

    /// Iterates over all quotas.
    pub fn all(&self) -> impl Iterator<Item = &Quota> {
        self.0.values().flat_map(ChunkedMap::values)
    }

    /// Returns the quotas that name this user, alone or with a client ID that matches.
    pub fn for_user(&self, user: &str, client_id: &str) -> impl Iterator<Item = &Quota> {
        let combined = |client| self.0.get(&QuotaKind::UserClient)?.get(&user_client_name(user, client));
        let own = self.0.get(&QuotaKind::User).and_then(|by_name| by_name.get(user));
        [own, combined(client_id), combined(WILDCARD)].into_iter().flatten()
    }

    /// Resolves a rate for a user together with a client ID. As in Kafka, the user's own quota takes precedence over the
    /// combinations with the default user.
    #[must_use]
    pub fn resolve_user_client(&self, user: &str, client_id: &str, metric: QuotaMetric) -> Option<u64> {
        let by_name = self.0.get(&QuotaKind::UserClient).filter(|_| !user.is_empty())?;
        let rate = |user| {
            [client_id, WILDCARD]
                .into_iter()
                .find_map(|client| by_name.get(&user_client_name(user, client))?.rate(metric))
        };
        let own_rate = || self.0.get(&QuotaKind::User)?.get(user)?.rate(metric);
        rate(user).or_else(|| rate(WILDCARD).filter(|_| own_rate().is_none()))
    }

    /// Resolves one limit for a name: its own, or else the default (`*`). Each limit is resolved separately, so setting one limit for a
    /// name does not lift the defaults of the others. An empty name has no limits.
    #[must_use]
    pub fn resolve<T>(&self, kind: QuotaKind, name: &str, limit: impl Fn(&Quota) -> Option<T>) -> Option<T> {
        let by_name = self.0.get(&kind).filter(|_| !name.is_empty())?;
        [name, WILDCARD].into_iter().find_map(|name| limit(by_name.get(name)?))
    }
}

/// The wait time reported if the rate is zero.
const ZERO_RATE_WAIT: Duration = Duration::from_secs(60);

/// A token bucket that refills at `rate` per second and holds up to one second's worth. A request may
/// overdraw it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TokenBucket {
    tokens: f64,
    rate: f64,
    refilled_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "rates above 2^53 are effectively unlimited")]
    pub fn new(rate: u64, now: Duration) -> Self {
        Self { tokens: rate as f64, rate: rate as f64, refilled_at: now }
    }

    /// True if the bucket has refilled completely, and so is equivalent to a new one.
    #[must_use]
    pub fn is_full(&self, now: Duration) -> bool {
        self.tokens + self.rate * now.saturating_sub(self.refilled_at).as_secs_f64() >= self.rate
    }

    /// Refills the bucket and consumes `amount`, which may overdraw it.
    ///
    /// # Errors
    /// If the bucket is empty, consumes nothing and returns the time until a token is available.
    #[expect(clippy::cast_precision_loss, reason = "rates above 2^53 are effectively unlimited")]
    pub fn try_consume(&mut self, rate: u64, amount: u64, now: Duration) -> Result<(), Duration> {
        if rate == 0 {
            return Err(ZERO_RATE_WAIT);
        }
        let rate = rate as f64;
        self.rate = rate;
        let elapsed = now.saturating_sub(self.refilled_at).as_secs_f64();
        (self.tokens, self.refilled_at) = (rate.min(self.tokens + rate * elapsed), now);
        let wait = self.wait_time();
        if !wait.is_zero() {
            return Err(wait);
        }
        self.tokens -= amount as f64;
        Ok(())
    }

    /// The time until a token is available, or zero if one is available already.
    #[must_use]
    pub fn wait_time(&self) -> Duration {
        if self.tokens >= 1.0 {
            return Duration::ZERO;
        }
        let wait = Duration::try_from_secs_f64((1.0 - self.tokens) / self.rate).unwrap_or(Duration::MAX);
        wait.max(Duration::from_millis(1))
    }

    /// Consumes `amount` unconditionally, for usage that has already occurred.
    #[expect(clippy::cast_precision_loss, reason = "no single read reaches 2^53 bytes")]
    pub fn charge(&mut self, amount: u64) {
        self.tokens -= amount as f64;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn named_quota_overrides_default() {
        let quota = |name: &str, requests| Quota {
            kind: QuotaKind::User,
            name: name.into(),
            produced: None,
            fetched: None,
            requests: Some(requests),
            connections: None,
            request_time_us: None,
        };
        let mut quotas = Quotas::default();
        assert!(quotas.is_empty());
        for quota in [quota(WILDCARD, 1), quota("alice", 2), quota("alice", 3)] {
            quotas.insert(quota);
        }
        let request_rate = |kind, name| quotas.resolve(kind, name, |quota| quota.rate(QuotaMetric::Requests));
        assert_eq!(
            (request_rate(QuotaKind::User, "alice"), request_rate(QuotaKind::User, "bob")),
            (Some(3), Some(1))
        );
        assert_eq!(
            (request_rate(QuotaKind::User, ""), request_rate(QuotaKind::Topic, "alice")),
            (None, None)
        );
    }

    #[test]
    fn each_limit_falls_back_to_the_default_separately() {
        let mut quotas = Quotas::default();
        let default = Quota::new(QuotaKind::User, WILDCARD.into());
        quotas.insert(Quota { produced: Some(20), fetched: Some(30), connections: Some(2), ..default });
        quotas.insert(Quota { fetched: Some(5_000), ..Quota::new(QuotaKind::User, "anna".into()) });
        let rate = |metric| quotas.resolve(QuotaKind::User, "anna", |quota| quota.rate(metric));
        assert_eq!(
            [QuotaMetric::Produced, QuotaMetric::Fetched, QuotaMetric::Requests].map(rate),
            [Some(20), Some(5_000), None]
        );
        assert_eq!(quotas.resolve(QuotaKind::User, "anna", |quota| quota.connections), Some(2));
    }

    #[test]
    fn oversized_request_is_allowed_and_delays_later_requests() {
        let mut bucket = TokenBucket::new(100, Duration::ZERO);
        assert_eq!(bucket.try_consume(100, 350, Duration::ZERO), Ok(()));
        let wait = bucket.try_consume(100, 1, Duration::ZERO).unwrap_err();
        assert_eq!(wait.as_millis(), 2_510);
        assert!(bucket.try_consume(100, 1, 2 * SECOND).is_err());
        assert_eq!(bucket.try_consume(100, 1, 3 * SECOND), Ok(()));
        let mut single = TokenBucket::new(1, Duration::ZERO);
        assert_eq!(single.try_consume(1, 1, Duration::ZERO), Ok(()));
        assert!(single.try_consume(1, 1, SECOND / 2).is_err() && single.try_consume(1, 1, SECOND).is_ok());
        assert!(
            TokenBucket::new(0, Duration::ZERO).try_consume(0, 1, SECOND).is_err(),
            "a rate of 0 rejects everything"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
        #[test]
        fn client_that_honors_wait_times_does_not_exceed_rate(
            rate in 1..10_000_u64, amounts in prop::collection::vec(1..20_000_u64, 1..50)
        ) {
            let (mut balance, mut now, mut taken) = (TokenBucket::new(rate, Duration::ZERO), Duration::ZERO, 0);
            for amount in amounts {
                if let Err(wait) = balance.try_consume(rate, amount, now) {
                    now += wait + Duration::from_micros(1);
                    prop_assert_eq!(balance.try_consume(rate, amount, now), Ok(()));
                }
                taken += amount;
                // One request may overdraw the bucket.
                let most = rate as f64 * (now.as_secs_f64() + 1.0) + amount as f64 + 1.0;
                prop_assert!(taken as f64 <= most, "{} of {} at {:?}", taken, most, now);
            }
        }
    }

    #[test]
    fn most_specific_quota_of_a_user_and_client_applies() {
        let mut quotas = Quotas::default();
        for (rate, name) in (1..).zip(["anna/web", "anna/*", "*/web", "*/*"]) {
            quotas.insert(Quota { produced: Some(rate), ..Quota::new(QuotaKind::UserClient, name.into()) });
        }
        quotas.insert(Quota { produced: Some(9), ..Quota::new(QuotaKind::User, "carl".into()) });
        let callers = [("anna", "web"), ("anna", "job"), ("bert", "web"), ("bert", ""), ("carl", "web")];
        let rates =
            callers.map(|(user, client)| quotas.resolve_user_client(user, client, QuotaMetric::Produced));
        assert_eq!(rates, [Some(1), Some(2), Some(3), Some(4), None]);
    }
}
