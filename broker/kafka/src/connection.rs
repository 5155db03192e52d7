//! Serves one client connection: reads requests and sends the responses in request order.
//!
//! Produce requests are pipelined: each is submitted to its partitions in order, without waiting for earlier
//! ones to reach disk. Every other request waits for all earlier requests to complete, as on a Kafka broker.
//! While requests are slow, only about 1 MiB of them is pipelined.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use api::{AdmittedClientConnection, Api, InFlightRequestPermit, Principal, RequestContext, ResponseMemory};
use bytes::{Buf as _, Bytes};
use engine::group::NAME_BYTES_MAX;
use engine::runtime::BoxStream;
use futures::future::{BoxFuture, FutureExt as _, OptionFuture, ready};
use tokio::io::{AsyncWrite, AsyncWriteExt as _, WriteHalf};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::apis::{self, ResponseAction, ResponseFuture};
use crate::codec::{ChunkedBuf, total_len};
use crate::in_flight_requests::InFlightRequests;
use crate::request_context::{DEFAULT_REQUEST_TIMEOUT, KafkaListenerState, KafkaRequestContext};
use crate::request_frame_reader::{FrameReader, MIN_REQUEST_BYTES, RequestFrame};
use crate::request_header::{RequestDecodeError, RequestHeader};
use crate::session::KafkaConnectionSession;
use crate::throttling;

/// The connection is closed if the client accepts no byte of a response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that a client has to authenticate after connecting, when security is enabled.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum request size before the client has authenticated.
const MAX_UNAUTHENTICATED_BYTES: usize = 64 << 10;

/// A request in progress. Resolves to its response and its admission guard.
type InFlightResponseFuture = BoxFuture<'static, (ResponseAction, InFlightRequestPermit)>;

/// Serves a client until it disconnects. On shutdown, completes the in-flight requests and then returns.
pub(crate) async fn serve(api: Api, settings: Arc<KafkaListenerState>, client: AdmittedClientConnection) {
    let AdmittedClientConnection { stream, peer_addr, admission, tasks, tls_info, listener } = client;
    if let Err(error) = api.access.check_joined() {
        // The client treats this like any connection failure and tries its next known broker.
        tracing::debug!(from = %peer_addr, %error, "rejected Kafka connection: the broker has not joined the cluster");
        return;
    }
    let shutdown = tasks.token();
    let _tracked = api.track_kafka_connection();
    let session =
        Arc::new(KafkaConnectionSession::new(listener, peer_addr, tls_info, admission.connection().clone()));
    let connection = KafkaConnection { api, settings, session, response_memory: admission.response_memory() };
    let (reader, writer) = tokio::io::split(stream);
    let frames = FrameReader::new(reader, admission.in_flight());
    let serve = async {
        // Outdated metadata names dead leaders. librdkafka can deadlock if it loses this connection while it queries them.
        shutdown.run_until_cancelled(connection.api.access.wait_until_rejoined()).await?;
        Some(connection.run(frames, writer, shutdown).await)
    };
    let result = tokio::select! {
        biased;
        // Only a closed connection makes every Kafka client ask another broker.
        () = connection.api.access.wait_until_withdrawn() => Ok(()),
        result = serve => result.unwrap_or(Ok(())),
    };
    if let Err(error) = result {
        admission.record_error();
        let is_protocol_error = error.kind() == io::ErrorKind::InvalidData;
        if is_protocol_error && connection.settings.log_limiter.should_log(peer_addr.ip(), error.to_string())
        {
            tracing::warn!(from = %peer_addr, %error, "closed Kafka connection after an invalid request");
        } else {
            tracing::debug!(from = %peer_addr, %error, "closed Kafka connection");
        }
    }
}

fn invalid_data_error(reason: RequestDecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Closes the connection, so that the client reconnects and authenticates again. Kafka has no error code for
/// an expired or revoked session, and clients treat authorization errors as fatal.
fn close_ended_session() -> ResponseAction {
    ResponseAction::Close("the session has expired or was revoked".to_owned())
}

struct KafkaConnection {
    api: Api,
    settings: Arc<KafkaListenerState>,
    session: Arc<KafkaConnectionSession>,
    /// Shared by all requests, because only produce requests run concurrently, and they read no records.
    response_memory: ResponseMemory,
}

impl KafkaConnection {
    async fn run(
        &self,
        mut frames: FrameReader,
        mut writer: WriteHalf<BoxStream>,
        shutdown: CancellationToken,
    ) -> io::Result<()> {
        // A client with a valid TLS certificate does not need SASL.
        if self.session.authenticate(&self.api, None, "").await.is_err() {
            tracing::debug!("client certificate does not identify a valid user");
        }
        let mut auth_timeout = pin!(tokio::time::sleep(AUTHENTICATION_TIMEOUT));
        let mut cancelled = pin!(shutdown.cancelled());
        let mut context = RequestContext {
            host: Some(self.session.peer_addr.ip()),
            response_memory: Some(self.response_memory.clone()),
            ..RequestContext::anonymous(self.session.listener, Instant::now())
        };
        let mut in_flight = InFlightRequests::new();
        let (mut is_producing, mut disconnected) = (true, false);
        let mut next_frame: Option<RequestFrame> = None;
        loop {
            if next_frame.is_none() && disconnected && in_flight.is_empty() {
                return Ok(());
            }
            let (muted_until, mut waits_for_room) = (self.session.muted_until(), false);
            if let Some(frame) = next_frame.take_if(|_| muted_until.is_none()) {
                let header = match self.session.expects_raw_token() {
                    true => RequestHeader::for_raw_sasl_token(),
                    false => self.read_header(&frame.bytes, &mut context)?,
                };
                // The delays of pipelined requests would overlap.
                let can_pipeline = is_producing
                    && header.key == apis::PRODUCE
                    && throttling::pending_delay(&context).is_zero();
                if in_flight.is_empty() || can_pipeline && in_flight.has_room() {
                    is_producing = header.key == apis::PRODUCE;
                    self.update_context(&mut context, header.client_id.as_deref());
                    let bytes = frame.bytes.len();
                    in_flight.push(self.start_request(context.clone(), header, frame)?, bytes);
                } else {
                    (next_frame, waits_for_room) = (Some(frame), can_pipeline);
                }
            }
            let can_read = next_frame.is_none() && !disconnected && !shutdown.is_cancelled();
            let needs_authentication = self.needs_authentication();
            let max_length = if needs_authentication {
                MAX_UNAUTHENTICATED_BYTES
            } else {
                self.settings.max_message_bytes
            };
            frames.set_allowed_lengths(
                if self.session.expects_raw_token() { 1 } else { MIN_REQUEST_BYTES }..=max_length,
            );
            frames.reads_oversized_batches = self.settings.reads_oversized_batches && !needs_authentication;
            let has_in_flight = !in_flight.is_empty();
            tokio::select! {
                biased;
                () = &mut cancelled, if !has_in_flight => return Ok(()),
                () = poll_fn(|task| in_flight.poll_progress(task, waits_for_room)), if has_in_flight => {
                    let (responses, guards): (Vec<_>, Vec<_>) =
                        iter::from_fn(|| in_flight.pop_completed()).unzip();
                    responses.iter().for_each(|_| self.session.order.complete_request());
                    let memory = self.response_memory.charge_message(responses.iter().map(response_len).sum());
                    // A client that reads slowly must not hold the budget for requests.
                    drop(guards);
                    send_responses(responses, &mut writer).await?;
                    drop(memory);
                    frames.on_response_sent();
                }
                frame = frames.next(has_in_flight), if can_read => match frame? {
                    Some(frame) => next_frame = Some(frame),
                    // The client disconnected. Finish its produce requests, but drop any other request
                    // because the response cannot be delivered.
                    None if is_producing && has_in_flight => disconnected = true,
                    None => return Ok(()),
                },
                Some(()) = OptionFuture::from(muted_until.map(sleep_until)) => {}
                () = &mut auth_timeout, if needs_authentication => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for authentication"));
                }
            }
        }
    }

    /// Parses a request header, and records an unsupported version for `explain`. Clients that still have to
    /// authenticate are not recorded, so that they cannot displace the entries of others.
    fn read_header(&self, frame: &Bytes, context: &mut RequestContext) -> io::Result<RequestHeader> {
        RequestHeader::read(frame).map_err(|error| {
            if let RequestDecodeError::UnsupportedVersion { api, client_id, .. } = &error
                && !self.needs_authentication()
            {
                self.update_context(context, client_id.as_deref());
                self.api.access.record_unsupported_version(context, api.name, error.to_string());
            }
            invalid_data_error(error)
        })
    }

    fn needs_authentication(&self) -> bool {
        self.api.access.is_security_enabled() && self.session.principal() == Principal::Anonymous
    }

    /// Decodes a request and returns its future. With the first poll of that future, a produce request fixes
    /// its position in the append order, unless it must first look up its topic or producer.
    fn start_request(
        &self,
        context: RequestContext,
        header: RequestHeader,
        frame: RequestFrame,
    ) -> io::Result<InFlightResponseFuture> {
        let RequestFrame { bytes, guard } = frame;
        if self.needs_authentication() && !apis::is_allowed_unauthenticated(header.key) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "received a request before authentication",
            ));
        }
        let call = KafkaRequestContext {
            api: self.api.clone(),
            settings: self.settings.clone(),
            session: self.session.clone(),
            sequence: self.session.order.next_sequence(),
            version: header.version,
            context,
        };
        let (api, context, key) = (self.api.clone(), call.context.clone(), header.key);
        if !apis::is_allowed_unauthenticated(key) && api.access.check_credentials(&context).is_err() {
            // Queued like a response, so that the writes in flight are acknowledged first.
            return Ok(ready((close_ended_session(), guard)).boxed());
        }
        let future: ResponseFuture =
            apis::dispatch_request(call, header, &bytes).map_err(invalid_data_error)?;
        Ok(async move {
            let response = throttling::run_metered(&api, &context, future).await;
            if !apis::responds_after_session_ends(key) && api.access.check_credentials(&context).is_err() {
                return (close_ended_session(), guard);
            }
            throttling::hold_back_response(&api, &context).await;
            (response, guard)
        }
        .boxed())
    }

    /// Turns the context of the previous request into that of the next, which usually has the same client id.
    fn update_context(&self, context: &mut RequestContext, client_id: Option<&str>) {
        let client_id = client_id.unwrap_or_default();
        if *context.client_id != *client_id {
            let is_valid_id = client_id.len() <= NAME_BYTES_MAX && !client_id.contains(char::is_control);
            context.client_id = if is_valid_id { client_id.trim().into() } else { Arc::default() };
        }
        context.principal = self.session.principal();
        context.throttle_delay = Some(Arc::default());
        context.deadline = Instant::now() + DEFAULT_REQUEST_TIMEOUT;
    }
}

fn response_len(response: &ResponseAction) -> usize {
    match response {
        ResponseAction::Send(chunks) | ResponseAction::SendAndClose(chunks) => total_len(chunks),
        ResponseAction::NoResponse | ResponseAction::Close(_) => 0,
    }
}

/// Sends responses in order, with one write. If one of them closes the connection, those before it are still
/// sent.
async fn send_responses(
    responses: Vec<ResponseAction>,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut frames = Vec::new();
    for response in responses {
        match response {
            ResponseAction::NoResponse => {}
            ResponseAction::Send(chunks) => push_frame(&mut frames, chunks)?,
            ResponseAction::Close(reason) => {
                write_frames(frames, writer).await?;
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
            }
            ResponseAction::SendAndClose(chunks) => {
                push_frame(&mut frames, chunks)?;
                write_frames(frames, writer).await?;
                writer.shutdown().await?;
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, "authentication failed"));
            }
        }
    }
    write_frames(frames, writer).await
}

/// Appends the length prefix and the chunks of one response.
fn push_frame(frames: &mut Vec<Bytes>, chunks: Vec<Bytes>) -> io::Result<()> {
    let length = i32::try_from(total_len(&chunks)).map_err(io::Error::other)?;
    frames.push(Bytes::copy_from_slice(&length.to_be_bytes()));
    frames.extend(chunks);
    Ok(())
}

async fn write_frames(frames: Vec<Bytes>, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    if frames.is_empty() {
        return Ok(());
    }
    let mut message = ChunkedBuf::new(frames);
    while message.has_remaining() {
        if timeout(WRITE_TIMEOUT, writer.write_buf(&mut message)).await?? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    timeout(WRITE_TIMEOUT, writer.flush()).await?
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn response_is_written_for_as_long_as_the_client_reads() {
        let (mut broker, mut client) = tokio::io::duplex(1);
        let read_slowly = async {
            for _ in 0..3 {
                tokio::time::sleep(WRITE_TIMEOUT / 2).await;
                drop(timeout(WRITE_TIMEOUT, client.read_u8()).await);
            }
        };
        let (result, ()) = tokio::join!(write_frames(vec![Bytes::from("slow")], &mut broker), read_slowly);
        result.unwrap();
        let error = write_frames(vec![Bytes::from("unread")], &mut broker).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn responses_before_a_close_are_sent_in_order_and_later_ones_are_not() {
        let send = |text: &'static str| ResponseAction::Send(vec![Bytes::from(text)]);
        let close = close_ended_session();
        let responses = vec![send("a"), ResponseAction::NoResponse, send("bc"), close, send("d")];
        let mut written: Vec<u8> = Vec::new();
        let error = send_responses(responses, &mut written).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
        assert_eq!(written, b"\0\0\0\x01a\0\0\0\x02bc");
    }
}
