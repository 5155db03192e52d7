"""Rewrites the table of protocol differences in docs/kafka-differences.md from differences.toml."""

import re
from pathlib import Path

from comparison import Rule, load_rules

PAGE = Path(__file__).resolve().parents[3] / "docs/kafka-differences.md"
TABLE_HEADER = "| Requests | Behavior in Altair |\n|---|---|\n"


def replace_table(page: str, rules: list[Rule]) -> str:
    apis_by_reason: dict[str, set[str]] = {}
    for rule in rules:
        apis_by_reason.setdefault(" ".join(rule.reason.split()), set()).update(rule.api.split("|"))
    rows = "".join(f"| {', '.join(sorted(apis))} | {reason} |\n" for reason, apis in apis_by_reason.items())
    before, after = page.split(TABLE_HEADER)
    return before + TABLE_HEADER + rows + re.sub(r"\A(\|.*\n)*", "", after)


if __name__ == "__main__":
    PAGE.write_text(replace_table(PAGE.read_text(), load_rules()))
