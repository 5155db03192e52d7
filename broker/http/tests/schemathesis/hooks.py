"""Schemathesis hooks that keep generated requests from slowing down or breaking the test run."""

import schemathesis

MAX_PARTITIONS = 3


@schemathesis.hook
def before_call(_context, case, _kwargs):
    """Cap the partition count. Thousands of partitions are valid, but would make the run too slow."""
    body = case.body
    if isinstance(body, dict) and isinstance(body.get("partitions"), int):
        body["partitions"] = min(body["partitions"], MAX_PARTITIONS)
    # Other requests depend on these topics and this queue, so redirect their deletion.
    path_parameters = case.path_parameters or {}
    if case.method == "DELETE" and path_parameters.get("topic") in ("orders", "orders.dlq"):
        path_parameters["topic"] = "spare"
    if case.method == "DELETE" and path_parameters.get("queue") == "packing":
        path_parameters["queue"] = "spare"
