"""Reserves ports for tests that share a network namespace."""

import atexit
import random
import socket

# broker/local/src/supervise/port_reservation.rs defines these blocks of ports and explains the protocol.
FIRST_PORT = 10_300
PORTS_PER_BLOCK = 10
BLOCK_COUNT = 270


def free_ports(count: int) -> list[int]:
    """Return loopback TCP ports on which nothing is listening, and reserve them until this process exits."""
    ports: list[int] = []
    for block in random.sample(range(BLOCK_COUNT), BLOCK_COUNT):
        first = FIRST_PORT + block * PORTS_PER_BLOCK
        lock = socket.socket(type=socket.SOCK_DGRAM)
        if not try_bind(lock, first):
            lock.close()
            continue
        atexit.register(lock.close)
        for port in range(first, first + PORTS_PER_BLOCK):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if try_bind(probe, port):
                    ports.append(port)
        if len(ports) >= count:
            return ports[:count]
    raise RuntimeError("not enough free ports")


def try_bind(sock: socket.socket, port: int) -> bool:
    """Bind the socket to a loopback port, and return whether that succeeded."""
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True
