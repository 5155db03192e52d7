//! `SaslAuthenticate`: the SASL exchange for PLAIN, SCRAM and OAUTHBEARER.

use api::{Principal, ScramRequest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::ResponseAction;
use super::sasl_handshake::{OAUTHBEARER, PLAIN};
use crate::error_code_mapping::{self, ILLEGAL_SASL_STATE, SASL_AUTHENTICATION_FAILED};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        auth_bytes: Bytes = ..;
    }

    struct Response {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        auth_bytes: Bytes = ..;
        session_lifetime_ms: i64 = 1..;
    }
}

/// Separator between the key-value pairs of an OAUTHBEARER message.
const OAUTHBEARER_SEPARATOR: char = '\u{1}';

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> ResponseAction<Response> {
    let Some((mechanism, first_messages)) = call.session.sasl_state() else {
        let message = "SaslAuthenticate must be preceded by SaslHandshake version 1 or later";
        return reject_and_close(ILLEGAL_SASL_STATE, Some(message.to_owned()));
    };
    let Ok(payload) = std::str::from_utf8(&request.auth_bytes) else {
        return reject_and_close(
            SASL_AUTHENTICATION_FAILED,
            Some("the SASL message is not valid UTF-8".to_owned()),
        );
    };
    let step = match mechanism {
        PLAIN => authenticate_plain(&call, payload).await,
        OAUTHBEARER => authenticate_bearer(&call, payload).await,
        scram => authenticate_scram(&call, scram, first_messages, payload).await,
    };
    match step {
        Ok((message, expires_at_ms)) => ResponseAction::Send(Response {
            auth_bytes: Bytes::from(message),
            session_lifetime_ms: expires_at_ms
                .map_or(0, |expires_at_ms| expires_at_ms.saturating_sub(call.api.access.now_ms()).max(1)),
            ..Default::default()
        }),
        Err(error) => {
            call.session.advance_sasl(None);
            reject_and_close(
                error_code_mapping::kafka_code(&error),
                error_code_mapping::client_message(&error),
            )
        }
    }
}

/// Handles a raw SASL token, which clients send after `SaslHandshake` version 0. The response is also a raw
/// token, so it cannot report why authentication failed.
pub(super) async fn handle_raw_token(call: KafkaRequestContext, auth_bytes: Bytes) -> ResponseAction {
    match handle(call, Request { auth_bytes }).await {
        ResponseAction::Send(response) => ResponseAction::Send(vec![response.auth_bytes]),
        _ => ResponseAction::Close("authentication failed".to_owned()),
    }
}

/// Sends an error response and closes the connection, as Kafka does.
fn reject_and_close(error_code: i16, error_message: Option<String>) -> ResponseAction<Response> {
    ResponseAction::SendAndClose(Response { error_code, error_message, ..Default::default() })
}

/// The result of one SASL step: the next server message and, if authentication is complete and the session
/// expires, the expiry as Unix time in milliseconds.
type SaslStepResult = Result<(String, Option<i64>), ApiError>;

fn authentication_error(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}

/// Authenticates with credentials in the format of an HTTP `Authorization` header and ends the SASL exchange.
/// Returns the session's expiry time, if any.
async fn complete_authentication(
    call: &KafkaRequestContext,
    authorization: &str,
) -> Result<Option<i64>, ApiError> {
    let principal =
        call.session.authenticate(&call.api, Some(authorization), &call.context.client_id).await?;
    call.session.advance_sasl(None);
    match principal {
        Principal::User(user) => Ok(user.expires_ms),
        _ => Err(authentication_error("the credentials do not identify a user")),
    }
}

/// Handles a PLAIN message (RFC 4616): `[authorization identity] NUL name NUL password`.
async fn authenticate_plain(call: &KafkaRequestContext, payload: &str) -> SaslStepResult {
    let parts: Vec<&str> = payload.split('\0').collect();
    let [authorization_id, name, password] = parts[..] else {
        return Err(authentication_error("malformed SASL PLAIN message"));
    };
    if !authorization_id.is_empty() && authorization_id != name {
        return Err(authentication_error(
            "the authorization identity must be empty or equal to the user name",
        ));
    }
    let credentials = BASE64.encode(format!("{name}:{password}"));
    Ok((String::new(), complete_authentication(call, &format!("Basic {credentials}")).await?))
}

/// Handles an OAUTHBEARER message (RFC 7628): `n,, SOH auth=Bearer token SOH SOH`.
async fn authenticate_bearer(call: &KafkaRequestContext, payload: &str) -> SaslStepResult {
    let token =
        payload.split(OAUTHBEARER_SEPARATOR).find_map(|part| part.strip_prefix("auth=")).unwrap_or_default();
    if !token.to_ascii_lowercase().starts_with("bearer ") {
        return Err(authentication_error("the OAUTHBEARER message contains no bearer token"));
    }
    Ok((String::new(), complete_authentication(call, token).await?))
}

/// Handles one of the two round trips of a SCRAM exchange (RFC 5802).
async fn authenticate_scram(
    call: &KafkaRequestContext,
    mechanism: &str,
    first_messages: Option<(String, String)>,
    payload: &str,
) -> SaslStepResult {
    let (client_first, server_first, client_final) = match first_messages {
        None => (payload.to_owned(), String::new(), None),
        Some((client_first, server_first)) => (client_first, server_first, Some(payload.to_owned())),
    };
    let (mechanism, host) = (mechanism.to_owned(), call.context.host);
    let request = ScramRequest {
        mechanism,
        client_first: client_first.clone(),
        client_final,
        server_first: Some(server_first),
        host,
    };
    let reply = call.api.access.scram_login(request).await?;
    if reply.session.is_empty() {
        call.session.advance_sasl(Some((client_first, reply.message.clone())));
        return Ok((reply.message, None));
    }
    complete_authentication(call, &format!("Bearer {}", reply.session)).await?;
    Ok((reply.message, Some(reply.expires_ms)))
}
