"""The two workers of the benchmark, which have the same handler. Run this file for Altair's."""

import itertools
import os
import time

from altair_client import Client
from celery import Celery, signals

app = Celery()
app.conf.update(task_ignore_result=True, task_acks_late=True)
calls = itertools.count(1)


def handle(job: dict[str, int]) -> None:
    """Sleep for the job's `ms`, if any, and report the time of each process's first job."""
    if next(calls) == 1:
        os.write(1, f"first job at {time.monotonic()}\n".encode())
    if "ms" in job:
        time.sleep(job["ms"] / 1000)


def report_ready(**_: object) -> None:
    """Let the benchmark release the backlog."""
    os.write(1, b"worker is ready\n")


task = app.task(handle, name="handle")
signals.worker_ready.connect(report_ready)

if __name__ == "__main__":
    client = Client(os.environ["ALTAIR_URL"].split(","))
    report_ready()
    client.work("jobs", lambda message: handle(message.json()))
