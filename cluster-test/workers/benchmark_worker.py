"""The two workers of the benchmark, which have the same handler. Run this file for Altair's."""

import itertools
import os
import time

from altair_client import Client
from celery import Celery

app = Celery()
app.conf.update(task_ignore_result=True, task_acks_late=True)
calls = itertools.count(1)


def handle(job: dict[str, int]) -> None:
    """Do nothing, except to report the time of each process's first job."""
    if next(calls) == 1:
        os.write(1, f"first job at {time.monotonic()}\n".encode())


task = app.task(handle, name="handle")

if __name__ == "__main__":
    client = Client(os.environ["ALTAIR_URL"].split(","))
    client.work("jobs", lambda message: handle(message.json()))
