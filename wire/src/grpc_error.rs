//! Conversions between [`ApiError`] and its gRPC forms: the details of a status, and per-partition error
//! details.

use prost::Message;
use tonic::{Code, Status};

use crate::api_error::{ApiError, LeaderHint};
use crate::error_code::ErrorCode;
use crate::ids::{BrokerId, LeaderEpoch};
use crate::pb;

/// Maximum encoded size of the message, reason and hint in a gRPC status. A status is sent as HTTP/2 headers,
/// which peers commonly limit to 8 KiB in total. The remainder is reserved for names, codes and headers added
/// by proxies.
const MAX_STATUS_TEXT_BYTES: usize = 7 << 10;

impl From<ApiError> for pb::ErrorDetail {
    fn from(error: ApiError) -> Self {
        Self {
            code: error.code.code().to_owned(),
            name: error.code.name().to_owned(),
            retriable: error.retriable(),
            definite: error.definite(),
            message: error.message,
            reason: error.reason,
            hint: error.hint,
            retry_after_ms: error.retry_after_ms,
            leader: error.leader.map(|leader| pb::LeaderHint {
                broker_id: leader.broker.0,
                address: leader.address,
                leader_epoch: leader.epoch.0,
            }),
        }
    }
}

/// Lists the rejected settlements by their index in the request.
impl From<Vec<Result<(), ApiError>>> for pb::SettleResponse {
    fn from(results: Vec<Result<(), ApiError>>) -> Self {
        let rejected = (0..).zip(results).filter_map(|(at, result)| {
            let error = result.err()?;
            Some(pb::SettleError { at, error: Some(error.into()) })
        });
        Self { refused: rejected.collect() }
    }
}

impl From<pb::ErrorDetail> for ApiError {
    fn from(detail: pb::ErrorDetail) -> Self {
        Self {
            code: resolve_code(&detail),
            message: detail.message,
            reason: detail.reason,
            hint: detail.hint,
            retry_after_ms: detail.retry_after_ms,
            leader: detail.leader.map(|leader| LeaderHint {
                broker: BrokerId(leader.broker_id),
                address: leader.address,
                epoch: LeaderEpoch(leader.leader_epoch),
            }),
        }
    }
}

/// Returns the error code of `detail`. An unknown code from a newer broker maps to a generic code with the
/// same `definite` and `retriable` flags.
fn resolve_code(detail: &pb::ErrorDetail) -> ErrorCode {
    ErrorCode::from_code(&detail.code).unwrap_or(match (detail.definite, detail.retriable) {
        (false, true) => ErrorCode::OutcomeUnknown,
        (false, false) => ErrorCode::Internal,
        (true, true) => ErrorCode::Unavailable,
        (true, false) => ErrorCode::InvalidRequest,
    })
}

impl From<ApiError> for Status {
    fn from(mut error: ApiError) -> Self {
        // Sizes are in thirds of a byte, because base64 encodes three bytes as four. The message is sent
        // twice: in the details, and percent-encoded in its own header. Budget that one text does not use is
        // available to the following ones.
        let cost_in_details = |char: char| 4 * char.len_utf8();
        let cost_in_details_and_header = |char: char| {
            cost_in_details(char) + 3 * if char.is_ascii_alphanumeric() { 1 } else { 3 * char.len_utf8() }
        };
        let budget = 3 * MAX_STATUS_TEXT_BYTES;
        let remaining =
            budget - truncate_to_budget(&mut error.message, budget / 2, cost_in_details_and_header);
        let remaining = remaining - truncate_to_budget(&mut error.hint, remaining / 2, cost_in_details);
        truncate_to_budget(&mut error.reason, remaining, cost_in_details);
        let (code, message) = (Code::from_i32(error.code.grpc_code()), error.message.clone());
        let details = pb::ErrorDetail::from(error).encode_to_vec();
        Self::with_details(code, message, details.into())
    }
}

/// Truncates `text` so that its encoded size is at most `limit`, using `encoded_size` for each character.
/// Returns the resulting size.
fn truncate_to_budget(text: &mut String, limit: usize, encoded_size: impl Fn(char) -> usize) -> usize {
    let mut used = 0;
    for (index, char) in text.char_indices() {
        let char_size = encoded_size(char);
        if used + char_size > limit {
            text.truncate(index);
            break;
        }
        used += char_size;
    }
    assert!(used <= limit, "the truncated text must fit the limit");
    used
}

impl ApiError {
    /// Converts a gRPC status to an error. A status without details (from a proxy or the transport) is
    /// classified by its status code.
    ///
    /// If the request may have taken effect, the result is not [definite](Self::definite).
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        if let Ok(detail) = pb::ErrorDetail::decode(status.details())
            && !detail.code.is_empty()
        {
            return detail.into();
        }
        let code = match status.code() {
            // HTTP/2 or a proxy reset the stream. The stated cause (too many pings, too many requests, an
            // internal error) makes no difference.
            Code::Unavailable | Code::ResourceExhausted | Code::Internal | Code::Unknown => {
                ErrorCode::ConnectionLost
            }
            Code::DeadlineExceeded | Code::Cancelled | Code::Aborted => ErrorCode::OutcomeUnknown,
            Code::Unimplemented => ErrorCode::UnsupportedVersion,
            // tonic returns this code, on the client or the server, when a message exceeds the size limit.
            Code::OutOfRange => ErrorCode::RequestTooLarge,
            Code::InvalidArgument => ErrorCode::InvalidRequest,
            _ => ErrorCode::Internal,
        };
        Self::new(code, format!("{}: {}", status.code().description(), status.message()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_round_trips_through_status_and_detail() {
        let error = ApiError::new(ErrorCode::NotLeader, "broker 2 leads orders/3")
            .reason("elected 3 s ago")
            .hint("ask broker 2")
            .retry_after_ms(20)
            .leader(LeaderHint { broker: BrokerId(2), address: "host:7400".into(), epoch: LeaderEpoch(5) });
        let status = Status::from(error.clone());
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(ApiError::from_status(&status), error);
        assert_eq!(ApiError::from(pb::ErrorDetail::from(error.clone())), error);
    }

    #[test]
    fn transport_status_without_details_is_indefinite_and_retriable() {
        let codes = [
            Code::Unavailable,
            Code::ResourceExhausted,
            Code::DeadlineExceeded,
            Code::Cancelled,
            Code::Unknown,
            Code::Internal,
        ];
        for code in codes {
            let error = ApiError::from_status(&Status::new(code, "x"));
            assert!(!error.definite() && error.retriable(), "{code:?}");
        }
    }

    #[test]
    fn unknown_code_preserves_retriable_and_definite_flags() {
        let detail = pb::ErrorDetail { code: "ALT-9999".into(), retriable: true, ..Default::default() };
        let error = ApiError::from(detail);
        assert_eq!((error.retriable(), error.definite()), (true, false));
    }

    /// The total size of the response headers, as HTTP/2 calculates it.
    fn header_bytes(status: Status) -> usize {
        let response = status.into_http::<tonic::body::Body>();
        response.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
    }

    #[test]
    fn long_texts_are_truncated_to_fit_header_limit() {
        for text in ["ü", "a word ", "100% {}", "\n", "🦀"] {
            let long = text.repeat(5_000);
            for (message, reason, hint) in [(&*long, &*long, &*long), ("short", &*long, ""), ("", "", &*long)]
            {
                let status =
                    Status::from(ApiError::new(ErrorCode::Internal, message).reason(reason).hint(hint));
                let decoded = ApiError::from_status(&status);
                assert!(message.starts_with(&decoded.message) && reason.starts_with(&decoded.reason));
                assert!(hint.starts_with(&decoded.hint));
                assert!(
                    decoded.message.len() + decoded.reason.len() + decoded.hint.len() > 1_000,
                    "{text:?}"
                );
                let bytes = header_bytes(status);
                assert!(bytes <= 8 << 10, "{bytes} bytes of {text:?}");
            }
        }
    }

    #[test]
    fn malformed_status_details_are_ignored() {
        let status = Status::with_details(Code::NotFound, "x", vec![0xff; 40].into());
        assert_eq!(ApiError::from_status(&status).code, ErrorCode::Internal);
    }
}
