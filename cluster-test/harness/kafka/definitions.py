"""Kafka's message definitions, read from the kafka-clients jar."""

import json
import re
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import UUID

Message = dict[str, Any]
ZERO_UUID = UUID(int=0)


@dataclass(frozen=True)
class Field:
    name: str
    type: str  # The element type if the field is an array.
    is_array: bool
    versions: range
    nullable: range
    tagged: range
    tag: int
    default: Any
    entity: str
    fields: tuple[Field, ...]


@dataclass(frozen=True)
class Definition:
    api_key: int
    versions: range
    flexible: range
    fields: tuple[Field, ...]


def parse_versions(text: str) -> range:
    if text == "none":
        return range(0)
    if text.endswith("+"):
        return range(int(text[:-1]), 1 << 15)
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def parse_default(kind: str, text: str) -> Any:
    if text == "null":
        return None
    if kind.startswith("[]"):
        return []
    if kind.startswith(("int", "uint")):
        return int(text or "0", 0)
    defaults = {
        "bool": text.lower() == "true",
        "string": text,
        "bytes": b"",
        "records": None,
        "uuid": ZERO_UUID,
    }
    return float(text or 0) if kind == "float64" else defaults.get(kind, {})


def parse_field(spec: Message, structs: Message) -> Field:
    kind = spec["type"].removeprefix("[]")
    return Field(
        name=spec["name"],
        type=kind,
        is_array=kind != spec["type"],
        versions=parse_versions(spec.get("versions") or spec["taggedVersions"]),
        nullable=parse_versions(spec.get("nullableVersions", "none")),
        tagged=parse_versions(spec.get("taggedVersions", "none")),
        tag=int(spec.get("tag", -1)),
        default=parse_default(spec["type"], str(spec.get("default", ""))),
        entity=spec.get("entityType", ""),
        fields=tuple(parse_field(child, structs) for child in spec.get("fields") or structs.get(kind, [])),
    )


def load_definitions(jar: Path) -> dict[str, Definition]:
    """Returns the definitions by name, such as `FetchRequest` or `ConsumerProtocolSubscription`."""
    definitions = {}
    with zipfile.ZipFile(jar) as archive:
        for path in archive.namelist():
            if path.startswith("common/message/") and path.endswith(".json"):
                spec = json.loads(re.sub(r"(?m)^\s*//.*$", "", archive.read(path).decode()))
                structs = {struct["name"]: struct["fields"] for struct in spec.get("commonStructs", [])}
                versions = parse_versions(spec["validVersions"])
                definitions[spec["name"]] = Definition(
                    api_key=spec.get("apiKey", -1),
                    versions=versions[:-1] if spec.get("latestVersionUnstable") else versions,
                    flexible=parse_versions(spec.get("flexibleVersions", "none")),
                    fields=tuple(parse_field(field, structs) for field in spec.get("fields", [])),
                )
    return definitions
