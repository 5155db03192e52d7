"""Tests the port reservation of the cluster harness."""

import socket
import unittest

from harness.ports import free_ports


class FreePortsTest(unittest.TestCase):
    """Tests of `free_ports`."""

    def test_ports_are_distinct_and_reserved(self) -> None:
        """A server can bind each port, but no other reservation can lock its block."""
        ports = free_ports(12) + free_ports(3)
        self.assertEqual(len(set(ports)), 15)
        for port in ports:
            self.assertIn(port, range(10_300, 13_000))
            with socket.socket(type=socket.SOCK_DGRAM) as lock, self.assertRaises(OSError):
                lock.bind(("127.0.0.1", port - port % 10))
            socket.create_server(("127.0.0.1", port)).close()
