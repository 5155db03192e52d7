//! One connection to a Kafka broker, with one request in flight at a time.

use std::io;
use std::time::Duration;

use engine::runtime::BoxStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::requests::{ClientRequest, check_error_code, decode_response, encode_request};
use kafka_server::apis::api_versions::{self, ApiVersion};

/// Timeout for reading a TLS alert after a failed write.
const ALERT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a response.
const RESPONSE_BYTES_MAX: u32 = 64 << 20;
/// Maximum size of a response buffer before any of its bytes have arrived.
const PREALLOCATED_BYTES_MAX: u32 = 8 << 20;

/// A connection to a Kafka broker. It must be dropped after an error or a cancelled call, because the
/// position in the stream is then unknown. The caller applies the deadlines.
pub(super) struct KafkaConnection {
    stream: BoxStream,
    address: String,
    broker_versions: Vec<ApiVersion>,
    correlation_id: i32,
}

impl KafkaConnection {
    /// Requests the API versions that the broker supports.
    pub(super) async fn negotiate(stream: BoxStream, address: &str) -> Result<Self, ApiError> {
        let mut connection =
            Self { stream, address: address.to_owned(), broker_versions: Vec::new(), correlation_id: 0 };
        let response = connection.exchange(&api_versions::Request::default(), 0).await.map_err(|error| {
            error.reason("check that the address is a Kafka listener, and whether that listener requires TLS")
        })?;
        check_error_code(response.error_code, || "negotiate API versions".to_owned())?;
        connection.broker_versions = response.api_keys;
        Ok(connection)
    }

    /// Returns the newest version of a request that both sides support.
    pub(super) fn version<Q: ClientRequest>(&self) -> Result<i16, ApiError> {
        let supported = self.broker_versions.iter().find(|api| api.api_key == Q::KEY);
        let newest = supported.and_then(|api| {
            Q::VERSIONS.rev().find(|version| (api.min_version..=api.max_version).contains(version))
        });
        newest.ok_or_else(|| {
            let (address, name, versions) = (&self.address, Q::NAME, Q::VERSIONS);
            let message =
                format!("the Kafka broker at {address} does not support {name} versions {versions:?}");
            ApiError::new(ErrorCode::UnsupportedVersion, message)
                .reason("upgrade the source to Kafka 1.1 or later")
        })
    }

    /// Sends a request in the newest common version and returns the response.
    pub(super) async fn call<Q: ClientRequest>(&mut self, request: &Q) -> Result<Q::Response, ApiError> {
        self.exchange(request, self.version::<Q>()?).await
    }

    /// Sends a request in the given version and returns the response.
    pub(super) async fn exchange<Q: ClientRequest>(
        &mut self,
        request: &Q,
        version: i16,
    ) -> Result<Q::Response, ApiError> {
        self.correlation_id = self.correlation_id.checked_add(1).unwrap_or(0);
        let frame = self.exchange_frames(&encode_request(request, version, self.correlation_id)).await;
        let failed = |cause: String| {
            let message =
                format!("the {} request to the Kafka broker at {} failed: {cause}", Q::NAME, self.address);
            ApiError::new(ErrorCode::ConnectionLost, message)
        };
        let frame = frame.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => failed("the broker closed the connection".to_owned()),
            _ => failed(error.to_string()),
        })?;
        match decode_response::<Q>(frame.into(), version) {
            Ok((correlation_id, response)) if correlation_id == self.correlation_id => Ok(response),
            Ok(_) => Err(failed("the response has the wrong correlation ID".to_owned())),
            Err(error) => Err(failed(format!("the response is malformed ({error:?})"))),
        }
    }

    async fn exchange_frames(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        let send = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await
        };
        if let Err(error) = send.await {
            // A broker that rejects the client certificate sends a TLS alert before it closes the connection.
            let alert = timeout(ALERT_TIMEOUT, self.stream.read_u8()).await.ok().and_then(Result::err);
            return Err(alert.filter(|alert| alert.kind() == io::ErrorKind::InvalidData).unwrap_or(error));
        }
        let length = self.stream.read_u32().await?;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(
                "the response is not in the Kafka protocol, or is larger than 64 MiB",
            ));
        }
        let mut frame = Vec::with_capacity(length.min(PREALLOCATED_BYTES_MAX) as usize);
        if (&mut self.stream).take(length.into()).read_to_end(&mut frame).await? < length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(frame)
    }
}
