"""Measures tiered storage against MinIO. Run it with `just perf tiered-storage`; see docs/benchmarks.md."""

import argparse
import asyncio
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from statistics import median

import bucket
from fetch_load import FetchLoad
from harness.wait import wait_until
from tiered_cluster import MIB, TieredCluster, network_bytes, tiered_cluster
from tiered_topic import TieredTopic

STORE_LATENCY_SECS = 0.05
READERS = 1000
# Shortens the preparation of the parts that do not measure uploads.
FAST_UPLOADS = {"upload_bytes_per_second": "1GiB"}


def produce(scale: float) -> None:
    """Compare the produce latency of two topics that differ only in tiering."""
    rate, duration_ms = round(10_000 * scale), max(2000, round(8000 * scale))
    print(f"Produce p99 at {rate} records of 1 KiB per second on 3 brokers (target: less than +10%)")
    # The proxy would only take CPU time from the brokers.
    with tiered_cluster(3, remote_storage={"endpoint": bucket.ENDPOINT}) as cluster:
        plain, tiered = TieredTopic(cluster, "plain"), TieredTopic(cluster, "tiered")
        p99_ms: dict[TieredTopic, list[float]] = {plain: [], tiered: []}
        tiered.configure(remote_storage_enable="true")
        for topic in p99_ms:
            topic.configure(segment_bytes=str(round(16 * MIB * scale)))
            topic.transfer_leader(1)
        fill(plain, 128 * scale)
        for topic in [plain, tiered, tiered, plain] * 3:
            result = cluster.cli_json(
                f"bench produce --topic {topic.name} --rate {rate} --warmup 1s --duration {duration_ms}ms"
            )
            assert result["failed"] == result["unknown"] == 0, result
            p99_ms[topic].append(result["ack_ms"]["p99"])
            wait_until("the uploads have ended", lambda: not cluster.metric("altair_remote_upload_lag_bytes"))
        status = tiered.status()
        assert status["remote_bytes"], "nothing was uploaded"
        changes = [100 * (after / before - 1) for before, after in zip(*p99_ms.values(), strict=True)]
        print(f"  without uploads: {spread(p99_ms[plain], 'ms')}")
        print(f"  with uploads:    {spread(p99_ms[tiered], 'ms')}")
        print(f"  change between adjacent rounds: {spread(changes, '%')}")
        print(f"  uploaded {status['remote_bytes'] / MIB:.0f} of {status['size_bytes'] / MIB:.0f} MiB")


def read(scale: float) -> None:
    """Read remote records with one consumer and an empty cache."""
    print("One reader, with 50 ms of store latency (target: 80 MiB/s)")
    with tiered_cluster(1, remote_storage=FAST_UPLOADS) as cluster:
        topic, rates = TieredTopic(cluster), []
        topic.configure(segment_bytes="128MiB")
        fill(topic, 512 * scale)
        topic.move_to_remote_storage()
        cluster.proxy.latency_secs = STORE_LATENCY_SECS
        for _ in range(3):
            cluster.restart()
            result = cluster.cli_json(f"bench consume --topic {topic.name} --duration 15s")
            assert cluster.metric("altair_remote_read_bytes_total") >= result["bytes"] > 0
            rates.append(result["bytes_per_second"] / MIB)
        print(f"  through the broker: {spread(rates, 'MiB/s')}")
        chunks, started = topic.chunks(), time.monotonic()
        with ThreadPoolExecutor(16) as pool:
            size = sum(
                pool.map(lambda key: len(bucket.send("GET", key, endpoint=cluster.proxy.endpoint)), chunks)
            )
        limit = size / MIB / (time.monotonic() - started)
        print(f"  proxy and MinIO alone, 16 requests at a time: {limit:.0f} MiB/s")


def memory(scale: float) -> None:
    """Run the same readers on a local and on a remote log of four times the cache size."""
    cache_mib = max(32, round(256 * scale))
    print(
        f"{READERS} readers at different offsets (target: at most cache_bytes, {cache_mib} MiB, more memory)"
    )
    settings = FAST_UPLOADS | {"cache_bytes": f"{cache_mib}MiB"}
    peak_mib = {}
    for location in ["local", "remote"]:
        with tiered_cluster(1, remote_storage=settings, limits={"connections_per_address": 0}) as cluster:
            topic = TieredTopic(cluster)
            fill(topic, 4 * cache_mib)
            if location == "remote":
                topic.move_to_remote_storage()
            cluster.proxy.latency_secs = STORE_LATENCY_SECS
            peak_mib[location] = measure_readers(topic, location, max(5, 15 * scale))
    print(f"  difference in peak RSS: {peak_mib['remote'] - peak_mib['local']:+.0f} MiB")


def measure_readers(topic: TieredTopic, label: str, seconds: float) -> float:
    """Run the readers on a restarted broker, print the results, and return its peak RSS in MiB."""
    cluster, load, cache_bytes = topic.cluster, FetchLoad(topic, READERS), 0.0
    cluster.restart()
    # Resets the peak, which would otherwise be that of the recovery.
    Path(f"/proc/{cluster.pid(1)}/clear_refs").write_text("5")
    idle_mib, started = peak_rss_mib(cluster), time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        readers = pool.submit(lambda: asyncio.run(load.run(seconds)))
        while wait([readers], timeout=0.1).not_done:
            cache_bytes = max(cache_bytes, cluster.metric("altair_remote_cache_bytes"))
        readers.result()
    peak_mib, downloaded = peak_rss_mib(cluster), cluster.metric("altair_remote_read_bytes_total")
    print(
        f"  {label}: peak RSS {peak_mib:.0f} MiB ({idle_mib:.0f} before), "
        f"peak cache {cache_bytes / MIB:.0f} MiB\n"
        f"    {sum(map(bool, load.bytes_by_reader))} readers "
        f"received {sum(load.bytes_by_reader) / MIB:.0f} MiB "
        f"in {time.monotonic() - started:.0f} s, with {downloaded / MIB:.0f} MiB downloaded "
        f"and {load.retriable_errors} retriable errors"
    )
    return peak_mib


def peak_rss_mib(cluster: TieredCluster) -> float:
    """Return the peak resident memory of the first broker."""
    return int(Path(f"/proc/{cluster.pid(1)}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def replace(scale: float) -> None:
    """Replace a broker with the same local tail and two lengths of history."""
    print("Replacing one of 3 brokers (target: the same time with ten times the history)")
    with tiered_cluster(3, remote_storage=FAST_UPLOADS) as cluster:
        topic = TieredTopic(cluster)
        topic.configure(segment_bytes="64MiB")
        for history_mib in [128 * scale, 1280 * scale]:
            topic.start_tiering()
            fill(topic, history_mib)
            topic.move_to_remote_storage()
            fill(topic, topic.end / 1024 + 48 * scale)
            status, seconds, traffic_mib = topic.status(), [], []
            for _ in range(3):
                topic.transfer_leader(1)
                cluster.erase(3)
                started, before = time.monotonic(), network_bytes()
                topic.replace_broker(3)
                seconds.append(time.monotonic() - started)
                traffic_mib.append((network_bytes() - before) / MIB)
            print(
                f"  {status['remote_bytes'] / MIB:.0f} MiB remote, {status['size_bytes'] / MIB:.0f} MiB local"
            )
            print(f"    time: {spread(seconds, 's')}\n    network traffic: {spread(traffic_mib, 'MiB')}")


def fill(topic: TieredTopic, total_mib: float) -> None:
    """Write records of 1 KiB until the topic has this size, to within 1%."""
    target = round(total_mib * 1024)
    tolerance = (target - topic.end) / 100
    while (missing := target - topic.end) > tolerance:
        rate = min(missing, 131_072)
        topic.cluster.cli_json(f"bench produce --topic {topic.name} --rate {rate} --warmup 0s --duration 1s")
        topic.end = topic.status()["high_watermark"]


def spread(values: list[float], unit: str) -> str:
    """Format the median and the range."""
    return f"{median(values):.1f} {unit} (median of {len(values)}, {min(values):.1f} to {max(values):.1f})"


def main() -> None:
    """Run the parts named on the command line, or all of them."""
    parts = {part.__name__: part for part in [produce, read, memory, replace]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(parts))
    parser.add_argument("--scale", type=float, default=1.0, help="factor for sizes, rates and durations")
    options = parser.parse_args()
    if unknown := options.parts - parts.keys():
        parser.error(f"unknown part {min(unknown)}; choose from {', '.join(parts)}")
    if options.scale < 0.01:
        parser.error("--scale must be at least 0.01")
    for name in options.parts or parts:
        parts[name](options.scale)


if __name__ == "__main__":
    main()
