//! Implements slow, lossy and held links. The kernel passes their packets to user space through a netfilter
//! queue, where they are delayed and then accepted or dropped.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nfq::{Message, Queue, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::netns::{GRPC_PORT, PEER_PORT, QUEUE, end};
use super::{End, LinkState, Links};

/// Maximum number of queued packets. The kernel drops any further ones. A held link of a busy cluster stays
/// below this limit, because its connections stall once their TCP windows are full.
const WAITING_MAX: u32 = 4096;
/// How long the worker sleeps when no packet has arrived. This is also the precision of every delay.
const TICK: Duration = Duration::from_micros(300);

/// Handle to the thread that delays and drops packets. Dropping it stops the thread and closes the queue.
#[derive(Debug)]
pub(super) struct Shaper {
    links: Option<Sender<Links>>,
    thread: Option<JoinHandle<()>>,
}

impl Shaper {
    /// Opens the netfilter queue and starts the thread. Fails with the kernel's error, for example if it does
    /// not support netfilter queues.
    pub(super) fn start(seed: u64) -> io::Result<Self> {
        let mut queue = Queue::open()?;
        queue.bind(QUEUE)?;
        queue.set_queue_max_len(QUEUE, WAITING_MAX)?;
        queue.set_nonblocking(true);
        let (links, news) = channel();
        let random = StdRng::seed_from_u64(seed);
        let carrier = Carrier { queue, links: Links::new(), waiting: BTreeMap::new(), count: 0, random };
        let thread =
            std::thread::Builder::new().name("shaper".to_owned()).spawn(move || carrier.run(&news))?;
        Ok(Self { links: Some(links), thread: Some(thread) })
    }

    /// Updates the link states. Packets on links that are no longer held are released immediately.
    pub(super) fn set(&self, links: &Links) {
        // If the thread has died, the queue is closed and the kernel lets all packets pass.
        let _ = self.links.as_ref().map(|news| news.send(links.clone()));
    }
}

impl Drop for Shaper {
    fn drop(&mut self) {
        self.links = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Carrier {
    queue: Queue,
    links: Links,
    /// Queued packets, ordered by release time and then by arrival.
    waiting: BTreeMap<(Instant, u64), (LinkOfPacket, Message)>,
    count: u64,
    random: StdRng,
}

/// The link that a packet travels on, or `None` if it is not part of a connection to a broker's gRPC or peer
/// port.
type LinkOfPacket = Option<(End, End)>;

impl Carrier {
    fn run(mut self, news: &Receiver<Links>) {
        loop {
            match news.try_recv() {
                Ok(links) => self.links = links,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return,
            }
            let before = self.count;
            // An error means that no packet is available or that the kernel dropped some. In both cases there
            // is nothing more to read right now.
            while let Ok(message) = self.queue.recv() {
                self.take_in(message);
            }
            self.release();
            if self.count == before {
                std::thread::sleep(TICK);
            }
        }
    }

    fn take_in(&mut self, message: Message) {
        self.count += 1;
        let link = link_of(message.get_payload());
        let mut delay = Duration::ZERO;
        if let Some(&LinkState::Shaped(shape)) = link.and_then(|link| self.links.get(&link)) {
            if self.random.random_range(0..1000) < shape.loss_permille {
                return self.decide(message, Verdict::Drop);
            }
            let swing = i64::from(shape.jitter_ms) * 1000;
            let micros = i64::from(shape.delay_ms) * 1000 + self.random.random_range(-swing..=swing);
            delay = Duration::from_micros(u64::try_from(micros).unwrap_or(0));
        }
        self.waiting.insert((Instant::now() + delay, self.count), (link, message));
    }

    /// Releases the packets whose delay has expired, except those on held links.
    fn release(&mut self) {
        let due = self.waiting.extract_if(..=(Instant::now(), u64::MAX), |_, (link, _)| {
            link.and_then(|link| self.links.get(&link)) != Some(&LinkState::Held)
        });
        for (_, (_, message)) in due.collect::<Vec<_>>() {
            self.decide(message, Verdict::Accept);
        }
    }

    fn decide(&mut self, mut message: Message, verdict: Verdict) {
        message.set_verdict(verdict);
        // The kernel may already have dropped the packet, for example because its interface was removed.
        let _ = self.queue.verdict(message);
    }
}

/// Determines the link of an IPv4 TCP packet from its addresses and ports.
fn link_of(packet: &[u8]) -> LinkOfPacket {
    let header = usize::from(packet.first()? & 0x0f) * 4;
    let address = |at: usize| -> Option<Ipv4Addr> {
        let octets: [u8; 4] = packet.get(at..at + 4)?.try_into().ok()?;
        Some(Ipv4Addr::from(octets))
    };
    let port = |at: usize| -> Option<u16> {
        Some(u16::from_be_bytes(packet.get(header + at..header + at + 2)?.try_into().ok()?))
    };
    let (source, destination) = (end(address(12)?)?, end(address(16)?)?);
    let is_service = |port: u16| port == GRPC_PORT || port == PEER_PORT;
    match (is_service(port(0)?), is_service(port(2)?)) {
        (_, true) => Some((source, destination)),
        (true, false) => Some((destination, source)),
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a 20-byte IPv4 header followed by the TCP ports.
    fn packet(from: [u8; 4], to: [u8; 4], source: u16, destination: u16) -> Vec<u8> {
        let mut bytes = vec![0_u8; 24];
        bytes[0] = 0x45;
        bytes[12..16].copy_from_slice(&from);
        bytes[16..20].copy_from_slice(&to);
        bytes[20..22].copy_from_slice(&source.to_be_bytes());
        bytes[22..24].copy_from_slice(&destination.to_be_bytes());
        bytes
    }

    #[test]
    fn a_reply_travels_on_the_link_of_its_call() {
        let link = Some((End::Broker(1), End::Broker(2)));
        assert_eq!(link_of(&packet([10, 231, 1, 2], [10, 231, 2, 2], 40_000, PEER_PORT)), link);
        assert_eq!(link_of(&packet([10, 231, 2, 2], [10, 231, 1, 2], PEER_PORT, 40_000)), link);
        let client = Some((End::Clients, End::Broker(2)));
        assert_eq!(link_of(&packet([10, 231, 2, 2], [10, 231, 2, 1], GRPC_PORT, 40_000)), client);
    }

    #[test]
    fn what_is_no_call_has_no_link() {
        assert_eq!(link_of(&packet([10, 231, 1, 2], [10, 231, 2, 2], 1, 2)), None);
        assert_eq!(link_of(&packet([127, 0, 0, 1], [10, 231, 2, 2], 1, PEER_PORT)), None);
        assert_eq!(link_of(&[0x45, 0, 0]), None);
    }
}
