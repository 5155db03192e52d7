"""Formats results as Markdown tables, which are also readable in a terminal, and as JSON."""

import json
from dataclasses import asdict
from pathlib import Path

from harness.cluster import Document
from rounds import RoundResult


def write_reports(results: list[RoundResult], directory: Path) -> None:
    """Write results.json, results.md and summary.md."""
    (directory / "results.json").write_text(json.dumps([asdict(result) for result in results], indent=1))
    (directory / "results.md").write_text("\n".join(map(format_round, results)))
    (directory / "summary.md").write_text(f"{format_summary(results)}\n{format_matrix(results)}")


def format_round(result: RoundResult) -> str:
    """Return a round's table of clients, and its problems."""
    rows = [
        ["Client", "Wait (s)", "By partition", "After healing", "Records", "Lost", "Duplicated", "Errors"]
    ]
    for name, client in result.clients.items():
        waits = [
            f"{partition}:" + ("stuck" if partition in result.stuck.get(name, []) else f"{wait:.1f}")
            for partition, wait in client.wait_secs_by_partition.items()
        ]
        times = [format_wait(result, name), " ".join(waits), f"{client.wait_after_healing_secs:.1f}"]
        counts = map(str, (client.records, len(client.lost), client.duplicated))
        errors = ", ".join(f"{count} {kind}" for kind, count in client.errors.items())
        rows.append([name, *times, *counts, errors or "0"])
    facts: dict[str, Document] = {
        "Brokers": result.roles,
        "Leaders": result.leaders,
        "Seconds": result.phase_secs,
        "Measurements": result.measurements,
        "Producers": result.producers,
    }
    lines = [f"## {result.fault}\n"]
    lines += [
        f"- {title}: " + ", ".join(f"{k} {v}" for k, v in fact.items())
        for title, fact in facts.items()
        if fact
    ]
    lines += [f"- Logs: {result.logs}\n", format_table(rows)]
    return "\n".join(lines + [f"FAIL {result.fault}: {problem}\n" for problem in result.problems])


def format_summary(results: list[RoundResult]) -> str:
    """Return the worst fault of each client, and the worst client of each fault."""
    by_client = [["Client", "Longest wait (s)", "Errors", "Lost", "Duplicated", "Worst fault"]]
    for name in list_client_names(results):
        rounds = [result for result in results if name in result.clients]
        worst = max(rounds, key=lambda result: rank_wait(result, name))
        clients = [result.clients[name] for result in rounds]
        counts = [(sum(client.errors.values()), len(client.lost), client.duplicated) for client in clients]
        totals = (str(sum(column)) for column in zip(*counts, strict=True))
        by_client.append([name, format_wait(worst, name), *totals, worst.fault])
    by_fault = [["Fault", "Result", "Longest wait (s)", "Slowest client"]]
    for result in results:
        name = max(result.clients, key=lambda name: rank_wait(result, name), default="")
        by_fault.append(
            [result.fault, "failed" if result.problems else "passed", format_wait(result, name), name]
        )
    return f"{format_table(by_client)}\n{format_table(by_fault)}"


def format_matrix(results: list[RoundResult]) -> str:
    """Return the longest wait of each client in each fault."""
    rows = [[name, *(format_wait(result, name) for result in results)] for name in list_client_names(results)]
    return format_table([["Longest wait (s)", *(result.fault for result in results)], *rows])


def list_client_names(results: list[RoundResult]) -> list[str]:
    """Return the clients that have a result in any round."""
    return list(dict.fromkeys(name for result in results for name in result.clients))


def rank_wait(result: RoundResult, name: str) -> tuple[bool, float]:
    """Return a sort key by which being stuck is worse than any wait."""
    return name in result.stuck, result.clients[name].wait_secs


def format_wait(result: RoundResult, name: str) -> str:
    """Return a client's longest wait."""
    if name in result.stuck:
        return "stuck"
    return f"{result.clients[name].wait_secs:.1f}" if name in result.clients else ""


def format_table(rows: list[list[str]]) -> str:
    """Return a table whose first row is the header. The last column can be long, and is not aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    widths[-1] = len(rows[0][-1])
    rows = [rows[0], ["-" * width for width in widths], *rows[1:]]
    return "".join(f"| {' | '.join(map(str.ljust, row, widths, strict=True))} |\n" for row in rows)
