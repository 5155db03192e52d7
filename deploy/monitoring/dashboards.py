"""Generate the Grafana dashboards from the definitions below: python3 deploy/monitoring/dashboards.py."""

import json
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]

GRID_WIDTH = 24
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
OK, WARNING, CRITICAL = "green", "orange", "red"
HEALTH_UNIT = "health"  # A pseudo-unit that displays the health values as text.
HEALTH_MAPPINGS = {"1": {"text": "healthy"}, "0.5": {"text": "degraded"}, "0": {"text": "unhealthy"}}


class Panel(NamedTuple):
    """A panel. `queries` maps legends to PromQL, and `steps` lists (lower bound, color) pairs."""

    title: str
    unit: str
    queries: dict[str, str]
    description: str = ""
    steps: tuple[tuple[float, str], ...] = ()
    is_stat: bool = False


class Dashboard(NamedTuple):
    """A dashboard. `labels` maps each filter label to the series that supplies its values."""

    name: str
    description: str
    labels: dict[str, str]
    panels: list[Panel]


def stat(title: str, unit: str, query: str, description: str, *steps: tuple[float, str]) -> Panel:
    """Create a stat panel, which shows a single value."""
    return Panel(title, unit, {title: query}, description, steps, is_stat=True)


def rate(metric: str, by: str = "", labels: str = "") -> str:
    """Build a query for the summed per-second rate of a counter."""
    return f"sum{f' by ({by}) ' if by else ''}(rate({metric}{{{labels or BY_CLUSTER}}}[$__rate_interval]))"


def quantile(fraction: float, metric: str, by: str = "") -> str:
    """Build a query for a quantile of a histogram."""
    return f"histogram_quantile({fraction}, {rate(metric + '_bucket', f'{by}, le' if by else 'le')})"


BY_CLUSTER = 'cluster=~"$cluster"'
BY_INSTANCE = f'{BY_CLUSTER}, instance=~"$instance"'
BY_TOPIC = f'{BY_CLUSTER}, topic=~"$topic"'
BY_GROUP = f'{BY_CLUSTER}, group=~"$group"'

CLUSTER = Dashboard(
    "cluster",
    "Cluster health and throughput.",
    {},
    [
        stat(
            "Brokers online",
            "none",
            f'sum(up{{job="altair", {BY_CLUSTER}}})',
            "Brokers that Prometheus can scrape.",
        ),
        stat(
            "Health",
            HEALTH_UNIT,
            f"min(altair_health_status{{{BY_CLUSTER}}})",
            "Status of the least healthy broker. Its /health endpoint gives the reason.",
            (0, CRITICAL),
            (0.5, WARNING),
            (1, OK),
        ),
        stat(
            "Offline partitions",
            "none",
            f"max(altair_partitions_leaderless{{{BY_CLUSTER}}})",
            "Partitions that have no leader and reject writes.",
            (0, OK),
            (1, CRITICAL),
        ),
        stat(
            "Under-replicated partitions",
            "none",
            f"max(altair_partitions_under_replicated{{{BY_CLUSTER}}})",
            "Partitions with at least one replica that is not in sync.",
            (0, OK),
            (1, WARNING),
        ),
        stat(
            "Lowest free disk space",
            "percentunit",
            f"min(altair_disk_free_bytes{{{BY_CLUSTER}}} / altair_disk_total_bytes{{{BY_CLUSTER}}})",
            "Free space on the broker with the fullest disk.",
            (0, CRITICAL),
            (0.05, WARNING),
            (0.15, OK),
        ),
        stat(
            "Connections",
            "none",
            f"sum(altair_active_connections{{{BY_CLUSTER}}})",
            "Open client connections.",
        ),
        Panel(
            "Record throughput",
            "cps",
            {
                "received": rate("altair_messages_received_total"),
                "acknowledged": rate("altair_messages_stored_total"),
                "consumed": rate("altair_messages_fetched_total"),
            },
        ),
        Panel(
            "Byte throughput",
            "Bps",
            {"produced": rate("altair_produced_bytes_total"), "consumed": rate("altair_fetched_bytes_total")},
        ),
        Panel(
            "Produce latency",
            "s",
            {
                "{{acks}}: p50": quantile(0.5, "altair_produce_seconds", "acks"),
                "{{acks}}: p99": quantile(0.99, "altair_produce_seconds", "acks"),
            },
            "Time from produce request to response, by acks setting. Empty while no records are produced.",
        ),
        Panel(
            "Failed records",
            "cps",
            {"{{reason}}": rate("altair_messages_failed_total", "reason")},
            "Records not stored, by error (see docs/errors.md). Clients retry not_leader errors.",
        ),
        Panel("Leaders per broker", "none", {"{{instance}}": f"altair_raft_leader{{{BY_CLUSTER}}}"}),
        Panel(
            "Component health",
            HEALTH_UNIT,
            {"{{component}}": f"min by (component) (altair_component_health{{{BY_CLUSTER}}})"},
            "The worst status of each component across all brokers.",
        ),
    ],
)

TOPICS = Dashboard(
    "topics",
    "Throughput and disk usage per topic.",
    {"topic": f"altair_topic_size_bytes{{{BY_CLUSTER}}}"},
    [
        Panel(
            "Records produced",
            "cps",
            {"{{topic}}": rate("altair_topic_stored_records_total", "topic", BY_TOPIC)},
        ),
        Panel(
            "Bytes produced", "Bps", {"{{topic}}": rate("altair_topic_stored_bytes_total", "topic", BY_TOPIC)}
        ),
        Panel(
            "Bytes consumed",
            "Bps",
            {"{{topic}}": rate("altair_topic_fetched_bytes_total", "topic", BY_TOPIC)},
        ),
        Panel(
            "Disk usage",
            "bytes",
            {"{{topic}}": f"sum by (topic) (altair_topic_size_bytes{{{BY_TOPIC}}})"},
            "Total size of all replicas.",
        ),
        Panel(
            "Projected daily growth",
            "bytes",
            {"{{topic}}": f"sum by (topic) (deriv(altair_topic_size_bytes{{{BY_TOPIC}}}[1h])) * 86400"},
            "Extrapolated from the last hour. Negative when retention deletes more than is produced.",
        ),
        Panel(
            "Records per batch",
            "none",
            {"mean": f"{rate('altair_batch_size_sum')} / {rate('altair_batch_size_count')}"},
            "Average across all topics. Producers that send one record per batch have low throughput.",
        ),
        Panel(
            "Mirror lag (time)",
            "s",
            {"{{topic}}": f"max by (topic) (altair_mirror_lag_seconds{{{BY_TOPIC}}})"},
            "How far the copy is behind the source. A failover would lose about this many seconds of writes.",
        ),
        Panel(
            "Mirror lag (records)",
            "none",
            {
                "{{topic}}": f"sum by (topic) (altair_mirror_lag_records{{{BY_TOPIC}}})",
                "{{topic}}: lost": f"sum by (topic) (altair_mirror_lost_records_total{{{BY_TOPIC}}})",
            },
            "Records not copied yet. Lost records were deleted at the source before they were copied.",
        ),
    ],
)

GROUPS = Dashboard(
    "groups",
    "Lag and backlog of consumer groups, queues and webhook subscriptions.",
    {"group": f'{{__name__=~"altair_group_lag_seconds|altair_queue_open", {BY_CLUSTER}}}'},
    [
        Panel(
            "Consumer lag (time)",
            "s",
            {"{{group}}: {{topic}}": f"max by (group, topic) (altair_group_lag_seconds{{{BY_GROUP}}})"},
            "Age of the oldest record that the group has not committed.",
        ),
        Panel(
            "Consumer lag (records)",
            "none",
            {"{{group}}: {{topic}}": f"sum by (group, topic) (altair_group_lag_messages{{{BY_GROUP}}})"},
        ),
        Panel(
            "Groups and members",
            "none",
            {
                "groups": f"max(altair_groups{{{BY_CLUSTER}}})",
                "members": f"max(altair_group_members{{{BY_CLUSTER}}})",
            },
            "Cluster-wide totals, regardless of the group filter.",
        ),
        Panel(
            "Queue backlog age",
            "s",
            {"{{group}}": f"max by (group) (altair_queue_oldest_seconds{{{BY_GROUP}}})"},
            "Age of the oldest unacknowledged record.",
        ),
        Panel(
            "Queue backlog",
            "none",
            {
                "{{group}}: backlog": f"sum by (group) (altair_queue_open{{{BY_GROUP}}})",
                "{{group}}: in flight": f"sum by (group) (altair_queue_leased{{{BY_GROUP}}})",
                "{{group}}: dead-lettered": f"sum by (group) (altair_queue_dead{{{BY_GROUP}}})",
            },
            "Dead-lettered records are counted since the current partition leaders were elected.",
        ),
        Panel("Delayed records", "none", {"not yet due": f"sum(altair_schedule_waiting{{{BY_CLUSTER}}})"}),
        Panel(
            "Webhook requests",
            "reqps",
            {"{{result}}": rate("altair_push_attempts_total", "result")},
            "Delivery attempts by result; done means accepted. See docs/metrics.md for the other results.",
        ),
        Panel(
            "Webhook endpoints",
            "none",
            {
                "requests in flight": f"sum(altair_push_in_flight{{{BY_CLUSTER}}})",
                "failing endpoints": f"sum(altair_push_circuits_open{{{BY_CLUSTER}}})",
            },
        ),
    ],
)

BROKERS = Dashboard(
    "brokers",
    "Disk, memory, connections and write-ahead log of each broker.",
    {"instance": f"altair_uptime_seconds{{{BY_CLUSTER}}}"},
    [
        Panel("Uptime", "s", {"{{instance}}": f"altair_uptime_seconds{{{BY_INSTANCE}}}"}),
        Panel(
            "Free disk space",
            "percentunit",
            {
                "{{instance}}": f"altair_disk_free_bytes{{{BY_INSTANCE}}}"
                f" / altair_disk_total_bytes{{{BY_INSTANCE}}}"
            },
            "A broker rejects writes when its free space is below 5% or 1 GiB, whichever is smaller.",
        ),
        Panel(
            "Memory usage",
            "percentunit",
            {
                "{{instance}}": f"altair_memory_bytes{{{BY_INSTANCE}}}"
                f" / altair_memory_limit_bytes{{{BY_INSTANCE}}}"
            },
            "Memory used by the broker, as a percentage of its memory limit.",
        ),
        Panel(
            "Fsync latency (p99)",
            "s",
            {
                "{{instance}}": quantile(0.99, "altair_wal_sync_seconds", "instance").replace(
                    BY_CLUSTER, BY_INSTANCE
                )
            },
            "Every acknowledged write waits for an fsync of the write-ahead log.",
        ),
        Panel(
            "Write-ahead log throughput",
            "Bps",
            {"{{instance}}": rate("altair_wal_written_bytes_total", "instance", BY_INSTANCE)},
        ),
        Panel(
            "Write-ahead log outstanding bytes",
            "bytes",
            {"{{instance}}": f"altair_wal_outstanding_bytes{{{BY_INSTANCE}}}"},
            "Size of the WAL files still needed. Producers are throttled near storage.wal_outstanding_max.",
        ),
        Panel(
            "Disk time by user",
            "percentunit",
            {"{{instance}}: {{work}}": rate("altair_disk_time_seconds_total", "instance, work", BY_INSTANCE)},
        ),
        Panel(
            "Disk at its limit",
            "percentunit",
            {"{{instance}}": rate("altair_disk_saturated_seconds_total", "instance", BY_INSTANCE)},
            "The heaviest writers slow down meanwhile. altair-cli explain names the largest user.",
        ),
        Panel(
            "Raft groups",
            "none",
            {
                "{{instance}}: total": f"altair_raft_groups{{{BY_INSTANCE}}}",
                "{{instance}}: leader": f"altair_raft_leader{{{BY_INSTANCE}}}",
            },
        ),
        Panel(
            "Raft apply lag",
            "none",
            {"{{instance}}": f"altair_raft_apply_lag{{{BY_INSTANCE}}}"},
            "Raft entries that are committed but not yet applied.",
        ),
        Panel("Connections", "none", {"{{instance}}": f"altair_active_connections{{{BY_INSTANCE}}}"}),
        Panel(
            "New connections and connection errors",
            "cps",
            {
                "{{instance}}: opened": rate("altair_connections_total", "instance", BY_INSTANCE),
                "{{instance}}: rejected or failed": rate(
                    "altair_connection_errors_total", "instance", BY_INSTANCE
                ),
            },
        ),
        Panel(
            "Remote storage throughput",
            "Bps",
            {
                "{{instance}}: uploaded": rate("altair_remote_uploaded_bytes_total", "instance", BY_INSTANCE),
                "{{instance}}: downloaded": rate("altair_remote_read_bytes_total", "instance", BY_INSTANCE),
            },
        ),
        Panel(
            "Upload lag",
            "bytes",
            {"{{instance}}": f"altair_remote_upload_lag_bytes{{{BY_INSTANCE}}}"},
            "Data of tiered topics that is due for upload. It stays on the disks until it is uploaded.",
        ),
    ],
)


def panel_json(panel: Panel, panel_id: int, grid_position: Json) -> Json:
    """Convert a panel to Grafana's JSON model."""
    steps = [{"color": color, "value": value} for value, color in panel.steps]
    if steps:
        steps[0]["value"] = None  # In Grafana, the base threshold has no lower bound.
    defaults: Json = {"unit": panel.unit, "color": {"mode": "palette-classic"}}
    if panel.unit == HEALTH_UNIT:
        defaults |= {
            "unit": "none",
            "min": 0,
            "max": 1,
            "mappings": [{"type": "value", "options": HEALTH_MAPPINGS}],
        }
    if panel.is_stat:
        defaults["color"] = {"mode": "thresholds"}
        defaults["thresholds"] = {"mode": "absolute", "steps": steps or [{"color": "text", "value": None}]}
        options: Json = {
            "reduceOptions": {"calcs": ["lastNotNull"]},
            "graphMode": "none",
            "colorMode": "value",
        }
    else:
        defaults["custom"] = {"fillOpacity": 10, "showPoints": "never"}
        options = {
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        }
    return {
        "id": panel_id,
        "type": "stat" if panel.is_stat else "timeseries",
        "title": panel.title,
        "description": panel.description,
        "gridPos": grid_position,
        "datasource": DATASOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
        "targets": [
            {"refId": chr(ord("A") + n), "datasource": DATASOURCE, "expr": query, "legendFormat": legend}
            for n, (legend, query) in enumerate(panel.queries.items())
        ],
    }


def variable(label: str, series: str) -> Json:
    """Create a dashboard variable that filters by a label. "All" also matches series without the label."""
    return {
        "type": "query",
        "name": label,
        "label": label.capitalize(),
        "datasource": DATASOURCE,
        "query": {"query": f"label_values({series}, {label})", "refId": label},
        "refresh": 2,
        "sort": 1,
        "multi": label != "cluster",
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": ["All"], "value": ["$__all"]},
    }


def dashboard_json(dashboard: Dashboard) -> Json:
    """Convert a dashboard to Grafana's JSON model. Panels are laid out from left to right."""
    panels: list[Json] = []
    left = top = 0
    for panel_id, panel in enumerate(dashboard.panels, start=1):
        width, height = (4, 4) if panel.is_stat else (12, 8)
        if left + width > GRID_WIDTH:
            left, top = 0, top + (4 if panels[-1]["type"] == "stat" else 8)
        panels.append(panel_json(panel, panel_id, {"x": left, "y": top, "w": width, "h": height}))
        left += width
    source = {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"}
    label_variables = [variable(label, series) for label, series in dashboard.labels.items()]
    return {
        "uid": f"altair-{dashboard.name}",
        "title": f"Altair: {dashboard.name}",
        "description": dashboard.description,
        "tags": ["altair"],
        "schemaVersion": 38,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": [source, variable("cluster", "altair_uptime_seconds"), *label_variables]},
        "links": [
            {
                "type": "dashboards",
                "title": "Altair",
                "tooltip": "",
                "icon": "external link",
                "targetBlank": False,
                "tags": ["altair"],
                "asDropdown": True,
                "includeVars": True,
                "keepTime": True,
            }
        ],
        "panels": panels,
    }


if __name__ == "__main__":
    for dashboard in (CLUSTER, TOPICS, GROUPS, BROKERS):
        path = Path(__file__).parent / "grafana" / f"{dashboard.name}.json"
        path.write_text(json.dumps(dashboard_json(dashboard), indent=1) + "\n", encoding="utf-8")
