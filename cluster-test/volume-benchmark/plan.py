"""The names of the loads, their order, and the clusters on which they run."""

from collections.abc import Callable

from background import compact, rebuild, replace_local_disk, scrub
from brokers import Brokers
from clients import BATCHES_OF_16_KIB
from loads import (
    MIXED_FLAGS,
    MIXED_TOPICS,
    Sizes,
    replay,
    replay_from_cache,
    write,
    write_bulk,
    write_bulk_after_mixed,
    write_lightly,
    write_with_java,
)
from measurements import Figures, measure_deletion
from soak import soak

# Each group gets a new cluster. `delete` is early, so that other topics do not dilute its ratio.
# `partitions` is last, because its idle replicas would cost the other loads CPU time, and so is `rebuild`,
# which leaves Kafka's leaders unbalanced.
GROUPS: list[dict[str, Callable[[Brokers, Sizes], Figures]]] = [
    {
        "mixed": lambda brokers, sizes: write(brokers, MIXED_TOPICS, 12, MIXED_FLAGS, 2 * sizes.secs),
        "mixed-replay": lambda brokers, _: replay(brokers, MIXED_TOPICS[0]),
        "delete": lambda brokers, sizes: measure_deletion(
            brokers, MIXED_TOPICS[-1], sizes.delete_timeout_secs
        ),
        "small": lambda brokers, sizes: write(
            brokers, ["small"], 100, "-rate 5000 -linger 5ms -consumers 1", sizes.secs
        ),
        "bulk": write_bulk,
        "bulk-replay": lambda brokers, _: replay(brokers, "bulk"),
        "java": write_with_java,
        "partitions": lambda brokers, sizes: write(
            brokers, ["partitions"], sizes.partitions, f"{BATCHES_OF_16_KIB} -linger 5ms", sizes.secs
        ),
    },
    {"light": write_lightly, "compaction": compact, "scrub": scrub, "rebuild": rebuild},
    {"bulk-after-mixed": write_bulk_after_mixed},
    {"cached-replay": replay_from_cache},
    {"new-disk": replace_local_disk},
    {"soak": soak},
]
LOADS = {name: measure for group in GROUPS for name, measure in group.items()}
DEFAULT_LOADS = [name for name in LOADS if name != "soak"]
PREREQUISITES = {"mixed-replay": "mixed", "delete": "mixed", "bulk-replay": "bulk"}
ALTAIR_ONLY = {"scrub", "soak"}
LOCAL_DISK_LOADS = {"cached-replay", "new-disk"}
