"""Enumerates and names the sets of blocked links among three brokers.

Brokers have roles: C is the controller when the fault starts, and X and Y are the others.
"""

from dataclasses import dataclass
from itertools import combinations, permutations

ROLES = "XYC"
LINKS = [f"{source}>{target}" for source, target in permutations(ROLES, 2)]
ALIASES = {
    "x-cut-c+x-cut-y": "broker-cut-off",
    "c-cut-x+c-cut-y": "controller-cut-off",
    "x-cut-c": "controller-link",
    "x-cut-y": "other-link",
    "x-to-c+x-to-y": "broker-no-outbound",
    "c-to-x+y-to-x": "broker-no-inbound",
    "c-to-x+c-to-y": "controller-no-outbound",
    "x-to-c+y-to-c": "controller-no-inbound",
}


@dataclass(frozen=True)
class Shape:
    """Blocked links. `A>B` blocks the connections that A opens to B, or else all packets from A to B."""

    links: frozenset[str]
    by_packet: bool = False

    @classmethod
    def parse(cls, text: str) -> Shape:
        """Parse a list such as `X>C,C>X` or `packets:X>C`."""
        links = frozenset(text.removeprefix("packets:").upper().split(","))
        if not links.issubset(LINKS):
            raise ValueError(f"{text} is neither the name of a fault nor a list of {','.join(LINKS)}")
        shape = cls(links, text.startswith("packets:"))
        if not shape.faulty_role:
            raise ValueError(f"{text} leaves no two brokers fully connected")
        return shape

    @property
    def faulty_role(self) -> str:
        """The first role that is part of every blocked link, or an empty string if there is none."""
        return next((role for role in ROLES if all(role in link for link in self.links)), "")

    @property
    def name(self) -> str:
        """A name that needs no quoting in a shell."""
        parts = []
        for peer in sorted(set(ROLES) - {self.faulty_role}):
            outbound = f"{self.faulty_role}>{peer}"
            blocked = [link for link in (outbound, outbound[::-1]) if link in self.links]
            if blocked:
                parts.append(blocked[0].replace(">", "-cut-" if len(blocked) == 2 else "-to-").lower())
        name = "+".join(parts)
        return ("packets:" if self.by_packet else "") + ALIASES.get(name, name)

    def mirror(self) -> Shape:
        """Return the equivalent shape in which X and Y have changed places."""
        swap = str.maketrans("XY", "YX")
        return Shape(frozenset(link.translate(swap) for link in self.links), self.by_packet)


def list_shapes() -> list[Shape]:
    """Return the distinct shapes that leave two brokers fully connected."""
    shapes: list[Shape] = []
    for count in range(1, len(LINKS)):
        for links in combinations(LINKS, count):
            shape = Shape(frozenset(links))
            if shape.faulty_role in ("X", "C") and shape.mirror() not in shapes:
                shapes.append(shape)
    # If every link is blocked in both directions, both kinds of blocking have the same effect.
    one_way = [shape for shape in shapes if any(link[::-1] not in shape.links for link in shape.links)]
    return shapes + [Shape(shape.links, by_packet=True) for shape in one_way]
