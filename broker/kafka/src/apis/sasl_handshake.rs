//! `SaslHandshake`: selects the SASL mechanism.

use crate::error_code_mapping::{ILLEGAL_SASL_STATE, NONE, UNSUPPORTED_SASL_MECHANISM};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        mechanism: String = ..;
    }

    struct Response {
        error_code: i16 = ..;
        mechanisms: Vec<String> = ..;
    }
}

pub const PLAIN: &str = "PLAIN";
pub const OAUTHBEARER: &str = "OAUTHBEARER";
/// The names of all supported SASL mechanisms.
pub(super) const MECHANISMS: [&str; 4] = [PLAIN, "SCRAM-SHA-256", "SCRAM-SHA-512", OAUTHBEARER];

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    if !call.api.access.is_security_enabled() {
        // Kafka returns the same error on a listener without SASL.
        return Response { error_code: ILLEGAL_SASL_STATE, mechanisms: Vec::new() };
    }
    let mechanisms = MECHANISMS.map(str::to_owned).to_vec();
    match MECHANISMS.into_iter().find(|mechanism| *mechanism == request.mechanism) {
        Some(mechanism) => {
            // After a version 0 handshake, the client sends raw SASL tokens instead of `SaslAuthenticate`
            // requests.
            call.session.start_sasl(mechanism, call.version == 0);
            Response { error_code: NONE, mechanisms }
        }
        None => Response { error_code: UNSUPPORTED_SASL_MECHANISM, mechanisms },
    }
}
