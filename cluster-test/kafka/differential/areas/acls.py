"""ACLs and authorized operations. The caller is a super user in Kafka, and has the `admin` role in Altair."""

from areas._group_admin import alter_settings
from harness.kafka.definitions import Message
from session import Session

ANY = 1
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
MATCH, LITERAL, PREFIXED = 2, 3, 4
DENY, ALLOW = 2, 3
READ = 3
INVALID_FIELDS: list[Message] = [{"ResourceName": ""}, {"ResourceType": CLUSTER}, {"Principal": "u"}]
MATCH_ALL: Message = {
    "ResourceTypeFilter": ANY,
    "ResourceNameFilter": None,
    "PatternTypeFilter": ANY,
    "PrincipalFilter": None,
    "HostFilter": None,
    "Operation": ANY,
    "PermissionType": ANY,
}


def read_acl(s: Session) -> Message:
    return {
        "ResourceType": TOPIC,
        "ResourceName": s.name("a"),
        "ResourcePatternType": LITERAL,
        "Principal": f"User:{s.name('u')}",
        "Host": "*",
        "Operation": READ,
        "PermissionType": ALLOW,
    }


def own_acls(s: Session) -> Message:
    return MATCH_ALL | {"PrincipalFilter": f"User:{s.name('u')}"}


def random_acl(s: Session) -> Message:
    name, pattern = s.pick(
        (s.name("a"), LITERAL), (s.name("ab"), LITERAL), (s.name("a"), PREFIXED), ("*", LITERAL)
    )
    acl = read_acl(s) | {
        "ResourceType": s.pick(TOPIC, TOPIC, GROUP, TRANSACTIONAL_ID),
        "ResourceName": name,
        "ResourcePatternType": pattern,
        "Host": s.pick("*", "*", "127.0.0.2"),
        "Operation": s.pick(READ, *range(2, 9)),
        "PermissionType": s.pick(ALLOW, DENY),
    }
    return acl | s.pick(*INVALID_FIELDS) if s.chance(0.15) else acl


def random_filter(s: Session) -> Message:
    return own_acls(s) | {
        "ResourceTypeFilter": s.pick(ANY, ANY, TOPIC, GROUP),
        "ResourceNameFilter": s.pick(None, None, s.name("a"), s.name("ab"), "*", ""),
        "PatternTypeFilter": s.pick(ANY, MATCH, LITERAL, PREFIXED),
        "HostFilter": s.pick(None, None, "*"),
        "Operation": s.pick(ANY, ANY, ANY, 2, READ),
        "PermissionType": s.pick(ANY, ANY, ALLOW),
    }


def create(s: Session, *acls: Message) -> None:
    s.send("CreateAcls", {"Creations": list(acls)}, s.version("CreateAcls"), ordered=True)


def delete(s: Session, *filters: Message) -> None:
    s.send(
        "DeleteAcls",
        {"Filters": list(filters)},
        s.version("DeleteAcls"),
        view=lambda response: tuple(response["FilterResults"]),
    )


def generate(s: Session) -> None:
    for _ in range(3):
        create(s, *(random_acl(s) for _ in range(s.pick(0, 2, 4))))
        for _ in range(2):
            s.send("DescribeAcls", random_filter(s), s.version("DescribeAcls"))
        delete(s, *(random_filter(s) for _ in range(s.pick(0, 1, 2))))
    delete(s, own_acls(s))


def script_overlapping_filters(s: Session) -> None:
    create(s, read_acl(s), read_acl(s))
    delete(s, own_acls(s), own_acls(s) | {"Operation": READ})


def script_administrators_have_no_acls(s: Session) -> None:
    administrators = MATCH_ALL | {"PrincipalFilter": "Role:admin"}
    s.send("DescribeAcls", administrators)
    delete(
        s,
        administrators | {"ResourceTypeFilter": TOPIC, "ResourceNameFilter": "t", "PatternTypeFilter": MATCH},
    )
    delete(s, administrators)
    s.create_topic("t")


def script_unusual_acls(s: Session) -> None:
    cluster = {"ResourceType": CLUSTER, "ResourceName": "kafka-cluster"}
    cases: list[Message] = [
        *INVALID_FIELDS,
        *({name: ANY} for name in ("ResourceType", "ResourcePatternType", "Operation", "PermissionType")),
        *(cluster | {"Operation": operation} for operation in (5, 7, 9, 10, 12)),
        {"Operation": 10, "PermissionType": DENY},
        {"Operation": 99},
        {"ResourceType": 6},
        {"ResourceName": "not a topic"},
        {"ResourceName": "*", "ResourcePatternType": PREFIXED},
        {"Host": "not an address"},
        {"Host": "127.0.0.0/8"},
    ]
    for fields in cases:
        create(s, read_acl(s) | fields)
    s.call("DeleteAcls", {"Filters": [own_acls(s)]})


def script_authorized_operations(s: Session) -> None:
    def operations(value: Message) -> Message:
        fields = {name: item for name, item in value.items() if name.endswith("AuthorizedOperations")}
        return fields | {
            name: [operations(item) for item in value[name]] for name in ("Topics", "Groups") if name in value
        }

    topic, _ = s.create_topic("t")
    offsets = [{"Name": topic, "Partitions": [{"PartitionIndex": 0}]}]
    s.call("OffsetCommit", {"GroupId": s.name("DescribeGroups"), "Topics": offsets}, 8)
    member = {"MemberId": "AAAAAAAAAAAAAAAAAAAAAg", "SubscribedTopicNames": [topic]}
    consumer = {
        "GroupId": s.name("ConsumerGroupDescribe"),
        "RebalanceTimeoutMs": 60_000,
        "TopicPartitions": [],
    }
    # The session must outlast the sequence, even on an overloaded machine.
    alter_settings(s, s.name("ConsumerGroupDescribe"), {"consumer.session.timeout.ms": "60000"})
    s.call("ConsumerGroupHeartbeat", member | consumer)
    s.call("ShareGroupHeartbeat", member | {"GroupId": s.name("ShareGroupDescribe")})
    for include in (True, False):
        for api, field, version in [
            ("DescribeGroups", "Groups", 5),
            ("ConsumerGroupDescribe", "GroupIds", 1),
            ("ShareGroupDescribe", "GroupIds", 1),
        ]:
            request = {field: [s.name(api), s.name("missing")], "IncludeAuthorizedOperations": include}
            s.send(api, request, version, view=operations)
        cluster = {"IncludeClusterAuthorizedOperations": include}
        s.send("DescribeCluster", cluster, view=operations)
        topics = {"Topics": [{"Name": topic}, {"Name": s.name("missing")}], "AllowAutoTopicCreation": False}
        s.send(
            "Metadata", cluster | topics | {"IncludeTopicAuthorizedOperations": include}, 10, view=operations
        )
