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

use super::link_backend::{LinkEndpoint, LinkState, LinkStates};
use super::netns_addresses::{GRPC_PORT, PEER_PORT, endpoint_for_ip};

/// Number of the netfilter queue that the packet shaper reads.
pub(super) const NFQUEUE_NUMBER: u16 = 1;
/// Maximum number of queued packets. The kernel drops any further ones. A held link of a busy cluster stays
/// below this limit, because its connections stall once their TCP windows are full.
const MAX_QUEUED_PACKETS: u32 = 4096;
/// How long the worker sleeps when no packet has arrived. This is also the precision of every delay.
const IDLE_SLEEP: Duration = Duration::from_micros(300);
/// Like a router, a link of limited bandwidth drops the packets that would wait longer than this.
const MAX_QUEUEING_DELAY: Duration = Duration::from_millis(100);

/// Handle to the thread that delays and drops packets. Dropping it stops the thread and closes the queue.
#[derive(Debug)]
pub(super) struct PacketShaper {
    links: Option<Sender<LinkStates>>,
    thread: Option<JoinHandle<()>>,
}

impl PacketShaper {
    /// Opens the netfilter queue and starts the thread. Fails with the kernel's error, for example if it does
    /// not support netfilter queues.
    pub(super) fn start(seed: u64) -> io::Result<Self> {
        let mut queue = Queue::open()?;
        queue.bind(NFQUEUE_NUMBER)?;
        queue.set_queue_max_len(NFQUEUE_NUMBER, MAX_QUEUED_PACKETS)?;
        queue.set_nonblocking(true);
        let (links, updates) = channel();
        let random = StdRng::seed_from_u64(seed);
        let worker = ShaperWorker {
            queue,
            links: LinkStates::new(),
            busy_until: BTreeMap::new(),
            pending: BTreeMap::new(),
            packets_received: 0,
            random,
        };
        let thread =
            std::thread::Builder::new().name("shaper".to_owned()).spawn(move || worker.run(&updates))?;
        Ok(Self { links: Some(links), thread: Some(thread) })
    }

    /// Updates the link states. Packets on links that are no longer held are released immediately.
    pub(super) fn set_links(&self, links: &LinkStates) {
        // If the thread has died, the queue is closed and the kernel lets all packets pass.
        let _ = self.links.as_ref().map(|updates| updates.send(links.clone()));
    }
}

impl Drop for PacketShaper {
    fn drop(&mut self) {
        self.links = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct ShaperWorker {
    queue: Queue,
    links: LinkStates,
    /// Queued packets, ordered by release time and then by arrival.
    pending: BTreeMap<(Instant, u64), (OptionalPacketLink, Message)>,
    /// When each link of limited bandwidth has sent its queue.
    busy_until: BTreeMap<OptionalPacketLink, Instant>,
    packets_received: u64,
    random: StdRng,
}

/// The link that a packet travels on, or `None` if it is not part of a connection to a broker's gRPC or peer
/// port.
type OptionalPacketLink = Option<(LinkEndpoint, LinkEndpoint)>;

impl ShaperWorker {
    fn run(mut self, updates: &Receiver<LinkStates>) {
        loop {
            match updates.try_recv() {
                Ok(links) => self.links = links,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return,
            }
            let before = self.packets_received;
            // An error means that no packet is available or that the kernel dropped some. In both cases there
            // is nothing more to read right now.
            while let Ok(message) = self.queue.recv() {
                self.enqueue(message);
            }
            self.release_due();
            if self.packets_received == before {
                std::thread::sleep(IDLE_SLEEP);
            }
        }
    }

    fn enqueue(&mut self, message: Message) {
        self.packets_received += 1;
        let link = packet_link(message.get_payload());
        let mut delay = Duration::ZERO;
        if let Some(&LinkState::Shaped(shape)) = link.and_then(|link| self.links.get(&link)) {
            let now = Instant::now();
            let queued =
                self.busy_until.get(&link).map_or(Duration::ZERO, |end| end.saturating_duration_since(now));
            if self.random.random_range(0..1000) < shape.loss_permille || queued > MAX_QUEUEING_DELAY {
                return self.send_verdict(message, Verdict::Drop);
            }
            let sent_after = queued + shape.transmission_time(message.get_original_len());
            self.busy_until.insert(link, now + sent_after);
            let jitter_micros = i64::from(shape.jitter_ms) * 1000;
            let micros =
                i64::from(shape.delay_ms) * 1000 + self.random.random_range(-jitter_micros..=jitter_micros);
            delay = sent_after + Duration::from_micros(u64::try_from(micros).unwrap_or(0));
        }
        self.pending.insert((Instant::now() + delay, self.packets_received), (link, message));
    }

    /// Releases the packets whose delay has expired, except those on held links.
    fn release_due(&mut self) {
        let due = self.pending.extract_if(..=(Instant::now(), u64::MAX), |_, (link, _)| {
            link.and_then(|link| self.links.get(&link)) != Some(&LinkState::Held)
        });
        for (_, (_, message)) in due.collect::<Vec<_>>() {
            self.send_verdict(message, Verdict::Accept);
        }
    }

    fn send_verdict(&mut self, mut message: Message, verdict: Verdict) {
        message.set_verdict(verdict);
        // The kernel may already have dropped the packet, for example because its interface was removed.
        let _ = self.queue.verdict(message);
    }
}

/// Determines the link of an IPv4 TCP packet from its addresses and ports.
fn packet_link(packet: &[u8]) -> OptionalPacketLink {
    let header_len = usize::from(packet.first()? & 0x0f) * 4;
    let address = |offset: usize| -> Option<Ipv4Addr> {
        let octets: [u8; 4] = packet.get(offset..offset + 4)?.try_into().ok()?;
        Some(Ipv4Addr::from(octets))
    };
    let port = |offset: usize| -> Option<u16> {
        Some(u16::from_be_bytes(packet.get(header_len + offset..header_len + offset + 2)?.try_into().ok()?))
    };
    let (source, destination) = (endpoint_for_ip(address(12)?)?, endpoint_for_ip(address(16)?)?);
    let is_listener_port = |port: u16| port == GRPC_PORT || port == PEER_PORT;
    match (is_listener_port(port(0)?), is_listener_port(port(2)?)) {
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
    fn response_packet_uses_the_link_of_its_connection() {
        let link = Some((LinkEndpoint::Broker(1), LinkEndpoint::Broker(2)));
        assert_eq!(packet_link(&packet([10, 231, 1, 2], [10, 231, 2, 2], 40_000, PEER_PORT)), link);
        assert_eq!(packet_link(&packet([10, 231, 2, 2], [10, 231, 1, 2], PEER_PORT, 40_000)), link);
        let client = Some((LinkEndpoint::Clients, LinkEndpoint::Broker(2)));
        assert_eq!(packet_link(&packet([10, 231, 2, 2], [10, 231, 2, 1], GRPC_PORT, 40_000)), client);
    }

    #[test]
    fn unrelated_packets_have_no_link() {
        assert_eq!(packet_link(&packet([10, 231, 1, 2], [10, 231, 2, 2], 1, 2)), None);
        assert_eq!(packet_link(&packet([127, 0, 0, 1], [10, 231, 2, 2], 1, PEER_PORT)), None);
        assert_eq!(packet_link(&[0x45, 0, 0]), None);
    }
}
