"""Describing, altering and listing the configs of topics and brokers, and the effects of topic configs."""

import time

from harness.kafka.definitions import Message
from harness.kafka.records import build_batch
from session import Session

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
SOURCE_TOPIC = 1
LONG_MAX = str(2**63 - 1)
NUMBERS = ("-3", "-2", "-1", "0", "1", " 4 ", "10", "18", "23", "2147483647", "2147483648", LONG_MAX, "", "x")
BOOLEANS = ("true", "FALSE", "false", "1", "")
# The values for which Altair differs are in the scripts.
VALUES: dict[str, tuple[str, ...]] = {
    "cleanup.policy": ("", "compact", "delete", "compact,delete", "delete,compact", "delete,delete", "x"),
    "compression.type": ("producer", "zstd", "uncompressed", "none", ""),
    "max.message.bytes": ("-1", "0", "100", "10485760", "10485772", "2147483648"),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "x"),
    "min.cleanable.dirty.ratio": ("-0.1", "0.0", "0.25", "1.0", "1.1"),
    "min.insync.replicas": ("0", "1", "2", "3"),
    "retention.bytes": NUMBERS[2:],
    "segment.bytes": ("14", "1048576", "2147483647", "2147483648"),
    "unknown.config": ("1",),
}
VALUES |= dict.fromkeys(("remote.storage.enable", "unclean.leader.election.enable"), BOOLEANS[1:])
VALUES |= dict.fromkeys(("errors.deadletterqueue.group.enable", "preallocate"), BOOLEANS)
VALUES |= dict.fromkeys(("remote.log.copy.disable", "remote.log.delete.on.disable"), BOOLEANS)
NUMERIC_CONFIGS = """
    compression.gzip.level compression.lz4.level compression.zstd.level delete.retention.ms flush.messages
    file.delete.delay.ms flush.ms index.interval.bytes local.retention.bytes local.retention.ms retention.ms
    max.compaction.lag.ms max.decompressed.message.bytes message.timestamp.after.max.ms remote.copy.lag.ms
    message.timestamp.before.max.ms min.compaction.lag.ms remote.copy.lag.bytes segment.index.bytes
    segment.jitter.ms segment.ms
"""
VALUES |= dict.fromkeys(NUMERIC_CONFIGS.split(), NUMBERS)
BROKER_CONFIGS = """
    advertised.listeners auto.create.topics.enable broker.id broker.rack compression.type delete.topic.enable
    default.replication.factor listener.security.protocol.map listeners log.cleaner.delete.retention.ms
    log.cleanup.policy log.dirs log.message.timestamp.type log.retention.bytes log.retention.hours
    log.retention.ms log.segment.bytes message.max.bytes min.insync.replicas num.partitions num.io.threads
    offsets.retention.minutes transaction.max.timeout.ms unclean.leader.election.enable
"""


def resource(name: str, kind: int = TOPIC) -> Message:
    return {"ResourceType": kind, "ResourceName": name}


def describe_request(name: str, kind: int = TOPIC, keys: list[str] | None = None) -> Message:
    return {"Resources": [resource(name, kind) | {"ConfigurationKeys": keys}]}


def overrides(result: Message) -> Message:
    configs = result.get("Configs") or []
    values = {config["Name"]: config["Value"] for config in configs if config["ConfigSource"] == SOURCE_TOPIC}
    return {"ErrorCode": result["ErrorCode"], "Overrides": dict(sorted(values.items()))}


def describe(s: Session, name: str) -> None:
    s.send(
        "DescribeConfigs",
        describe_request(name),
        s.version("DescribeConfigs"),
        view=lambda response: overrides(response["Results"][0]),
    )


def create(s: Session, name: str, configs: list[Message], *, dry_run: bool = False) -> None:
    topic = {"Name": name, "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
    s.send(
        "CreateTopics",
        {"Topics": [topic], "validateOnly": dry_run},
        view=lambda response: overrides(response["Topics"][0]),
    )


def set_config(s: Session, target: Message, name: str, value: str, *, dry_run: bool = False) -> None:
    resources = [target | {"Configs": [{"Name": name, "Value": value}]}]
    s.send("IncrementalAlterConfigs", {"Resources": resources, "ValidateOnly": dry_run})


def pick_configs(s: Session) -> list[Message]:
    names = ["cleanup.policy" if s.chance(0.2) else s.pick(*VALUES) for _ in range(s.pick(0, 1, 1, 1, 2))]
    return [{"Name": name, "Value": s.pick(*VALUES[name])} for name in names]


def generate(s: Session) -> None:
    topic, _ = s.create_topic("t")
    for _ in range(8):
        configs = pick_configs(s)
        if s.chance(0.25):
            create(s, s.name("new"), configs, dry_run=True)
            continue
        api = s.pick("AlterConfigs", "IncrementalAlterConfigs", "IncrementalAlterConfigs")
        for config in configs if api == "IncrementalAlterConfigs" else []:
            is_edit = s.chance(0.6 if config["Name"] == "cleanup.policy" else 0.05)
            config["ConfigOperation"] = s.pick(APPEND, SUBTRACT) if is_edit else s.pick(SET, SET, SET, DELETE)
        others = [resource(s.name("missing")), resource(s.name("in valid"))]
        if api == "AlterConfigs":  # Kafka does not respond to this API if the request is malformed.
            configs = list({config["Name"]: config for config in configs}.values())
        else:
            others += [resource(topic), resource(topic, 0)]
        resources = [resource(topic) | {"Configs": configs}]
        if s.chance(0.2):
            resources.append(s.pick(*others) | {"Configs": [{"Name": "segment.ms", "Value": "1000"}]})
        s.send(api, {"Resources": resources, "ValidateOnly": s.chance(0.15)}, s.version(api))
        describe(s, topic if s.chance(0.9) else s.name(s.pick("missing", "in valid")))


def script_described_configs_round_trip(s: Session) -> None:
    create(s, s.name("t"), [])
    configs = s.send("DescribeConfigs", describe_request(s.name("t")))["Results"][0]["Configs"]
    values = {config["Name"]: config["Value"] for config in configs}
    copy, _ = s.create_topic("copy", configs=values)
    copied = s.call("DescribeConfigs", describe_request(copy))["Results"][0]["Configs"]
    s.observe("changed", [config["Name"] for config in copied if config["Value"] != values[config["Name"]]])
    s.send(
        "DescribeConfigs",
        describe_request(copy, keys=["segment.bytes", "unknown"]) | {"IncludeSynonyms": True},
    )


def script_different_ranges(s: Session) -> None:
    for name, value in (
        ("max.message.bytes", "11534337"),
        ("min.insync.replicas", "8"),
        ("unclean.leader.election.enable", "true"),
        ("retention.bytes", "-2"),
        ("leader.replication.throttled.replicas", "0:1"),
        ("segment.bytes", "65536"),
        ("retention.ms", "7d"),
        ("retention.ms", None),
        ("message.format.version", "3.0"),
    ):
        create(s, s.name("t"), [{"Name": name, "Value": value}], dry_run=True)


def script_subtract_with_space(s: Session) -> None:
    topic, _ = s.create_topic("t")
    change = {"Name": "cleanup.policy", "ConfigOperation": SUBTRACT, "Value": "compact, delete"}
    s.send("IncrementalAlterConfigs", {"Resources": [resource(topic) | {"Configs": [change]}]})
    describe(s, topic)


def script_repeated_config(s: Session) -> None:
    create(s, s.name("t"), [{"Name": "preallocate", "Value": value} for value in ("", "true")], dry_run=True)


def script_effects(s: Session) -> None:
    hour_ms, now_ms = 3_600_000, int(time.time() * 1000)
    limits = {f"message.timestamp.{side}.max.ms": str(hour_ms) for side in ("before", "after")}
    limits |= {"min.insync.replicas": "2", "max.message.bytes": "100", "cleanup.policy": ""}
    topic, _ = s.create_topic("t", configs=limits)
    for timestamp, size in (
        (now_ms, 1),
        (-1, 1),
        (now_ms - 2 * hour_ms, 1),
        (now_ms + 2 * hour_ms, 1),
        (now_ms, 100),
    ):
        data = [{"Index": 0, "Records": build_batch([b"x" * size], timestamp=timestamp)}]
        s.send(
            "Produce",
            {"Acks": -1, "TimeoutMs": 60_000, "TopicData": [{"Name": topic, "PartitionData": data}]},
            9,
        )
    deletion = {"Name": topic, "Partitions": [{"PartitionIndex": 0, "Offset": 1}]}
    s.send("DeleteRecords", {"Topics": [deletion], "TimeoutMs": 60_000})
    for enabled in "true", "false":
        set_config(s, resource(topic), "errors.deadletterqueue.group.enable", enabled)
        set_config(
            s, resource(s.name(enabled), GROUP), "errors.deadletterqueue.topic.name", topic, dry_run=True
        )


def script_brokers(s: Session) -> None:
    for name in "1", "7", "x":
        request = describe_request(name, BROKER, BROKER_CONFIGS.split())
        # The values and their sources depend on each broker's configuration file.
        s.send("DescribeConfigs", request, ignore=["Value", "ConfigSource"])
        set_config(s, resource(name, BROKER), "leader.replication.throttled.rate", "1000000", dry_run=True)
    set_config(s, resource("1", BROKER), "log.retention.ms", "1000000", dry_run=True)


def script_list_resources(s: Session) -> None:
    def own_resources(response: Message) -> Message:
        found = [(item["ResourceType"], item["ResourceName"]) for item in response["ConfigResources"]]
        own = {f"type {kind}": name for kind, name in sorted(found) if s.prefix in name or name == "1"}
        return {"ErrorCode": response["ErrorCode"], **own}

    s.create_topic("t")
    set_config(s, resource(s.name("g"), GROUP), "share.auto.offset.reset", "earliest")
    for types in [], [TOPIC, TOPIC], [BROKER, GROUP], [BROKER_LOGGER, CLIENT_METRICS], [TOPIC, 3]:
        s.send("ListConfigResources", {"ResourceTypes": types}, view=own_resources)
    s.send("ListConfigResources", {}, 0)
    s.send("AlterConfigs", {"Resources": [resource(s.name("g"), GROUP)]})


def script_null_value(s: Session) -> None:
    target = resource(s.create_topic("t")[0]) | {"Configs": [{"Name": "retention.ms", "Value": None}]}
    for api in "IncrementalAlterConfigs", "AlterConfigs":
        s.send(api, {"Resources": [target]})


def script_canonical_values(s: Session) -> None:
    create(s, s.name("t"), [{"Name": "cleanup.policy", "Value": "compact, delete"}], dry_run=True)
