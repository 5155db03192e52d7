"""The limits of docs/schema-formats.md, except for the size of the whole registry."""

import json
import struct
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

from harness.cluster import Document
from harness.kafka.codec import encode_varint
from harness.kafka.records import build_batch
from limit_cluster import MIB, LimitCluster, Steps, assert_equal, rejected

DRAFT = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
subjects = (f"subject-{number}" for number in count())

Boundary = tuple[int, Callable[[int], Document], str]
"""A limit, a function that builds a schema of a given size, and the error above the limit."""


def schema(kind: str, content: Any, references: Sequence[Document] = ()) -> Document:
    text = content if kind == "PROTOBUF" else json.dumps(content, separators=(",", ":"))
    return {"schemaType": kind, "schema": text, "references": references}


def register(cluster: LimitCluster, body: Document, subject: str = "") -> int:
    return int(cluster.rest("POST", f"/subjects/{subject or next(subjects)}/versions", **body)["id"])


def add_reference(cluster: LimitCluster, body: Document) -> Document:
    register(cluster, body, subject := next(subjects))
    return {"name": subject, "subject": subject, "version": 1}


def check_boundaries(cluster: LimitCluster, *boundaries: Boundary) -> Steps:
    names = [next(subjects) for _ in boundaries]
    ids = [
        register(cluster, build(limit), name)
        for name, (limit, build, _) in zip(names, boundaries, strict=True)
    ]
    yield
    for name, schema_id, (limit, build, error) in zip(names, ids, boundaries, strict=True):
        assert_equal(cluster.rest("POST", f"/subjects/{name}", **build(limit))["id"], schema_id)
        with rejected(error):
            register(cluster, build(limit + 1))


def nest(levels: int, inner: Any, wrap: Callable[[Any], Any]) -> Any:
    for _ in range(levels):
        inner = wrap(inner)
    return inner


def record(name: str, fields: int) -> Document:
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": f"f{index}", "type": "int"} for index in range(fields)],
    }


def validated_topic(cluster: LimitCluster, body: Document) -> tuple[str, bytes]:
    """Returns a topic with `full` validation, and the prefix of its values."""
    topic = cluster.create_topic(next(subjects), value_schema_validation="full", max_batch_bytes="11MiB")
    return topic, struct.pack(">bi", 0, register(cluster, body, f"{topic}-value"))


def incompatibilities(cluster: LimitCluster, subject: str, body: Document) -> list[str]:
    return list(
        cluster.rest("POST", f"/compatibility/subjects/{subject}/versions?verbose=true", **body)["messages"]
    )


# Limit: Schema text
def schema_text(cluster: LimitCluster) -> Steps:
    def of_size(size: int, references: Sequence[Document] = ()) -> Document:
        return schema("JSON", {"title": "x" * (size - len('{"title":""}'))}, references)

    references = [add_reference(cluster, of_size(1_000_000)) for _ in range(4)]
    yield from check_boundaries(
        cluster,
        (MIB, of_size, "1048576"),
        (4 * MIB, lambda size: of_size(size - 4_000_000, references), "4194304|4 MiB"),
    )


# Limit: Direct and transitive references
def schema_references(cluster: LimitCluster) -> Steps:
    leaves = [add_reference(cluster, schema("JSON", {"const": number})) for number in range(1001)]
    parent = add_reference(cluster, schema("JSON", {}, leaves[:500]))

    def using(references: list[Document]) -> Document:
        return schema("JSON", {"anyOf": [{"$ref": used["name"]} for used in references]}, references)

    yield from check_boundaries(
        cluster,
        (1000, lambda size: using(leaves[:size]), "at most 1000"),
        (1000, lambda size: using([parent, *leaves[500 : size - 1]]), "at most 1000"),
    )


# Limit: Subject name
def subject_name(cluster: LimitCluster) -> Steps:
    schema_id = register(cluster, schema("AVRO", "int"), "s" * 512)
    yield
    assert_equal(cluster.rest("GET", f"/subjects/{'s' * 512}/versions/1")["id"], schema_id)
    with rejected("512"):
        register(cluster, schema("AVRO", "int"), "s" * 513)


# Limit: Reference name
# Limit: Full name in Avro or Protobuf
def schema_names(cluster: LimitCluster) -> Steps:
    used = add_reference(cluster, schema("JSON", {}))
    yield from check_boundaries(
        cluster,
        (256, lambda size: schema("JSON", {"$ref": "r" * size}, [used | {"name": "r" * size}]), "256"),
        (512, lambda size: schema("AVRO", record("p.".ljust(size, "N"), 1)), "512 bytes"),
        (512, lambda size: schema("PROTOBUF", f"package p; message {'N' * (size - 2)} {{}}"), "512 bytes"),
        (512, lambda size: schema("PROTOBUF", f"message {'N' * size} {{}}"), "512 bytes"),
    )


# Limit: Fields, types, enum values and subschemas, including those of references
def schema_elements(cluster: LimitCluster) -> Steps:
    def protobuf(size: int) -> Document:
        # The file and the enum count too.
        return schema(
            "PROTOBUF", "enum E {\n" + "".join(f"V{number}={number};\n" for number in range(size - 2)) + "}"
        )

    def properties(size: int) -> Document:
        return {"anyOf": [{}], "properties": {str(number): {} for number in range(size - 2)}}

    used = add_reference(cluster, schema("JSON", properties(25_000)))
    yield from check_boundaries(
        cluster,
        (
            50_000,
            lambda size: schema(
                "AVRO", {"type": "enum", "name": "E", "symbols": [f"S{number}" for number in range(size - 1)]}
            ),
            "50000",
        ),
        (50_000, protobuf, "50000"),
        (
            50_000,
            lambda size: schema("JSON", DRAFT | properties(size - 25_000) | {"$ref": used["name"]}, [used]),
            "50000",
        ),
    )


# Limit: Nesting of a schema
def schema_nesting(cluster: LimitCluster) -> Steps:
    def arrays(levels: int, inner: Any) -> Any:
        return nest(levels, inner, lambda items: {"type": "array", "items": items})

    yield from check_boundaries(
        cluster,
        (127, lambda size: schema("AVRO", arrays(size, "int")), "recursion limit"),
        (127, lambda size: schema("JSON", arrays(size, True)), "recursion limit"),
        (31, lambda size: schema("PROTOBUF", "message M {" * size + "}" * size), "nest"),
    )


# Limit: Distinct regular expressions in a JSON Schema
# Limit: Uses of `$dynamicAnchor` and `$recursiveAnchor`
def json_keywords(cluster: LimitCluster) -> Steps:
    def repeat(keyword: str, size: int) -> Document:
        return schema("JSON", DRAFT | {"anyOf": [{keyword: f"a{number}"} for number in range(size)]})

    yield from check_boundaries(
        cluster,
        (1000, lambda size: repeat("pattern", size), "1000 different patterns"),
        (4, lambda size: repeat("$dynamicAnchor", size), "4 uses"),
    )


# Limit: Subschemas in a JSON Schema. A subschema counts again for each different path of documents or `$id`s through which it is reached.  # noqa: E501
def json_paths(cluster: LimitCluster) -> Steps:
    def build(size: int) -> Document:
        # Each of 99 properties reaches the 999 shared subschemas through its own `$id`.
        shared = {"$id": "urn:shared", "anyOf": [{}] * 998}
        paths = {f"p{number}": {"$id": f"urn:p{number}", "$ref": "urn:shared"} for number in range(99)}
        padding: Document = {str(number): {} for number in range(size - 100_000)}
        return schema("JSON", DRAFT | {"properties": paths | padding | {"shared": shared}})

    yield from check_boundaries(cluster, (100_000, build, "100000 subschemas when"))


# Limit: Subschemas that apply to one value through `$ref`, `allOf` and the like
def json_expansion(cluster: LimitCluster) -> Steps:
    def wide(size: int) -> Document:
        uses, padding = divmod(size - 1, 1000)
        return schema(
            "JSON",
            {"$defs": {"a": {"anyOf": [{}] * 998}}, "allOf": [{"$ref": "#/$defs/a"}] * uses + [{}] * padding},
        )

    yield from check_boundaries(
        cluster,
        (100_000, wide, "100000 subschemas for one value"),
        (
            100,
            lambda size: schema("JSON", nest(size - 1, {}, lambda inner: {"not": inner})),
            "more than 100 subschemas",
        ),
    )
    with rejected("cycle"):
        register(cluster, schema("JSON", {"allOf": [{"$ref": "#"}]}))


def check_payloads(cluster: LimitCluster, error: str, *cases: tuple[Document, bytes, bytes]) -> Steps:
    """Each case has a schema, a payload at the limit, and a payload beyond it."""
    topics = [validated_topic(cluster, body) for body, _, _ in cases]
    yield
    for (topic, prefix), (_, largest, beyond) in zip(topics, cases, strict=True):
        offset = cluster.kafka.produce(topic, build_batch([prefix + largest]))
        assert is_decoded(cluster, topic, offset), f"{largest[:20]!r} is valid, but cannot be decoded"
        with rejected(error):
            cluster.kafka.produce(topic, build_batch([prefix + beyond]))


def is_decoded(cluster: LimitCluster, topic: str, offset: int) -> bool:
    [message] = cluster.rest("GET", f"topics/{topic}/messages?from={offset}&limit=1&wait=20s&decode=true")[
        "messages"
    ]
    return message.get("value_json") is not None


# Limit: Nesting of a payload
def payload_nesting(cluster: LimitCluster) -> Steps:
    def protobuf(levels: int) -> bytes:
        return b"\0" + bytes(nest(levels - 1, b"", lambda inner: b"\x0a" + encode_varint(len(inner)) + inner))

    avro = {"type": "record", "name": "R", "fields": [{"name": "next", "type": ["null", "R"]}]}
    yield from check_payloads(
        cluster,
        "more than 100 levels",
        (schema("JSON", {"items": {"$ref": "#"}}), b"[" * 100 + b"]" * 100, b"[" * 101 + b"]" * 101),
        (schema("AVRO", avro), b"\2" * 99 + b"\0", b"\2" * 100 + b"\0"),
        (schema("PROTOBUF", "message M { optional M next = 1; }"), protobuf(100), protobuf(101)),
    )


# Limit: Values in an Avro or Protobuf payload
def payload_values(cluster: LimitCluster) -> Steps:
    def nulls(number: int, padding: int) -> bytes:
        return encode_varint(2 * number) + b"\0" + encode_varint(2 * padding) + b"x" * padding

    fields = [
        {"name": "nulls", "type": {"type": "array", "items": "null"}},
        {"name": "padding", "type": "string"},
    ]
    body = schema("AVRO", {"type": "record", "name": "R", "fields": fields})
    topic, prefix = validated_topic(cluster, body)
    yield from check_payloads(
        cluster,
        "too many values",
        (body, nulls(4000, 0), nulls(4200, 0)),
        (body, nulls(20_000, 1000), nulls(20_300, 1000)),
    )
    offsets = [
        cluster.kafka.produce(topic, build_batch([prefix + nulls(number, 70_000)]))
        for number in (1_000_000, 1_050_000)
    ]
    assert_equal([is_decoded(cluster, topic, offset) for offset in offsets], [True, False])

    def encode(number: int) -> None:
        cluster.rest(
            "POST",
            "messages",
            topic=topic,
            schema=f"{topic}-value",
            value={"nulls": [None] * number, "padding": "x" * 70_000},
        )

    encode(1_000_000)
    with rejected("too many values"):
        encode(1_050_000)


# Limit: Evaluation steps to validate one JSON document
def validation_steps(cluster: LimitCluster) -> Steps:
    def case(steps_per_item: int) -> tuple[Document, bytes, bytes]:
        # Each item counts as one byte, and takes one step to reach.
        items = 200_000 // (steps_per_item - 100)
        body = schema("JSON", {"items": {"allOf": [{"minimum": 0}] * (steps_per_item - 1)}})
        return body, json.dumps([0] * items).encode(), json.dumps([0] * (items + 2)).encode()

    yield from check_payloads(cluster, "too many steps", case(200), case(2100))


# Limit: Time for the `full` validation of one produce request
def validation_time(cluster: LimitCluster) -> Steps:
    body = {"$defs": {"a": {"allOf": [{"minimum": 0}] * 300}}, "allOf": [{"$ref": "#/$defs/a"}] * 300}
    topic, prefix = validated_topic(cluster, schema("JSON", body))
    yield
    batch = build_batch([prefix + b"1"] * 10)
    cluster.kafka.produce(topic, batch)
    # Each record takes 90,000 steps, so validating all of them would take minutes.
    with rejected("MESSAGE_TOO_LARGE.*more than 10 s"):
        cluster.kafka.produce(topic, batch * 40_000)


def avro_union(branches: int, doc: str = "") -> Document:
    return schema(
        "AVRO", [{"type": "fixed", "name": f"F{number}", "size": 1, "doc": doc} for number in range(branches)]
    )


# Limit: Steps of a compatibility check
# Limit: Incompatibilities that one compatibility check reports
def compatibility_check(cluster: LimitCluster) -> Steps:
    register(cluster, avro_union(800), "union")
    register(cluster, schema("AVRO", record("R", 0)), "record")
    yield
    # Each of the writer's 800 branches takes one step, and one for each of the reader's branches.
    assert_equal(incompatibilities(cluster, "union", avro_union(1249)), [])
    assert "too complex" in incompatibilities(cluster, "union", avro_union(1250))[0]
    for fields, expected in [(49, 49), (50, 50), (51, 50)]:
        reasons = incompatibilities(cluster, "record", schema("AVRO", record("R", fields)))
        assert_equal(sum("default" in reason for reason in reasons), expected)


# Limit: Time to check a new schema's compatibility with all versions
def compatibility_time(cluster: LimitCluster) -> Steps:
    yield
    new, versions = avro_union(15_000), count()
    # The history grows until the check exceeds the limit, whatever the speed of the machine.
    with rejected("took more than 10 s"):
        for added in (2, 1000, 3000, 12_000):
            cluster.rest("PUT", "/config/history", compatibility="NONE")
            for _ in range(added):
                register(cluster, avro_union(66, str(next(versions))), "history")
            cluster.rest("PUT", "/config/history", compatibility="BACKWARD_TRANSITIVE")
            assert_equal(incompatibilities(cluster, "history", new), [])


CASES = [
    schema_text,
    schema_references,
    subject_name,
    schema_names,
    schema_elements,
    schema_nesting,
    json_keywords,
    json_paths,
    json_expansion,
    payload_nesting,
    payload_values,
    validation_steps,
    validation_time,
    compatibility_check,
    compatibility_time,
]
