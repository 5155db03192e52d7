"""Encodes record batches in Kafka's v2 format, which idempotent producers must use."""

import struct
import time
from collections.abc import Sequence
from typing import NamedTuple


class Message(NamedTuple):
    """The key and value of a record to produce."""

    key: bytes | None
    value: bytes | None


def encode_batch(messages: Sequence[Message], producer_id: int, epoch: int, sequence: int) -> bytes:
    """Encode one uncompressed batch. `sequence` is the sequence number of its first record."""
    now_ms = int(time.time() * 1000)
    last_delta, count = len(messages) - 1, len(messages)
    header = struct.pack(">hiqqqhii", 0, last_delta, now_ms, now_ms, producer_id, epoch, sequence, count)
    checksummed = header + b"".join(
        _encode_record(offset_delta, message) for offset_delta, message in enumerate(messages)
    )
    # The broker overwrites the base offset (0) and the leader epoch (-1). The length field counts the bytes
    # that follow it.
    return struct.pack(">qiibI", 0, 9 + len(checksummed), -1, 2, _crc32c(checksummed)) + checksummed


def partition_of(key: bytes, partitions: int) -> int:
    """Choose a key's partition by its murmur2 hash, like the brokers, the Rust SDK and Kafka clients."""
    factor, mask = 0x5BD1E995, 0xFFFFFFFF
    value = 0x9747B28C ^ len(key)
    aligned_length = len(key) // 4 * 4
    for (word,) in struct.iter_unpack("<I", key[:aligned_length]):
        mixed = word * factor & mask
        mixed = (mixed ^ mixed >> 24) * factor & mask
        value = value * factor & mask ^ mixed
    if key[aligned_length:]:
        value = (value ^ int.from_bytes(key[aligned_length:], "little")) * factor & mask
    value = (value ^ value >> 13) * factor & mask
    return ((value ^ value >> 15) & 0x7FFFFFFF) % partitions


def _encode_record(offset_delta: int, message: Message) -> bytes:
    # Attributes, timestamp delta, offset delta, key, value and header count (0).
    body = (
        b"\0"
        + _varint(0)
        + _varint(offset_delta)
        + _length_prefixed(message.key)
        + _length_prefixed(message.value)
        + _varint(0)
    )
    return _varint(len(body)) + body


def _length_prefixed(data: bytes | None) -> bytes:
    return _varint(-1) if data is None else _varint(len(data)) + data


def _varint(number: int) -> bytes:
    """Encode a signed integer as a zigzag varint, as in Protocol Buffers."""
    number = number << 1 ^ number >> 63
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _crc32c(data: bytes) -> int:
    """Compute the CRC-32C. This pure Python version is slow; use a native package for high throughput."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def _crc_table_entry(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


_CRC_TABLE = [_crc_table_entry(byte) for byte in range(256)]
