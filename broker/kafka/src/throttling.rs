//! Slows down a client that exceeds a quota. No request is rejected, because many clients treat that as fatal.
//!
//! As in Kafka (KIP-219), a response reports the delay, and the connection then starts no request for that long. Any
//! further delay holds back the response, so that reconnecting does not evade the quota.

use std::future::poll_fn;
use std::time::Duration;

use api::{Api, RequestContext};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::request_context::KafkaRequestContext;

/// Maximum delay of one request, because clients time out after 30 s. Any remaining delay applies to the next one.
const MAX_DELAY: Duration = Duration::from_secs(20);

/// Returns the `throttle_time_ms` of a response. Below `client_waits_version`, a client expects that time to have passed.
pub(crate) fn throttle_time_ms(call: &KafkaRequestContext, client_waits_version: i16) -> i32 {
    let Some(delay) = &call.context.throttle_delay else { return 0 };
    let mut delay = delay.lock();
    *delay = MAX_DELAY.min(*delay);
    let mut reported = *delay;
    if call.version >= client_waits_version && !reported.is_zero() {
        reported = reported.min(MAX_DELAY / 2);
        *delay -= reported;
        call.session.mute_until(Instant::now() + reported);
    }
    to_millis(reported)
}

pub(crate) fn to_millis(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}

/// Runs a handler, and charges the time for which it occupies a thread if the client has a quota for that.
pub(crate) async fn run_metered<T>(api: &Api, context: &RequestContext, mut handler: BoxFuture<'_, T>) -> T {
    if !api.access.check_request_time(context) {
        return handler.await;
    }
    poll_fn(|task| {
        let started = Instant::now();
        let polled = handler.as_mut().poll(task);
        api.access.charge_request_time(context, started.elapsed());
        polled
    })
    .await
}

pub(crate) fn pending_delay(context: &RequestContext) -> Duration {
    context.throttle_delay.as_ref().map_or(Duration::ZERO, |delay| *delay.lock())
}

/// Waits for the part of a request's delay that its response does not leave to the client.
pub(crate) async fn hold_back_response(api: &Api, context: &RequestContext) {
    let delay = pending_delay(context);
    if !delay.is_zero() {
        drop(tokio::time::timeout(delay.min(MAX_DELAY), api.access.stopping()).await);
    }
}
