//! Replaces and compares the secrets of webhooks.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::constant_time;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::queue::{PushSettings, QueueSettings, Secret, SigningSecret};
use futures::future::BoxFuture;
use wire::api_error::ApiError;

use crate::queues::QueueLayer;
use crate::{Operation, RequestContext, invalid};

/// Default time for which the previous signing secret stays valid after a rotation.
const DEFAULT_SECRET_OVERLAP: Duration = Duration::from_hours(24);
/// Maximum number of signing secrets of one endpoint that are valid at the same time.
const SECRETS_MAX: usize = 5;
/// The key lengths that Standard Webhooks allows.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

impl QueueLayer {
    /// Returns whether `secret` is a webhook's newest signing secret, and whether the webhook has all of `headers`.
    ///
    /// # Errors
    /// `UnknownGroup`.
    pub fn check_webhook(
        &self,
        context: &RequestContext,
        name: String,
        secret: Secret,
        headers: BTreeMap<String, String>,
    ) -> BoxFuture<'_, Result<(bool, bool), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::CheckWebhook, &[&name]);
        self.access.run_admitted(admitted, async move {
            let queue = self.find_user_queue(&name, deadline).await?;
            let Some(push) = &queue.settings.push else { return Ok((false, headers.is_empty())) };
            let headers_match = headers.iter().all(|(header, value)| {
                push.headers.get(&header.to_ascii_lowercase()).is_some_and(|stored| is_equal(stored, value))
            });
            Ok((is_newest(push, &secret), headers_match))
        })
    }

    /// Sets the signing secret that the caller chose, if there is one.
    pub(super) fn set_secret(
        &self,
        settings: &mut QueueSettings,
        secret: Option<Secret>,
    ) -> Result<(), ApiError> {
        let Some(secret) = secret else { return Ok(()) };
        let key = secret.0.strip_prefix("whsec_").and_then(|key| STANDARD.decode(key).ok());
        if !key.is_some_and(|key| KEY_BYTES.contains(&key.len())) {
            return Err(invalid(
                "invalid signing secret",
                "use whsec_ followed by 24 to 64 random bytes in base64",
            ));
        }
        let is_webhook = settings.target_topic().is_none();
        let push = settings.push.as_mut().filter(|_| is_webhook);
        let push = push.ok_or_else(|| invalid("only a webhook has a signing secret", "omit the secret"))?;
        if !is_newest(push, &secret) {
            self.add_secret(push, SigningSecret { secret, until_ms: None }, Duration::ZERO);
        }
        Ok(())
    }

    /// Adds a signing secret. The previous secrets stay valid for `overlap`, or for the default time if it is zero.
    pub(super) fn add_secret(&self, push: &mut PushSettings, new: SigningSecret, overlap: Duration) {
        let overlap = if overlap.is_zero() { DEFAULT_SECRET_OVERLAP } else { overlap };
        let now_ms = self.access.now_ms();
        let until_ms = now_ms.saturating_add(i64::try_from(overlap.as_millis()).unwrap_or(i64::MAX));
        push.secrets
            .retain(|old| old.secret != new.secret && old.until_ms.is_none_or(|until| until > now_ms));
        push.secrets.truncate(SECRETS_MAX - 1);
        for old in &mut push.secrets {
            old.until_ms = Some(old.until_ms.map_or(until_ms, |until| until.min(until_ms)));
        }
        push.secrets.insert(0, new);
    }
}

fn is_newest(push: &PushSettings, secret: &Secret) -> bool {
    push.secrets.first().is_some_and(|newest| is_equal(&newest.secret, &secret.0))
}

fn is_equal(stored: &Secret, given: &str) -> bool {
    constant_time::verify_slices_are_equal(stored.0.as_bytes(), given.as_bytes()).is_ok()
}
