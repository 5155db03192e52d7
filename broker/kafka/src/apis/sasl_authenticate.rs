//! `SaslAuthenticate`: the SASL exchange for PLAIN, SCRAM and OAUTHBEARER.

use api::{LoginRequest, Principal};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::Answer;
use super::sasl_handshake::{OAUTHBEARER, PLAIN};
use crate::call::Call;
use crate::error::{self, ILLEGAL_SASL_STATE, SASL_AUTHENTICATION_FAILED};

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
const PART_ENDS: char = '\u{1}';

pub(super) async fn handle(call: Call, request: Request) -> Answer<Response> {
    let Some((mechanism, first)) = call.session.progress() else {
        let why = "SaslAuthenticate must be preceded by SaslHandshake version 1 or later";
        return refuse(ILLEGAL_SASL_STATE, Some(why.to_owned()));
    };
    let Ok(said) = std::str::from_utf8(&request.auth_bytes) else {
        return refuse(SASL_AUTHENTICATION_FAILED, Some("the SASL message is not valid UTF-8".to_owned()));
    };
    let progress = match mechanism {
        PLAIN => plain(&call, said).await,
        OAUTHBEARER => bearer(&call, said).await,
        scram => challenge(&call, (scram, first), said).await,
    };
    match progress {
        Ok((message, until_ms)) => Answer::Reply(Response {
            auth_bytes: Bytes::from(message),
            session_lifetime_ms: until_ms
                .map_or(0, |until_ms| until_ms.saturating_sub(call.api.now_ms()).max(1)),
            ..Default::default()
        }),
        Err(error) => {
            call.session.go_on(None);
            refuse(error::number(&error), error::text(&error))
        }
    }
}

/// Handles a raw SASL token, which clients send after `SaslHandshake` version 0. The response is also a raw
/// token, so it cannot report why authentication failed.
pub(super) async fn without_header(call: Call, auth_bytes: Bytes) -> Answer {
    match handle(call, Request { auth_bytes }).await {
        Answer::Reply(answer) => Answer::Reply(vec![answer.auth_bytes]),
        _ => Answer::Close("authentication failed".to_owned()),
    }
}

/// Sends an error response and closes the connection, as Kafka does.
fn refuse(error_code: i16, error_message: Option<String>) -> Answer<Response> {
    Answer::Last(Response { error_code, error_message, ..Default::default() })
}

/// The result of one SASL step: the next server message and, if authentication is complete and the session
/// expires, the expiry as Unix time in milliseconds.
type Progress = Result<(String, Option<i64>), ApiError>;

fn failed(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}

/// Authenticates with credentials in the format of an HTTP `Authorization` header and ends the SASL exchange.
/// Returns the session's expiry time, if any.
async fn identify(call: &Call, authorization: &str) -> Result<Option<i64>, ApiError> {
    let principal = call.session.identify(&call.api, Some(authorization), &call.context.client_id).await?;
    call.session.go_on(None);
    match principal {
        Principal::User(login) => Ok(login.until_ms),
        _ => Err(failed("the credentials do not identify a user")),
    }
}

/// Handles a PLAIN message (RFC 4616): `[authorization identity] NUL name NUL password`.
async fn plain(call: &Call, said: &str) -> Progress {
    let parts: Vec<&str> = said.split('\0').collect();
    let [on_behalf_of, name, password] = parts[..] else {
        return Err(failed("malformed SASL PLAIN message"));
    };
    if !on_behalf_of.is_empty() && on_behalf_of != name {
        return Err(failed("the authorization identity must be empty or equal to the user name"));
    }
    let both = BASE64.encode(format!("{name}:{password}"));
    Ok((String::new(), identify(call, &format!("Basic {both}")).await?))
}

/// Handles an OAUTHBEARER message (RFC 7628): `n,, SOH auth=Bearer token SOH SOH`.
async fn bearer(call: &Call, said: &str) -> Progress {
    let token = said.split(PART_ENDS).find_map(|part| part.strip_prefix("auth=")).unwrap_or_default();
    if !token.to_ascii_lowercase().starts_with("bearer ") {
        return Err(failed("the OAUTHBEARER message contains no bearer token"));
    }
    Ok((String::new(), identify(call, token).await?))
}

/// Handles one of the two round trips of a SCRAM exchange (RFC 5802).
async fn challenge(
    call: &Call,
    (mechanism, begun): (&str, Option<(String, String)>),
    said: &str,
) -> Progress {
    let (first, answered, last) = match begun {
        None => (said.to_owned(), String::new(), None),
        Some((first, answered)) => (first, answered, Some(said.to_owned())),
    };
    let (mechanism, host) = (mechanism.to_owned(), call.context.host);
    let request = LoginRequest { mechanism, first: first.clone(), last, answered: Some(answered), host };
    let reply = call.api.login(request).await?;
    if reply.session.is_empty() {
        call.session.go_on(Some((first, reply.message.clone())));
        return Ok((reply.message, None));
    }
    identify(call, &format!("Bearer {}", reply.session)).await?;
    Ok((reply.message, Some(reply.until_ms)))
}
