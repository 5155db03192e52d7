//! Forwards one proxied connection in both directions, applying the current state of its link as that state
//! changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::super::link_backend::{LinkEndpoint, LinkState, LinkStates};

/// Size of the buffer that is reserved for each read.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of bytes that one direction buffers while it holds or delays them. This exceeds the append
/// window of a peer link. At the limit, the proxy stops reading from the sender.
const MAX_BUFFERED_BYTES: usize = 48 << 20;
/// Maximum number of chunks that one direction buffers, which bounds the memory overhead of tiny chunks.
const MAX_BUFFERED_CHUNKS: usize = 1 << 16;

/// The link of a connection, and a receiver for the states of all links.
type LinkStateReceiver = ((LinkEndpoint, LinkEndpoint), watch::Receiver<LinkStates>);

/// An event that the reading half passes to the writing half: a chunk of data, the end of the stream, or a
/// read error.
enum ProxyReadEvent {
    Bytes { read_at: Instant, bytes: Bytes, _permit: OwnedSemaphorePermit },
    Eof,
    ReadError,
}

/// Error for a stream from which bytes were dropped. TCP cannot have gaps, so the whole connection must be
/// reset.
struct DroppedBytesError;

/// Returns the state of a link. Links without an entry are healthy.
pub(super) fn link_state(links: &LinkStates, link: (LinkEndpoint, LinkEndpoint)) -> LinkState {
    links.get(&link).copied().unwrap_or_default()
}

/// Forwards a connection until both directions have ended or the connection is reset.
pub(super) async fn forward(
    mut downstream: TcpStream,
    mut upstream: TcpStream,
    link_watch: LinkStateReceiver,
    seed: u64,
) {
    // Disable Nagle's algorithm, so that the proxy does not delay small frames.
    let _ = (downstream.set_nodelay(true), upstream.set_nodelay(true));
    let must_reset = {
        let (link, mut links) = link_watch.clone();
        let (downstream_reader, downstream_writer) = downstream.split();
        let (upstream_reader, upstream_writer) = upstream.split();
        // If one direction fails, the other continues, and delivers its buffered data later.
        let both_directions = async {
            tokio::try_join!(
                forward_direction(downstream_reader, upstream_writer, link_watch.clone(), seed),
                forward_direction(upstream_reader, downstream_writer, link_watch.clone(), !seed)
            )
        };
        tokio::select! {
            result = both_directions => result.is_err(),
            // An error means that the proxy was shut down, which closes all connections.
            _ = links.wait_for(|links| link_state(links, link) == LinkState::Reset) => true,
        }
    };
    if must_reset {
        // This fails harmlessly if a socket is already closed.
        let _ = (downstream.set_zero_linger(), upstream.set_zero_linger());
    }
}

/// Forwards one direction of a connection until it ends.
async fn forward_direction(
    from: ReadHalf<'_>,
    to: WriteHalf<'_>,
    link_watch: LinkStateReceiver,
    seed: u64,
) -> Result<(), DroppedBytesError> {
    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    tokio::select! {
        result = write_loop(receiver, to, link_watch, seed) => result,
        // When the reader finishes, the writer must still deliver the buffered data.
        () = async { read_loop(from, sender).await; std::future::pending().await } => Ok(()),
    }
}

async fn write_loop(
    mut receiver: mpsc::Receiver<ProxyReadEvent>,
    mut to: WriteHalf<'_>,
    (link, mut links): LinkStateReceiver,
    seed: u64,
) -> Result<(), DroppedBytesError> {
    let mut rng = StdRng::seed_from_u64(seed);
    // Chunks must stay in order regardless of jitter.
    let (mut has_gap, mut not_before) = (false, Instant::now());
    loop {
        let event = receiver.recv().await;
        let is_end = !matches!(event, Some(ProxyReadEvent::Bytes { .. }));
        if let Some(ProxyReadEvent::Bytes { read_at, bytes, .. }) = &event {
            let state = link_state(&links.borrow(), link);
            not_before = not_before.max(*read_at + sample_delay(state, &mut rng));
            if let LinkState::Shaped(shape) = state {
                not_before += shape.transmission_time(bytes.len());
            }
            tokio::time::sleep_until(not_before).await;
        }
        // The end of a stream is never dropped: it waits until the link is restored. An error means that the
        // proxy was shut down, which also ends the connection.
        let must_wait = |state| state == LinkState::Held || is_end && state == LinkState::BlackHole;
        let current_state = links
            .wait_for(|links| !must_wait(link_state(links, link)))
            .await
            .map(|links| link_state(&links, link));
        if matches!(current_state, Ok(LinkState::BlackHole)) {
            has_gap = true;
            continue;
        }
        if has_gap {
            return Err(DroppedBytesError);
        }
        match event {
            Some(ProxyReadEvent::Bytes { bytes, .. }) if to.write_all(&bytes).await.is_ok() => continue,
            // The write failed because the receiver is gone, so there is no need to signal the end of the
            // stream.
            Some(ProxyReadEvent::Bytes { .. }) => {}
            Some(ProxyReadEvent::Eof) => _ = to.shutdown().await,
            Some(ProxyReadEvent::ReadError) | None => _ = to.as_ref().set_zero_linger(),
        }
        return Ok(());
    }
}

fn sample_delay(state: LinkState, rng: &mut StdRng) -> Duration {
    let LinkState::Shaped(shape) = state else { return Duration::ZERO };
    let min_ms = shape.delay_ms.saturating_sub(shape.jitter_ms);
    let max_ms = shape.delay_ms.saturating_add(shape.jitter_ms);
    Duration::from_millis(rng.random_range(min_ms..=max_ms).into())
}

/// Reads from the sender until its stream ends, pausing while the buffer is full.
async fn read_loop(mut from: ReadHalf<'_>, sender: mpsc::Sender<ProxyReadEvent>) {
    let capacity = Arc::new(Semaphore::new(MAX_BUFFERED_BYTES));
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(CHUNK_BYTES);
        let event = match from.read_buf(&mut buffer).await {
            Ok(0) => ProxyReadEvent::Eof,
            Err(_) => ProxyReadEvent::ReadError,
            Ok(_) => {
                let bytes = buffer.split().freeze();
                let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                let Ok(permit) = capacity.clone().acquire_many_owned(len).await else { return };
                ProxyReadEvent::Bytes { read_at: Instant::now(), bytes, _permit: permit }
            }
        };
        let is_last = !matches!(event, ProxyReadEvent::Bytes { .. });
        if sender.send(event).await.is_err() || is_last {
            return;
        }
    }
}
