//! Response types for a subscription's webhook endpoint and its delivery status.

use api::{PushSettings, WebhookAttempt, WebhookConnectionOptions, WebhookHealthReport};
use wire::place::time_text;

use crate::response_struct_macro::document;

document! {
    /// The endpoint that receives a subscription's records, and its status.
     #[schemars(rename = "Endpoint")] pub(crate) struct WebhookEndpointDocument from (settings, report): (&PushSettings, Option<&WebhookHealthReport>) {
        /// The endpoint URL.
        url: String = url.clone(),
        /// The names of the custom headers sent with each request. Their values are never returned.
        headers: Vec<String> = headers.keys().cloned().collect(),
        /// Maximum number of records per request.
        batch: u32 = *batch,
        /// Rate limit in requests per second, or 0. `settings.rate` also shows limits per minute or hour.
        rate: u32 = *rate,
        /// The response timeout, in milliseconds.
        timeout_ms: u32 = *timeout_ms,
        /// Maximum number of in-flight requests across the cluster; 0 lets the brokers choose.
        max_in_flight: u32 = *max_in_flight,
        /// Timeout for the DNS lookup, connection and TLS handshake, in milliseconds.
        connect_timeout_ms: u32 = *connect_timeout_ms,
        /// Interval between connection probes while no records are sent, in milliseconds; 0 disables them.
        probe_every_ms: u32 = *probe_every_ms,
        /// True if records that have a registered schema are sent as JSON.
        decode: bool = *decode,
        /// Until when requests are also signed with the previous secret, as Unix time in milliseconds. Null
        /// if there is no previous secret.
        old_secret_until_ms: Option<i64> = secrets.get(1).and_then(|old| old.until_ms),
        /// The circuit breaker state: `closed` (requests are sent) or `open` (the endpoint is failing and
        /// gets only occasional probes). Null if nothing has been sent yet.
        circuit: Option<&'static str> = circuit,
        /// When the circuit opened, as Unix time in milliseconds, or null if it is closed.
        open_since_ms: Option<i64> = report.open_since_ms,
        /// Since when connection probes to the idle endpoint have been failing, as Unix time in milliseconds.
        /// Null if they succeed or none was made.
        unreachable_since_ms | silent_since_ms: Option<i64> = report.unreachable_since_ms,
        /// The failure category (`fault`) of the connection probe if it is failing, or else of the most
        /// recent failed request since the last success. Null if there is neither.
        last_fault: Option<String> = Some(report.last_fault).filter(|fault| !fault.is_empty()),
        /// Number of requests in flight.
        in_flight: u32 = report.in_flight,
        /// The current limit on requests in flight.
        window: u32 = report.window,
        /// Number of successful requests since the broker started.
        delivered: u64 = report.delivered,
        /// Number of failed requests since the broker started.
        failed: u64 = report.failed,
        /// The remaining time of a delay that the endpoint requested, in milliseconds, or null if there is
        /// none.
        pause_ms: Option<u64> = Some(report.pause_ms).filter(|pause| *pause > 0),
        /// The most recent requests, newest first. Empty in list responses.
        pub(super) attempts: Vec<WebhookAttemptDocument> = report.attempts.into_iter().map(WebhookAttemptDocument::from).collect(),
    } where {
        let PushSettings { url, secrets, headers, batch, rate, timeout_ms, terms, decode } = settings;
        let WebhookConnectionOptions { max_in_flight, connect_timeout_ms, probe_every_ms } = terms;
        let circuit = report.map(|report| if report.is_circuit_open { "open" } else { "closed" });
        let report = report.cloned().unwrap_or_default();
    }
}

document! {
    /// One delivery attempt to an endpoint.
    #[schemars(rename = "Attempt")]
    pub(crate) struct WebhookAttemptDocument from attempt: WebhookAttempt {
        /// The request's `webhook-id`, which is the same for every attempt to deliver these records.
        webhook_id: String = attempt.id,
        /// When the request was sent.
        time: String = time_text(attempt.time_ms),
        /// When the request was sent, as Unix time in milliseconds.
        time_ms: i64 = attempt.time_ms,
        /// The HTTP status of the response, or null if there was no response.
        status: Option<u16> = Some(attempt.status).filter(|status| *status != 0),
        /// The response time, in milliseconds.
        took_ms: u32 = attempt.took_ms,
        /// A description of the failure, or null on success.
        error: Option<String> = Some(attempt.error).filter(|error| !error.is_empty()),
        /// The failure category, such as `refused`, `dns`, `timeout`, `tls_expired` or `status_503`, or null
        /// on success.
        fault: Option<String> = Some(attempt.fault).filter(|fault| !fault.is_empty()),
        /// The start of the response body, as text.
        response_body | answer: String = attempt.response_body,
    }
}
