//! Determines which process opened a TCP connection, using the kernel's socket tables. The result is exact,
//! and requires neither privileges nor the cooperation of that process.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// Returns the process among `candidates` that owns the socket `from` of a local TCP connection to `to`.
///
/// Returns `None` if no candidate owns the socket or the connection is already closed.
pub(super) fn find_owner_pid<'a>(
    from: SocketAddr,
    to: SocketAddr,
    mut candidates: impl Iterator<Item = &'a u32>,
) -> Option<u32> {
    let inode = find_socket_inode(&std::fs::read_to_string("/proc/net/tcp").ok()?, from, to)?;
    let socket = format!("socket:[{inode}]");
    candidates.find(|pid| open_sockets(**pid).contains(&socket)).copied()
}

/// Finds the inode of a connection's socket in the contents of `/proc/net/tcp`.
fn find_socket_inode(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let (from, to) = (format_proc_address(from)?, format_proc_address(to)?);
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let found = fields.next()? == from && fields.next()? == to;
        // The inode follows the state, queue, timer, retransmission, user and timeout fields.
        let inode = fields.nth(6)?.parse().ok()?;
        (found && inode != 0).then_some(inode)
    })
}

/// Formats an IPv4 socket address as the kernel does: the address in native byte order, then the port, both
/// in hexadecimal.
fn format_proc_address(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
}

fn open_sockets(pid: u32) -> BTreeSet<String> {
    let Ok(entries) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return BTreeSet::new() };
    let links = entries.flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
    links
        .filter_map(|link| link.to_str().map(str::to_owned))
        .filter(|link| link.starts_with("socket:"))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connection_is_attributed_to_the_process_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (from, to) = (stream.local_addr().unwrap(), listener.local_addr().unwrap());
        let own_pid = std::process::id();
        assert_eq!(find_owner_pid(from, to, [1, own_pid].iter()), Some(own_pid));
        assert_eq!(find_owner_pid(from, to, [u32::MAX].iter()), None);
    }

    #[test]
    fn socket_lookup_matches_local_and_remote_address() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 11 1 0 100\n   \
            1: 0100007F:A000 0100007F:1F90 01 00000000:00000000 00:00000000 00000000     0        0 22 1 0 20\n   \
            2: 0100007F:A001 0100007F:1F90 06 00000000:00000000 00:00000000 00000000     0        0 0 1 0 20\n";
        let localhost = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(find_socket_inode(table, localhost(0xa000), localhost(8080)), Some(22));
        assert_eq!(find_socket_inode(table, localhost(0xa000), localhost(8081)), None);
        assert_eq!(
            find_socket_inode(table, localhost(0xa001), localhost(8080)),
            None,
            "a closed socket has no inode"
        );
    }
}
