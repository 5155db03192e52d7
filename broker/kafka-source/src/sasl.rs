//! The client side of SASL authentication: PLAIN, SCRAM and OAUTHBEARER.

use bytes::Bytes;
use engine::runtime::Env;
use mirror::SourceCredentials;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::scram;

use super::connection::KafkaConnection;
use super::requests::quote;
use kafka_server::apis::sasl_handshake::{OAUTHBEARER, PLAIN};
use kafka_server::apis::{sasl_authenticate, sasl_handshake};
use kafka_server::error_code_mapping::{NONE, UNSUPPORTED_SASL_MECHANISM};

/// A SASL mechanism with its credentials. Does not implement `Debug`, so that they cannot be logged.
pub(super) enum SaslLogin {
    /// A mechanism in which the client sends one message.
    SingleMessage {
        mechanism: &'static str,
        message: String,
    },
    Scram {
        hash: scram::Hash,
        user: String,
        password: String,
    },
}

impl SaslLogin {
    /// Fails if the credentials name an unsupported mechanism.
    pub(super) fn new(credentials: &SourceCredentials) -> Result<Self, ApiError> {
        let (user, password, mechanism) = match credentials {
            SourceCredentials::Token(token) => {
                let message = format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}");
                return Ok(Self::SingleMessage { mechanism: OAUTHBEARER, message });
            }
            SourceCredentials::Password { user, password, mechanism } => (user, password, mechanism),
        };
        let mechanism = mechanism.as_deref().unwrap_or(scram::Hash::Sha256.mechanism()).to_ascii_uppercase();
        match scram::Hash::of_mechanism(&mechanism) {
            Some(hash) => Ok(Self::Scram { hash, user: user.clone(), password: password.clone() }),
            None if mechanism == PLAIN => {
                Ok(Self::SingleMessage { mechanism: PLAIN, message: format!("\0{user}\0{password}") })
            }
            None => {
                let message = format!("the SASL mechanism {} is not supported", quote(&mechanism));
                Err(ApiError::new(ErrorCode::InvalidRequest, message)
                    .reason("use SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN"))
            }
        }
    }

    /// Authenticates a new connection. Kafka closes the connection when the session expires, and the caller
    /// then opens another one.
    pub(super) async fn authenticate(
        &self,
        connection: &mut KafkaConnection,
        env: &Env,
    ) -> Result<(), ApiError> {
        match self {
            Self::SingleMessage { mechanism, message } => {
                select_mechanism(connection, mechanism).await?;
                // OAUTHBEARER reports a rejected token in a challenge instead of an error code.
                let challenge = send_message(connection, message.clone()).await?;
                if challenge.is_empty() { Ok(()) } else { Err(login_error(&quote(&challenge))) }
            }
            Self::Scram { hash, user, password } => {
                select_mechanism(connection, hash.mechanism()).await?;
                let nonce = env.random.uuid();
                let login = scram::Login::new(*hash, user, password, &nonce.simple().to_string());
                let server_first = send_message(connection, login.first()).await?;
                // The source chooses the iteration count, so hashing can take too long for an async task.
                let proof = env.io.run(move || login.last(&server_first)).await;
                let (client_last, expected) = proof.map_err(|error| login_error(&error.to_string()))?;
                if send_message(connection, client_last).await? != expected {
                    return Err(login_error("the broker's SCRAM signature is invalid"));
                }
                Ok(())
            }
        }
    }
}

async fn select_mechanism(connection: &mut KafkaConnection, mechanism: &str) -> Result<(), ApiError> {
    let response = connection.call(&sasl_handshake::Request { mechanism: mechanism.to_owned() }).await?;
    match response.error_code {
        NONE => Ok(()),
        UNSUPPORTED_SASL_MECHANISM => Err(login_error(&format!("the listener does not accept {mechanism}"))
            .reason(format!(
                "select one of its SASL mechanisms: {}",
                quote(&response.mechanisms.join(", "))
            ))),
        _ => Err(login_error("the listener does not use SASL")
            .reason("omit the source credentials, or use the address of a SASL listener")),
    }
}

async fn send_message(connection: &mut KafkaConnection, message: String) -> Result<String, ApiError> {
    let response = connection.call(&sasl_authenticate::Request { auth_bytes: Bytes::from(message) }).await?;
    if response.error_code != NONE {
        let cause = response.error_message.unwrap_or_else(|| format!("Kafka error {}", response.error_code));
        return Err(login_error(&quote(&cause)));
    }
    Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
}

fn login_error(cause: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, format!("failed to authenticate to Kafka: {cause}"))
        .reason("check the source user, password and SASL mechanism")
}
