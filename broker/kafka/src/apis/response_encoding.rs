//! Encodes the return value of a handler as a response.

use bytes::Bytes;

use crate::codec::{MessageVersion, WireField, Writer};
use crate::request_header::{API_VERSIONS, RequestHeader};

/// The action to take on the connection after a request. `T` is the response message or, once encoded,
/// its bytes.
#[derive(Debug)]
pub(crate) enum ResponseAction<T = Vec<Bytes>> {
    /// Send the response.
    Send(T),
    /// Send the response and then close the connection.
    SendAndClose(T),
    /// Send nothing, because the client does not expect a response (`acks=0`).
    NoResponse,
    /// Close the connection without a response, because the protocol cannot report the error. The reason is
    /// only logged.
    Close(String),
}

/// A valid handler return type: a message, a `Result` whose `Err` is an early error response, or a
/// [`ResponseAction`].
pub(crate) trait EncodeResponse {
    fn encode_response(self, header: &RequestHeader, version: MessageVersion) -> ResponseAction;
}

impl<T: WireField> EncodeResponse for ResponseAction<T> {
    fn encode_response(self, header: &RequestHeader, version: MessageVersion) -> ResponseAction {
        let encode = |message: T| {
            let mut writer = Writer::new(version);
            header.correlation_id.write(&mut writer);
            // `ApiVersions` always uses response header v0, because the client does not know yet which
            // versions the broker supports.
            if header.key != API_VERSIONS {
                writer.write_tagged_fields(Vec::new());
            }
            message.write(&mut writer);
            writer.into_chunks()
        };
        match self {
            Self::Send(message) => ResponseAction::Send(encode(message)),
            Self::SendAndClose(message) => ResponseAction::SendAndClose(encode(message)),
            Self::NoResponse => ResponseAction::NoResponse,
            Self::Close(reason) => ResponseAction::Close(reason),
        }
    }
}

impl<T: WireField> EncodeResponse for T {
    fn encode_response(self, header: &RequestHeader, version: MessageVersion) -> ResponseAction {
        ResponseAction::Send(self).encode_response(header, version)
    }
}

impl<T: WireField> EncodeResponse for Result<T, T> {
    fn encode_response(self, header: &RequestHeader, version: MessageVersion) -> ResponseAction {
        self.unwrap_or_else(|error_response| error_response).encode_response(header, version)
    }
}
