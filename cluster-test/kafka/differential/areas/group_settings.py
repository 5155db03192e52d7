"""Describes and changes the settings of groups."""

from areas._group_admin import APPEND, DELETE, GROUP_RESOURCE, SET, SUBTRACT, alter_settings
from session import Session

# The boundaries of the values that both brokers accept.
VALID = {
    "consumer.session.timeout.ms": ["45000", "60000"],
    "consumer.heartbeat.interval.ms": ["5000", "9999"],
    "consumer.assignment.interval.ms": ["0", "15000"],
    "consumer.assignor.offload.enable": ["true", "FALSE"],
    "share.auto.offset.reset": ["earliest", "latest", " earliest "],
    "share.record.lock.duration.ms": ["1000", "60000"],
    "share.delivery.count.limit": ["2", "10", "+3"],
    "share.isolation.level": ["read_committed"],
    "share.partition.max.record.locks": ["100", "4000"],
    "share.renew.acknowledge.enable": ["true", "false"],
    "share.session.timeout.ms": ["45000", "60000"],
    "share.heartbeat.interval.ms": ["5000", "15000"],
    "share.assignment.interval.ms": ["0", "15000"],
    "share.assignor.offload.enable": ["true", "false"],
    "errors.deadletterqueue.copy.record.enable": ["true"],
}
INVALID = ["", "nonsense", "-2", "1.5", "4294967296"]


def describe(s: Session, group: str, names: list[str] | None) -> dict[str, str]:
    resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": group, "ConfigurationKeys": names}
    response = s.send("DescribeConfigs", {"Resources": [resource]}, s.version("DescribeConfigs"))
    return {config["Name"]: config["Value"] for config in response["Results"][0]["Configs"]}


def generate(s: Session) -> None:
    group, names = s.name("g"), [s.pick(*VALID) for _ in range(4)]
    for _ in range(8):
        chosen = [s.pick(*names) for _ in range(s.pick(1, 1, 2))]
        values = {name: s.pick(*(INVALID if s.chance(0.2) else VALID[name])) for name in chosen}
        if s.chance(0.1):
            values["share.nonsense"] = "1"
        target, dry_run = "" if s.chance(0.05) else group, s.chance(0.15)
        if s.chance(0.2):
            configs = [{"Name": name, "Value": value} for name, value in values.items()]
            resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": target, "Configs": configs}
            s.send(
                "AlterConfigs", {"Resources": [resource], "ValidateOnly": dry_run}, s.version("AlterConfigs")
            )
        else:
            operation = s.pick(APPEND, SUBTRACT) if s.chance(0.1) else s.pick(SET, SET, SET, DELETE)
            alter_settings(s, target, values, operation, dry_run=dry_run)
        describe(s, target, names)


def script_described_values_can_be_sent_back(s: Session) -> None:
    configs = [{"Name": name, "Value": value} for name, value in describe(s, s.name("g"), None).items()]
    resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": s.name("copy"), "Configs": configs}
    s.send("AlterConfigs", {"Resources": [resource]}, ignore=["Configs"])


def script_invalid_values(s: Session) -> None:
    for name, value in [
        ("share.nonsense", "1"),
        ("share.isolation.level", "nonsense"),
        ("share.delivery.count.limit", "0"),
        ("share.partition.max.record.locks", "99"),
        ("share.heartbeat.interval.ms", "45000"),
        ("consumer.heartbeat.interval.ms", "45000"),
        ("consumer.session.timeout.ms", "999"),
    ]:
        for operation in SET, DELETE:
            alter_settings(s, s.name("g"), {name: value}, operation, dry_run=True)
    describe(s, "", None)


def script_wider_ranges(s: Session) -> None:
    for name, value in [
        ("consumer.session.timeout.ms", "6000"),
        ("share.record.lock.duration.ms", "3600000"),
        ("share.delivery.count.limit", "1"),
        ("share.auto.offset.reset", "EARLIEST"),
    ]:
        alter_settings(s, s.name("g"), {name: value}, dry_run=True)


def script_unsupported_values(s: Session) -> None:
    for name, value in [
        ("share.isolation.level", "read_uncommitted"),
        ("share.auto.offset.reset", "by_duration:PT1H"),
        ("errors.deadletterqueue.copy.record.enable", "false"),
        ("errors.deadletterqueue.topic.name", s.name("missing")),
        ("streams.num.standby.replicas", "1"),
    ]:
        alter_settings(s, s.name("g"), {name: value}, dry_run=True)


def script_reserved_group_id(s: Session) -> None:
    group, name = "__" + s.name("g"), "consumer.assignment.interval.ms"
    for operation in SET, DELETE:
        alter_settings(s, group, {name: "7"}, operation)
        describe(s, group, [name])


def script_null_value(s: Session) -> None:
    group, name = s.name("g"), "share.delivery.count.limit"
    for api in "IncrementalAlterConfigs", "AlterConfigs":
        alter_settings(s, group, {name: "7"})
        configs = [{"Name": name, "Value": None}]
        s.send(
            api, {"Resources": [{"ResourceType": GROUP_RESOURCE, "ResourceName": group, "Configs": configs}]}
        )
        describe(s, group, [name])


def script_canonical_values(s: Session) -> None:
    alter_settings(s, s.name("g"), {"consumer.assignor.offload.enable": "FALSE"})
    describe(s, s.name("g"), ["consumer.assignor.offload.enable"])
