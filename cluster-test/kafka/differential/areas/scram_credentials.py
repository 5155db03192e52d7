"""SCRAM credentials."""

from harness.kafka.definitions import Message
from session import Session

SHA_256, SHA_512 = 1, 2


def deletion(user: str, mechanism: int = SHA_256) -> Message:
    return {"Name": user, "Mechanism": mechanism}


def upsertion(user: str, mechanism: int = SHA_256, iterations: int = 4096) -> Message:
    password = b"p" * (64 if mechanism == SHA_512 else 32)
    return deletion(user, mechanism) | {"Iterations": iterations, "Salt": b"salt", "SaltedPassword": password}


def alter(s: Session, *changes: Message) -> None:
    request = {
        "Deletions": [change for change in changes if "Salt" not in change],
        "Upsertions": [change for change in changes if "Salt" in change],
    }
    s.send("AlterUserScramCredentials", request)


def describe(s: Session, users: list[str] | None) -> None:
    def own(response: Message) -> Message:
        return response | {
            "Results": [item for item in response["Results"] if users or s.prefix in item["User"]]
        }

    s.send("DescribeUserScramCredentials", {"Users": users and [{"Name": user} for user in users]}, view=own)


def create_permanent_user(s: Session) -> None:
    """Kafka can lose a new credential if the last other one of its mechanism is deleted at the same time."""
    for mechanism in (SHA_256, SHA_512):
        s.call("AlterUserScramCredentials", {"Upsertions": [upsertion("permanent", mechanism)]})


def delete_users(s: Session, users: list[str]) -> None:
    for mechanism in (SHA_256, SHA_512):
        s.call("AlterUserScramCredentials", {"Deletions": [deletion(user, mechanism) for user in users]})


def random_change(s: Session, user: str) -> Message:
    mechanism = s.pick(0, 3) if s.chance(0.1) else s.pick(SHA_256, SHA_512)
    iterations = s.pick(-1, 4095, 16_385) if s.chance(0.2) else s.pick(4096, 16_384)
    return deletion(user, mechanism) if s.chance(0.4) else upsertion(user, mechanism, iterations)


def generate(s: Session) -> None:
    users = [s.name("a"), s.name("b")]
    create_permanent_user(s)
    for _ in range(6):
        alter(s, *(random_change(s, user) for user in s.pick(users, users[:1], [users[1], ""])))
        describe(s, s.pick(None, [], users, [*users, users[0]], [""]))
    delete_users(s, users)


def script_unusual_changes(s: Session) -> None:
    user = s.name("a")
    create_permanent_user(s)
    alter(s, upsertion(""))
    alter(s, deletion(""))
    alter(s, upsertion(user), upsertion(user))
    alter(s, upsertion(user))
    describe(s, [user, user])
    alter(s, deletion(user), upsertion(user))
    alter(s, upsertion(user), upsertion(user, SHA_512))
    alter(s, upsertion(user) | {"SaltedPassword": b"short"})
    alter(s, upsertion(user) | {"Salt": b""})
    alter(s, upsertion(s.name("a/b")))
    delete_users(s, [user, s.name("a/b")])
