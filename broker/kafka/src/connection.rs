//! Serves one client connection: reads requests and sends the responses in request order.
//!
//! Produce requests are pipelined: each is submitted to its partitions in order, without waiting for earlier
//! ones to reach disk. Every other request waits for all earlier requests to complete, as on a Kafka broker.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::{Api, Client, Principal, RequestContext, RequestGuard};
use bytes::{BufMut as _, Bytes, BytesMut};
use engine::group::NAME_BYTES_MAX;
use engine::runtime::BoxStream;
use futures::future::{BoxFuture, FutureExt as _, ready};
use futures::stream::{FuturesOrdered, StreamExt as _};
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::apis::{self, Answer, Work};
use crate::call::{ANSWER_WITHIN, Call, Settings};
use crate::codec::{Pieces, length_of};
use crate::frames::{Frame, Frames, SHORTEST};
use crate::header::{Header, Refused};
use crate::session::Session;

/// Maximum number of in-flight requests per connection. Further requests stay in the socket buffer.
const AT_ONCE: usize = 64;
/// The connection is closed if writing a response takes longer than this.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
/// Time that a client has to authenticate after connecting, when security is enabled.
const LOGIN_WITHIN: Duration = Duration::from_secs(30);

/// Maximum time that a response is delayed by quota throttling, because clients time out after 30 s. Any
/// remaining delay applies to the next response.
const LATE_MAX: Duration = Duration::from_secs(20);

/// Maximum request size before the client has authenticated.
const LOGIN_BYTES_MAX: usize = 64 << 10;

/// A request in progress. Resolves to its response and its admission guard.
type Working = BoxFuture<'static, (Answer, RequestGuard)>;

/// Serves a client until it disconnects. On shutdown, completes the in-flight requests and then returns.
pub(crate) async fn serve(api: Api, settings: Arc<Settings>, client: Client) {
    let Client { stream, from, admission, tasks, safety, listener } = client;
    if let Err(error) = api.check_joined() {
        // The client treats this like any connection failure and tries its next known broker.
        tracing::debug!(%from, %error, "rejected Kafka connection: the broker has not joined the cluster");
        return;
    }
    let stop = tasks.token();
    let session = Arc::new(Session::new((listener, from), safety, admission.connection().clone()));
    let talk = Talk { api, settings, session };
    let (reading, writing) = tokio::io::split(stream);
    let frames = Frames::new(reading, admission.in_flight());
    if let Err(error) = talk.talk(frames, writing, stop).await {
        admission.note_error();
        let is_clients = error.kind() == io::ErrorKind::InvalidData;
        if is_clients && talk.settings.complaints.is_new(from.ip(), error.to_string()) {
            tracing::warn!(%from, %error, "closed Kafka connection after an invalid request");
        } else {
            tracing::debug!(%from, %error, "closed Kafka connection");
        }
    }
}

fn broken(why: Refused) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Closes the connection, so that the client reconnects and authenticates again. Kafka has no error code for
/// an expired or revoked session, and clients treat authorization errors as fatal.
fn login_ended() -> Answer {
    Answer::Close("the session has expired or was revoked".to_owned())
}

struct Talk {
    api: Api,
    settings: Arc<Settings>,
    session: Arc<Session>,
}

impl Talk {
    async fn talk(
        &self,
        mut frames: Frames,
        mut writing: WriteHalf<BoxStream>,
        stop: CancellationToken,
    ) -> io::Result<()> {
        // A client with a valid TLS certificate does not need SASL.
        if self.session.identify(&self.api, None, "").await.is_err() {
            tracing::debug!("client certificate does not identify a valid user");
        }
        let login_until = Instant::now() + LOGIN_WITHIN;
        let mut working: FuturesOrdered<Working> = FuturesOrdered::new();
        let (mut is_producing, mut has_left) = (true, false);
        let mut held: Option<Frame> = None;
        loop {
            if held.is_none() && has_left && working.is_empty() {
                return Ok(());
            }
            if let Some(frame) = held.take() {
                let header = match self.session.sends_tokens() {
                    true => Header::of_token(),
                    false => Header::read(&frame.bytes).map_err(broken)?,
                };
                let may_overlap = is_producing && header.key == apis::PRODUCE;
                if working.is_empty() || may_overlap {
                    is_producing = header.key == apis::PRODUCE;
                    working.push_back(self.begin(header, frame)?);
                } else {
                    held = Some(frame);
                }
            }
            let may_read = held.is_none() && !has_left && working.len() < AT_ONCE && !stop.is_cancelled();
            let longest = if self.is_stranger() { LOGIN_BYTES_MAX } else { self.settings.message_max };
            frames.allow(if self.session.sends_tokens() { 1 } else { SHORTEST }..=longest);
            let is_working = !working.is_empty();
            tokio::select! {
                biased;
                () = stop.cancelled(), if !is_working => return Ok(()),
                Some((answer, guard)) = working.next(), if is_working => {
                    self.session.order.note_answer();
                    self.send(answer, &mut writing).await?;
                    drop(guard);
                    frames.note_answer();
                }
                frame = frames.next(is_working), if may_read => match frame? {
                    Some(frame) => held = Some(frame),
                    // The client disconnected. Finish its produce requests, but drop any other request
                    // because the response cannot be delivered.
                    None if is_producing && !working.is_empty() => has_left = true,
                    None => return Ok(()),
                },
                () = tokio::time::sleep_until(login_until), if self.is_stranger() => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for authentication"));
                }
            }
        }
    }

    fn is_stranger(&self) -> bool {
        self.api.is_secured() && self.session.principal() == Principal::Anonymous
    }

    /// Starts processing a request and polls it once. By the time this returns, a produce request has fixed
    /// its position in the append order, unless it must first look up its topic or producer.
    fn begin(&self, header: Header, frame: Frame) -> io::Result<Working> {
        let Frame { bytes, guard } = frame;
        if self.is_stranger() && !apis::is_before_login(header.key) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "received a request before authentication",
            ));
        }
        let call = Call {
            api: self.api.clone(),
            settings: self.settings.clone(),
            session: self.session.clone(),
            place: self.session.order.begin(),
            version: header.version,
            context: self.context(&header),
        };
        let (api, context, key) = (self.api.clone(), call.context.clone(), header.key);
        if !apis::is_before_login(key) && api.check_caller(&context).is_err() {
            // Queued like a response, so that the writes in flight are acknowledged first.
            return Ok(ready((login_ended(), guard)).boxed());
        }
        let mut work: Work = apis::begin(call, header, &bytes).map_err(broken)?;
        let answer = work.as_mut().now_or_never();
        Ok(async move {
            let answer = match answer {
                Some(answer) => answer,
                None => work.await,
            };
            if !apis::is_answered_after_login_ends(key) && api.check_caller(&context).is_err() {
                return (login_ended(), guard);
            }
            let wait = context.debt.as_ref().map_or(Duration::ZERO, |debt| debt.settle().min(LATE_MAX));
            if !wait.is_zero() {
                // Enforce quotas by delaying the response, as Kafka does, because many clients treat an error
                // as fatal.
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    () = api.stopping() => {}
                }
            }
            (answer, guard)
        }
        .boxed())
    }

    fn context(&self, header: &Header) -> RequestContext {
        let client_id = header.client_id.as_deref().unwrap_or_default();
        let is_name = client_id.len() <= NAME_BYTES_MAX && !client_id.contains(char::is_control);
        RequestContext {
            principal: self.session.principal(),
            client_id: if is_name { client_id.trim().into() } else { Arc::default() },
            host: Some(self.session.from.ip()),
            debt: Some(Arc::default()),
            ..RequestContext::anonymous(self.session.listener, Instant::now() + ANSWER_WITHIN)
        }
    }

    async fn send(&self, answer: Answer, writing: &mut WriteHalf<BoxStream>) -> io::Result<()> {
        let pieces = match answer {
            Answer::Silence => return Ok(()),
            Answer::Close(why) => return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)),
            Answer::Last(pieces) => {
                self.write(pieces, writing).await?;
                writing.shutdown().await?;
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, "authentication failed"));
            }
            Answer::Reply(pieces) => pieces,
        };
        self.write(pieces, writing).await
    }

    async fn write(&self, pieces: Vec<Bytes>, writing: &mut WriteHalf<BoxStream>) -> io::Result<()> {
        let length = length_of(&pieces);
        let mut head = BytesMut::with_capacity(4);
        head.put_i32(i32::try_from(length).map_err(io::Error::other)?);
        let mut message = Pieces::new(std::iter::once(head.freeze()).chain(pieces));
        timeout(TAKEN_WITHIN, async {
            writing.write_all_buf(&mut message).await?;
            writing.flush().await
        })
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}
