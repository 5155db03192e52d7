"""Client quotas."""

from harness.kafka.definitions import Message
from session import Session

KEYS = ("producer_byte_rate", "consumer_byte_rate")
EXACT, DEFAULT, ANY = 0, 1, 2


def entity(s: Session, *types: str) -> list[Message]:
    return [{"EntityType": kind, "EntityName": s.name("q")} for kind in types]


def component(kind: str, match_type: int, name: str | None = None) -> Message:
    return {"EntityType": kind, "MatchType": match_type, "Match": name}


def alter(s: Session, *entries: Message, validate_only: bool = False) -> None:
    s.send(
        "AlterClientQuotas",
        {"Entries": list(entries), "ValidateOnly": validate_only},
        s.version("AlterClientQuotas"),
    )


def describe(s: Session, *components: Message, strict: bool = False) -> None:
    def own(response: Message) -> Message:
        return response | {
            "Entries": [entry for entry in response["Entries"] or [] if s.prefix in str(entry)]
        }

    s.send(
        "DescribeClientQuotas",
        {"Components": list(components), "Strict": strict},
        s.version("DescribeClientQuotas"),
        view=own,
    )


def random_change(s: Session) -> Message:
    value = s.pick(0.0, -1.0, 1.5, 1e19) if s.chance(0.2) else s.pick(1.0, 1024.0, 1e12)
    return {"Key": "unknown" if s.chance(0.05) else s.pick(*KEYS), "Value": value, "Remove": s.chance(0.25)}


def generate(s: Session) -> None:
    for _ in range(6):
        changes = [random_change(s) for _ in range(s.pick(0, 1, 1, 2))]
        alter(
            s, {"Entity": entity(s, s.pick("user", "client-id")), "Ops": changes}, validate_only=s.chance(0.2)
        )
        matches = [
            s.pick((EXACT, s.name("q")), (ANY, None), (DEFAULT, None)) for _ in range(s.pick(0, 1, 1, 2))
        ]
        describe(
            s, *(component(s.pick("user", "client-id"), *match) for match in matches), strict=s.chance(0.3)
        )
    describe(s)
    removals = [{"Key": key, "Remove": True} for key in KEYS]
    alter(s, *({"Entity": entity(s, kind), "Ops": removals} for kind in ("user", "client-id")))


def script_invalid_filters(s: Session) -> None:
    for kind in ("", "unknown", "ip"):
        describe(s, component(kind, ANY))
    for match_type, name in [(EXACT, None), (DEFAULT, "a"), (ANY, "a"), (DEFAULT, ""), (3, None)]:
        describe(s, component("user", match_type, name))
    for kind in ("user", "ip"):
        describe(s, component("user", ANY), component(kind, ANY))


def script_unusual_changes(s: Session) -> None:
    entry = {"Entity": entity(s, "user"), "Ops": [{"Key": KEYS[0], "Value": 1024.0}]}
    cases: list[Message] = [
        *(
            {"Entity": entity(s, *types)}
            for types in [(), ("unknown",), ("user", "user"), ("user", "client-id")]
        ),
        *({"Entity": [{"EntityType": "user", "EntityName": name}]} for name in (None, "", "*")),
        *(
            {"Ops": [{"Key": key, "Value": 5.0}]}
            for key in ("request_percentage", "controller_mutation_rate")
        ),
        {"Ops": [{"Key": KEYS[0], "Value": 1e19}]},
        {"Ops": [{"Key": "unknown", "Remove": True}]},
    ]
    for fields in cases:
        alter(s, entry | fields, validate_only=True)
    alter(s, entry, entry, validate_only=True)


def script_user_with_client_id(s: Session) -> None:
    values = {"request_percentage": 12.5, KEYS[0]: 1024.0}
    both = entity(s, "user", "client-id")
    alter(s, {"Entity": both, "Ops": [{"Key": key, "Value": value} for key, value in values.items()]})
    for strict in (False, True):
        describe(s, component("user", ANY), strict=strict)
        describe(s, component("user", ANY), component("client-id", EXACT, s.name("q")), strict=strict)
    alter(s, {"Entity": both[::-1], "Ops": [{"Key": key, "Remove": True} for key in values]})
    describe(s)
