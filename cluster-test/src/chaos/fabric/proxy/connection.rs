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

use super::super::{End, LinkState, Links};

/// Size of the buffer that is reserved for each read.
const PIECE: usize = 16 << 10;
/// Maximum number of bytes that one direction buffers while it holds or delays them. This exceeds the append
/// window of a peer link. At the limit, the proxy stops reading from the sender.
const KEPT_MAX: usize = 48 << 20;
/// Maximum number of chunks that one direction buffers, which bounds the memory overhead of tiny chunks.
const PIECES_MAX: usize = 1 << 16;

/// The link of a connection, and a receiver for the states of all links.
type Watched = ((End, End), watch::Receiver<Links>);

/// An event that the reading half passes to the writing half: a chunk of data, the end of the stream, or a
/// read error.
enum Piece {
    Bytes { read_at: Instant, bytes: Bytes, _room: OwnedSemaphorePermit },
    Finished,
    Broken,
}

/// Error for a stream from which bytes were dropped. TCP cannot have gaps, so the whole connection must be
/// reset.
struct Holed;

/// Returns the state of a link. Links without an entry are healthy.
pub(super) fn state(links: &Links, link: (End, End)) -> LinkState {
    links.get(&link).copied().unwrap_or_default()
}

/// Forwards a connection until both directions have ended or the connection is reset.
pub(super) async fn carry(mut dialler: TcpStream, mut target: TcpStream, watched: Watched, chance: u64) {
    // Disable Nagle's algorithm, so that the proxy does not delay small frames.
    let _ = (dialler.set_nodelay(true), target.set_nodelay(true));
    let must_reset = {
        let (link, mut links) = watched.clone();
        let (from_dialler, to_dialler) = dialler.split();
        let (from_target, to_target) = target.split();
        // If one direction fails, the other continues, and delivers its buffered data later.
        let pumps = async {
            tokio::try_join!(
                pump(from_dialler, to_target, watched.clone(), chance),
                pump(from_target, to_dialler, watched.clone(), !chance)
            )
        };
        tokio::select! {
            ended = pumps => ended.is_err(),
            // An error means that the proxy was shut down, which closes all connections.
            _ = links.wait_for(|links| state(links, link) == LinkState::Reset) => true,
        }
    };
    if must_reset {
        // This fails harmlessly if a socket is already closed.
        let _ = (dialler.set_zero_linger(), target.set_zero_linger());
    }
}

/// Forwards one direction of a connection until it ends.
async fn pump(from: ReadHalf<'_>, to: WriteHalf<'_>, watched: Watched, chance: u64) -> Result<(), Holed> {
    let (pieces, kept) = mpsc::channel(PIECES_MAX);
    tokio::select! {
        ended = write(kept, to, watched, chance) => ended,
        // When the reader finishes, the writer must still deliver the buffered data.
        () = async { read(from, pieces).await; std::future::pending().await } => Ok(()),
    }
}

async fn write(
    mut kept: mpsc::Receiver<Piece>,
    mut to: WriteHalf<'_>,
    (link, mut links): Watched,
    chance: u64,
) -> Result<(), Holed> {
    let mut chance = StdRng::seed_from_u64(chance);
    // Chunks must stay in order regardless of jitter.
    let (mut is_holed, mut not_before) = (false, Instant::now());
    loop {
        let piece = kept.recv().await;
        let is_end = !matches!(piece, Some(Piece::Bytes { .. }));
        if let Some(Piece::Bytes { read_at, .. }) = &piece {
            let delay = delay(state(&links.borrow(), link), &mut chance);
            not_before = not_before.max(*read_at + delay);
            tokio::time::sleep_until(not_before).await;
        }
        // The end of a stream is never dropped: it waits until the link is restored. An error means that the
        // proxy was shut down, which also ends the connection.
        let waits = |state| state == LinkState::Held || is_end && state == LinkState::BlackHole;
        let now = links.wait_for(|links| !waits(state(links, link))).await.map(|links| state(&links, link));
        if matches!(now, Ok(LinkState::BlackHole)) {
            is_holed = true;
            continue;
        }
        if is_holed {
            return Err(Holed);
        }
        match piece {
            Some(Piece::Bytes { bytes, .. }) if to.write_all(&bytes).await.is_ok() => continue,
            // The write failed because the receiver is gone, so there is no need to signal the end of the
            // stream.
            Some(Piece::Bytes { .. }) => {}
            Some(Piece::Finished) => _ = to.shutdown().await,
            Some(Piece::Broken) | None => _ = to.as_ref().set_zero_linger(),
        }
        return Ok(());
    }
}

fn delay(state: LinkState, chance: &mut StdRng) -> Duration {
    let LinkState::Shaped(shape) = state else { return Duration::ZERO };
    let least = shape.delay_ms.saturating_sub(shape.jitter_ms);
    let most = shape.delay_ms.saturating_add(shape.jitter_ms);
    Duration::from_millis(chance.random_range(least..=most).into())
}

/// Reads from the sender until its stream ends, pausing while the buffer is full.
async fn read(mut from: ReadHalf<'_>, pieces: mpsc::Sender<Piece>) {
    let room = Arc::new(Semaphore::new(KEPT_MAX));
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(PIECE);
        let piece = match from.read_buf(&mut buffer).await {
            Ok(0) => Piece::Finished,
            Err(_) => Piece::Broken,
            Ok(_) => {
                let bytes = buffer.split().freeze();
                let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                let Ok(room) = room.clone().acquire_many_owned(len).await else { return };
                Piece::Bytes { read_at: Instant::now(), bytes, _room: room }
            }
        };
        let last = !matches!(piece, Piece::Bytes { .. });
        if pieces.send(piece).await.is_err() || last {
            return;
        }
    }
}
