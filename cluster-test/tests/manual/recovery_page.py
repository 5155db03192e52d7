"""Extracts the commands of the manual for recovery_scenarios.sh.

Usage: recovery_page.py script [PAGE#]ANCHOR [NUMBER...]   prints the section's `sh` blocks, or those with the numbers
       recovery_page.py coverage                           fails unless standard input names every block of recovery.md
"""

import re
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGE = "recovery.md"
# commands.rs runs this procedure.
TESTED_ELSEWHERE = {"mirroring.md#fail-over"}
SECTIONS_WITHOUT_PROCEDURE = {"before-you-begin"}


class Block(NamedTuple):
    chapter: str
    section: str
    number: int
    intro: str
    text: str

    @property
    def name(self):
        return f"{self.section} {self.number}"


def anchor(title):
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def read_blocks(page):
    text, chapter, section, number, end = (DOCS / page).read_text(), "", "", 0, 0
    for match in re.finditer(r"^(#+) ([^\n]*)|^ *```(\w*)\n(.*?)^ *```", text, re.M | re.S):
        level, title, language, body = match.groups()
        if title:
            section, number = anchor(title), 0
            chapter = section if level == "##" else chapter
        elif language == "sh":
            number += 1
            yield Block(chapter, section, number, " ".join(text[end : match.start()].split()).split(". ")[-1], body)
        elif page == PAGE:
            sys.exit(f"{section} has a block that is not marked as sh, so no test can run it")
        end = match.end()


def target_machines(intro):
    """Returns the machines that the sentence before a block names, as shell words. 0 is the operator's workstation."""
    if re.search("on each machine|on one machine after the other", intro, re.I):
        return '"${machines[@]}"'
    return " ".join(re.findall(r"`altair-(\d)`", intro)) or "0"


def print_script(link, *numbers):
    page, _, section = link.rpartition("#")
    blocks = [block for block in read_blocks(page or PAGE) if block.section == section]
    if not blocks:
        sys.exit(f"{link} has no commands")
    for block in [blocks[int(number) - 1] for number in numbers] or blocks:
        text = re.sub(r" /(var|etc|mnt)/", r' "$root"/\1/', block.text)
        text = re.sub(r"altair-(\d):", r"127.0.1.\1:", text).replace("s3://", 'file://"$PWD"/')
        commands = text.replace("&&\n", "&&").splitlines()
        print(f"for id in {target_machines(block.intro)}; do run_printed {shlex.join(commands)}; done")
        print(f'echo {page}{block.name} >>"$logs/blocks"')


def check_coverage():
    text, blocks, executed = (DOCS / PAGE).read_text(), list(read_blocks(PAGE)), sys.stdin.read().splitlines()
    problems = [f"no scenario runs the block {block.name}" for block in blocks if block.name not in executed]
    rows = set(re.findall(r"^\|.*\]\(#?(.*?)\)", text.split("\n## ")[0], re.M)) - TESTED_ELSEWHERE
    chapters = set(map(anchor, re.findall(r"^## (.*)", text, re.M))) - SECTIONS_WITHOUT_PROCEDURE
    problems += [f"{name} has no commands" for name in (rows | chapters) - {block.chapter for block in blocks}]
    problems += [f"{name} has no row in the table of symptoms" for name in chapters - rows]
    if problems:
        sys.exit("\n".join(problems))
    print(f"all {len(blocks)} blocks of {len(chapters)} procedures have run")


if __name__ == "__main__":
    {"script": print_script, "coverage": check_coverage}[sys.argv[1]](*sys.argv[2:])
