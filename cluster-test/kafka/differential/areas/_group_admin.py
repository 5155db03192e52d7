"""Administrative requests that apply to groups of every type."""

from harness.kafka.definitions import Message
from session import Session

GROUP_RESOURCE = 32
SET, DELETE, APPEND, SUBTRACT = range(4)


def alter_settings(
    s: Session, group: str, values: dict[str, str], operation: int = SET, *, dry_run: bool = False
) -> Message:
    configs = [{"Name": name, "ConfigOperation": operation, "Value": value} for name, value in values.items()]
    resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": group, "Configs": configs}
    request = {"Resources": [resource], "ValidateOnly": dry_run}
    return s.send("IncrementalAlterConfigs", request, s.version("IncrementalAlterConfigs"))


def list_groups(s: Session) -> None:
    states = s.pick("", "", "", "Empty", "stable", " Stable ,EMPTY", "nonsense")
    types = s.pick("", "", "", "classic", "Consumer,share", "nonsense")
    s.send(
        "ListGroups",
        {
            "StatesFilter": states.split(",") if states else [],
            "TypesFilter": types.split(",") if types else [],
        },
        s.pick(5, s.version("ListGroups")),
        view=lambda response: (
            response | {"Groups": [group for group in response["Groups"] if s.prefix in group["GroupId"]]}
        ),
    )


def delete_group(s: Session, group: str) -> bool:
    """Returns true if the group was deleted."""
    names = s.pick([group], [group, group], [s.name("missing"), group])
    results = s.send("DeleteGroups", {"GroupsNames": names}, s.version("DeleteGroups"))["Results"]
    return any(result["ErrorCode"] == "NONE" for result in results)
