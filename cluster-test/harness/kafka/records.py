"""Builds and reads uncompressed record batches."""

import struct
from collections.abc import Sequence
from io import BytesIO

from harness.kafka.codec import encode_varint, read_varint
from harness.kafka.definitions import Message

TRANSACTIONAL, CONTROL = 0x10, 0x20
# Constant, so that transcripts are reproducible. `Session.create_topic` disables retention.
TIMESTAMP_MS = 1_700_000_000_000
_HEADER = struct.Struct(">qiibIhiqqqhii")


def _crc_table_entry(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


_CRC_TABLE = [_crc_table_entry(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def _encode_signed(value: int) -> bytes:
    return encode_varint(value << 1 ^ value >> 63)


def _encode_bytes(data: bytes | None) -> bytes:
    return _encode_signed(-1) if data is None else _encode_signed(len(data)) + data


def _read_signed(source: BytesIO) -> int:
    value = read_varint(source)
    return value >> 1 ^ -(value & 1)


def _read_bytes(source: BytesIO) -> bytes | None:
    length = _read_signed(source)
    return None if length < 0 else source.read(length)


def build_batch(
    values: Sequence[bytes | None],
    *,
    key: bytes | None = None,
    keys: Sequence[bytes | None] = (),
    timestamp: int = TIMESTAMP_MS,
    producer_id: int = -1,
    epoch: int = -1,
    sequence: int = -1,
    attributes: int = 0,
) -> bytes:
    """Returns a batch in which record `i` has the timestamp `timestamp + i`. `keys` overrides `key`."""
    last = len(values) - 1
    body = struct.pack(
        ">hiqqqhii", attributes, last, timestamp, timestamp + last, producer_id, epoch, sequence, last + 1
    )
    for index, value in enumerate(values):
        body += _encode_bytes(
            b"\0"
            + 2 * _encode_signed(index)
            + _encode_bytes(keys[index] if keys else key)
            + _encode_bytes(value)
            + b"\0"
        )
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body


def read_records(data: bytes | None) -> list[Message]:
    """Returns the records and transaction markers. Like a client, it ignores a truncated last batch."""
    source, records = BytesIO(data or b""), list[Message]()
    while len(header := source.read(_HEADER.size)) == _HEADER.size:
        base_offset, length, _, _, _, attributes, *_, count = _HEADER.unpack(header)
        size = length + 12 - _HEADER.size
        if len(payload := source.read(size)) < size:
            break
        if attributes & 7:
            records.append({"Offset": base_offset, "Compression": attributes & 7, "Count": count})
            continue
        body = BytesIO(payload)
        for _ in range(count):
            record = BytesIO((_read_bytes(body) or b"")[1:])
            _read_signed(record)
            offset, key, value = base_offset + _read_signed(record), _read_bytes(record), _read_bytes(record)
            if attributes & CONTROL:
                records.append({"Offset": offset, "Marker": "commit" if key == b"\0\0\0\1" else "abort"})
            else:
                records.append({"Offset": offset, "Key": key, "Value": value})
    return records
