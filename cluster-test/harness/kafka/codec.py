"""Encodes and decodes any version of any Kafka message as a dictionary."""

import struct
from io import BytesIO
from typing import Any
from uuid import UUID

from harness.kafka.definitions import Definition, Field, Message
from harness.kafka.error_codes import ERROR_NAMES

FORMATS = {
    "bool": ">?",
    "int8": ">b",
    "int16": ">h",
    "uint16": ">H",
    "int32": ">i",
    "int64": ">q",
    "float64": ">d",
}


def encode_varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + encode_varint(value >> 7)


def read_varint(source: BytesIO) -> int:
    byte = source.read(1)[0]
    return byte if byte < 0x80 else byte & 0x7F | read_varint(source) << 7


def read_number(source: BytesIO, layout: str) -> Any:
    return struct.unpack(layout, source.read(struct.calcsize(layout)))[0]


class Codec:
    """Fills in defaults, skips the fields of other versions, and decodes error codes to names."""

    def __init__(self, definition: Definition, version: int) -> None:
        self.fields = definition.fields
        self.version = version
        self.flexible = version in definition.flexible

    def encode(self, message: Message) -> bytes:
        return self._encode_struct(self.fields, message)

    def decode(self, source: BytesIO) -> Message:
        return self._read_struct(self.fields, source)

    def _encode_struct(self, fields: tuple[Field, ...], message: Message) -> bytes:
        if unknown := message.keys() - {field.name for field in fields}:
            raise ValueError(f"unknown fields {sorted(unknown)}; expected {[field.name for field in fields]}")
        parts, tagged = [], {}
        for field in fields:
            value = message.get(field.name, field.default)
            if self.version in field.tagged:
                if value != field.default:
                    tagged[field.tag] = self._encode_field(field, value)
            elif self.version in field.versions:
                parts.append(self._encode_field(field, value))
        if self.flexible:
            parts.append(encode_varint(len(tagged)))
            parts += [
                encode_varint(tag) + encode_varint(len(data)) + data for tag, data in sorted(tagged.items())
            ]
        return b"".join(parts)

    def _encode_length(self, value: Any, layout: str) -> bytes:
        length = -1 if value is None else len(value)
        return encode_varint(length + 1) if self.flexible else struct.pack(layout, length)

    def _encode_field(self, field: Field, value: Any) -> bytes:
        if value is None and self.version not in field.nullable:
            raise ValueError(f"{field.name} is not nullable in version {self.version}")
        if field.is_array:
            return self._encode_length(value, ">i") + b"".join(
                self._encode_value(field, item) for item in value or []
            )
        if field.fields and self.version in field.nullable:
            return b"\xff" if value is None else b"\x01" + self._encode_value(field, value)
        return self._encode_value(field, value)

    def _encode_value(self, field: Field, value: Any) -> bytes:
        if field.fields:
            return self._encode_struct(field.fields, value)
        if field.type in FORMATS:
            return struct.pack(FORMATS[field.type], value)
        if field.type == "uuid":
            return bytes(value.bytes)
        data = value.encode() if isinstance(value, str) else value
        return self._encode_length(data, ">h" if field.type == "string" else ">i") + (data or b"")

    def _read_struct(self, fields: tuple[Field, ...], source: BytesIO) -> Message:
        message, tagged = {}, {}
        for field in fields:
            if self.version in field.tagged:
                tagged[field.tag] = field
            elif self.version in field.versions:
                message[field.name] = self._read_field(field, source)
        for _ in range(read_varint(source) if self.flexible else 0):
            field = tagged[read_varint(source)]
            message[field.name] = self._read_field(field, BytesIO(source.read(read_varint(source))))
        return message

    def _read_length(self, source: BytesIO, layout: str) -> int:
        return read_varint(source) - 1 if self.flexible else int(read_number(source, layout))

    def _read_field(self, field: Field, source: BytesIO) -> Any:
        value: Any = None
        if field.is_array:
            if (length := self._read_length(source, ">i")) >= 0:
                value = [self._read_value(field, source) for _ in range(length)]
        elif not (field.fields and self.version in field.nullable) or read_number(source, ">b") >= 0:
            value = self._read_value(field, source)
        if value is None and self.version not in field.nullable:
            raise ValueError(
                f"received null for {field.name}, which is not nullable in version {self.version}"
            )
        return ERROR_NAMES[value] if field.name.endswith("ErrorCode") else value

    def _read_value(self, field: Field, source: BytesIO) -> Any:
        if field.fields:
            return self._read_struct(field.fields, source)
        if field.type in FORMATS:
            return read_number(source, FORMATS[field.type])
        if field.type == "uuid":
            return UUID(bytes=source.read(16))
        length = self._read_length(source, ">h" if field.type == "string" else ">i")
        if length < 0:
            return None
        return source.read(length).decode() if field.type == "string" else source.read(length)
