//! Encodes the return value of a handler as a response.

use bytes::Bytes;

use crate::codec::{Field, Version, Writer};
use crate::header::{API_VERSIONS, Header};

/// The action to take on the connection after a request. `T` is the response message or, once encoded, its
/// bytes.
#[derive(Debug)]
pub(crate) enum Answer<T = Vec<Bytes>> {
    /// Send the response.
    Reply(T),
    /// Send the response and then close the connection.
    Last(T),
    /// Send nothing, because the client does not expect a response (`acks=0`).
    Silence,
    /// Close the connection without a response, because the protocol cannot report the error. The reason is
    /// only logged.
    Close(String),
}

/// A valid handler return type: a message, a `Result` whose `Err` is an early error response, or a
/// [`ResponseAction`].
pub(crate) trait Answering {
    fn answer(self, header: &Header, version: Version) -> Answer;
}

impl<T: Field> Answering for Answer<T> {
    fn answer(self, header: &Header, version: Version) -> Answer {
        let bytes = |message: T| {
            let mut writer = Writer::new(version);
            header.correlation.write(&mut writer);
            // `ApiVersions` always uses response header v0, because the client does not know yet which
            // versions the broker supports.
            if header.key != API_VERSIONS {
                writer.tags(Vec::new());
            }
            message.write(&mut writer);
            writer.done()
        };
        match self {
            Self::Reply(message) => Answer::Reply(bytes(message)),
            Self::Last(message) => Answer::Last(bytes(message)),
            Self::Silence => Answer::Silence,
            Self::Close(why) => Answer::Close(why),
        }
    }
}

impl<T: Field> Answering for T {
    fn answer(self, header: &Header, version: Version) -> Answer {
        Answer::Reply(self).answer(header, version)
    }
}

impl<T: Field> Answering for Result<T, T> {
    fn answer(self, header: &Header, version: Version) -> Answer {
        self.unwrap_or_else(|refused| refused).answer(header, version)
    }
}
