"""Writes Grafana's dashboards for Skein's own metrics. Run it after a change: python3 deploy/monitoring/dashboards.py"""

import json
import pathlib
import sys

FOLDER = pathlib.Path(__file__).parent.parent / "helm/skein/files/monitoring/dashboards"

# The panels of each dashboard: title, unit, and queries with their legends. `@` stands for the labels that the variables of
# the dashboard choose.
LATENCY = "histogram_quantile({}, sum by (le{}) (rate({}_bucket{{@}}[$__rate_interval])))"


def quantiles(metric: str, by: str = "") -> list[tuple[str, str]]:
    names = f"{{{{{by}}}}} " if by else ""
    return [(LATENCY.format(q, f", {by}" if by else "", metric), f"{names}p{int(q * 100)}") for q in (0.5, 0.99)]


def legend(by: str) -> str:
    return " ".join(f"{{{{{label}}}}}" for label in by.split(", "))


def rate(metric: str, by: str, labels: str = "@") -> list[tuple[str, str]]:
    return [(f"sum by ({by}) (rate({metric}{{{labels}}}[$__rate_interval]))", legend(by))]


def gauge(metric: str, by: str, how: str = "sum") -> list[tuple[str, str]]:
    return [(f"{how} by ({by}) ({metric}{{@}})", legend(by))]


def by_target(metric: str, is_rate: bool = False) -> list[tuple[str, str]]:
    value = f"rate({metric}{{@}}[$__rate_interval])" if is_rate else f"{metric}{{@}}"
    return [(f"sum by (target) ({value} * on (job, instance) group_left (target) skein_process_target{{@}})", "{{target}}")]


def lines(by: str, how: str = "rate", **metrics: str) -> list[tuple[str, str]]:
    """One query per metric, with its keyword in the legend. `how` is "rate", or the aggregation of gauges."""
    queries = {name: rate(metric, by) if how == "rate" else gauge(metric, by, how) for name, metric in metrics.items()}
    return [(query, f"{names} {name}") for name, [(query, names)] in queries.items()]


SPANS = ("Spans received", "spans/s", rate("tempo_distributor_spans_received_total", "tenant"))
BYTES = ("Bytes received", "Bps", rate("tempo_distributor_bytes_received_total", "tenant"))
REFUSED = ("Discarded spans", "spans/s", rate("tempo_discarded_spans_total", "tenant, reason"))
REFUSED_REQUESTS = ("Rejected requests", "reqps", rate("skein_receiver_refused_requests_total", "reason, permanent"))
PUSHES = ("Write latency", "s", quantiles("tempo_distributor_push_duration_seconds"))
PROTOCOLS = ("Spans by protocol", "spans/s", rate("tempo_receiver_accepted_spans", "receiver, transport"))
TO_INGESTERS = ("Requests to ingesters", "reqps", rate("tempo_distributor_ingester_appends_total", "ingester"))
TO_INGESTERS_FAILED = ("Failed requests to ingesters", "reqps", rate("tempo_distributor_ingester_append_failures_total", "ingester"))
LIVE_TRACES = ("Live traces", "short", gauge("tempo_ingester_live_traces", "instance"))
LIVE_BYTES = ("Live span bytes", "bytes", gauge("tempo_ingester_live_trace_bytes", "instance"))
DELAYED = ("Writes delayed by backpressure", "reqps", rate("skein_ingester_delayed_pushes_total", "instance"))
FLUSHED = ("Blocks flushed", "ops", rate("tempo_ingester_blocks_flushed_total", "instance"))
FLUSHES_FAILED = ("Failed flushes", "ops", rate("tempo_ingester_failed_flushes_total", "instance"))
FLUSH_TIME = ("Flush duration", "s", quantiles("tempo_ingester_flush_duration_seconds"))
LOG_BYTES = ("Disk WAL throughput", "Bps", rate("skein_ingest_wal_appended_bytes_total", "instance"))
LOG_SYNC = ("Disk WAL sync latency", "s", quantiles("skein_ingest_wal_sync_duration_seconds"))
REQUESTS = ("Requests", "reqps", rate("tempo_request_duration_seconds_count", "route, status_code"))
FAILED = ("Failed requests", "reqps", rate("tempo_request_duration_seconds_count", "route, status_code", '@, status_code=~"5..|error"'))
REQUEST_TIME = ("Request latency", "s", quantiles("tempo_request_duration_seconds", "route"))
QUEUE = ("Queued queries", "short", gauge("tempo_query_frontend_queue_length", "user"))
QUEUE_TIME = ("Queue duration", "s", quantiles("tempo_query_frontend_queue_duration_seconds"))
RUNNING = ("Running queries", "short", gauge("skein_frontend_queries_running", "instance"))
QUERY_MEMORY = (
    "Query memory",
    "bytes",
    [("sum by (instance) (skein_engine_memory_reserved_bytes{@})", "{{instance}}"), ("max (skein_engine_memory_limit_bytes{@})", "limit")],
)
MEMORY_REFUSED = ("Queries rejected by the memory limit", "ops", rate("skein_engine_memory_refused_total", "instance"))
STORE = ("Object store requests", "reqps", rate("tempodb_backend_request_duration_seconds_count", "operation, status_code"))
STORE_TIME = ("Object store latency", "s", quantiles("tempodb_backend_request_duration_seconds", "operation"))
STORE_READ = ("Object store read throughput", "Bps", rate("skein_store_read_bytes_total", "instance"))
STORE_WRITTEN = ("Object store write throughput", "Bps", rate("skein_store_written_bytes_total", "instance"))
CACHE = (
    "Disk cache hit ratio",
    "percentunit",
    [
        (
            ("sum (rate(skein_disk_cache_hits_total{@}[$__rate_interval])) / (sum (rate(skein_disk_cache_hits_total{@}[$__rate_interval]))"
            " + sum (rate(skein_disk_cache_misses_total{@}[$__rate_interval])))"),
            "all",
        )
    ],
)
BLOCKS = ("Blocks", "short", gauge("tempodb_blocklist_length", "tenant", "max"))
POLLS = ("Blocklist poll duration", "s", quantiles("tempodb_blocklist_poll_duration_seconds"))
OUTSTANDING = ("Compaction backlog", "short", gauge("tempodb_compaction_outstanding_blocks", "tenant", "max"))
MERGED = ("Blocks compacted", "ops", rate("tempodb_compaction_blocks_total", "level"))
MERGE_ERRORS = ("Compaction errors", "ops", rate("tempodb_compaction_errors_total", "instance"))
DELETED = ("Blocks deleted by retention", "ops", rate("tempodb_retention_deleted_total", "instance"))
RING = ("Ring members", "short", gauge("tempo_ring_members", "name, state", "max"))
CPU = ("CPU", "short", by_target("process_cpu_seconds_total", is_rate=True))
MEMORY = ("Memory", "bytes", by_target("process_resident_memory_bytes"))
CPU_EACH = ("CPU", "short", rate("process_cpu_seconds_total", "instance"))
MEMORY_EACH = ("Memory", "bytes", gauge("process_resident_memory_bytes", "instance"))
FILES = ("Open files", "short", by_target("process_open_fds"))
CONNECTIONS = ("Connections", "short", gauge("tempo_tcp_connections", "protocol"))

INDEXING = [
    ("Unindexed blocks", "short", gauge("skein_catalog_unsettled_blocks", "tenant", "max")),
    ("Age of the oldest unindexed block", "s", gauge("skein_catalog_unsettled_age_seconds", "tenant", "max")),
    ("Compaction jobs", "ops", rate("skein_catalog_jobs_total", "kind, result")),
    ("Busy workers", "short", rate("skein_catalog_job_seconds_total", "kind")),
    ("Index segments", "short", gauge("skein_catalog_periods", "tenant", "max")),
    ("Unreadable and lost blocks", "short", lines("tenant", "max", unreadable="skein_catalog_unreadable_blocks", lost="skein_catalog_lost_blocks")),
    ("Corruption found since the process started", "short",
     lines("instance", "sum", objects="skein_storage_corruptions_total", WAL="skein_ingest_wal_corrupt_segments_total")),
    ("Bytes verified by the scrubber", "Bps", rate("skein_scrub_read_bytes_total", "instance")),
]
RETENTION = [
    ("Stored bytes", "bytes", gauge("tempodb_backend_bytes_total", "tenant, status", "max")),
    ("Age up to which all traces are kept", "s", gauge("skein_retention_complete_seconds", "tenant", "max")),
    ("Expired blocks", "ops", lines("instance", marked="tempodb_retention_marked_for_deletion_total", deleted="tempodb_retention_deleted_total",
                                    failed="tempodb_retention_errors_total")),
    ("Retention or downsampling fails", "short", gauge("skein_retention_failing", "tenant", "max")),
    ("Retention shortened by max_bytes", "short", gauge("skein_retention_size_limited", "tenant", "max")),
    ("Time left to undo a reduced retention", "s", gauge("skein_retention_grace_seconds", "tenant", "max")),
    ("Open deletion requests", "short", gauge("skein_deletions_open", "tenant", "max")),
    ("Age of the oldest deletion request", "s", gauge("skein_deletions_age_seconds", "tenant", "max")),
]
RULES = [
    ("Evaluations", "ops", lines("tenant", all="skein_rule_evaluations_total", failed="skein_rule_evaluation_failures_total",
                                 missed="skein_rule_evaluations_missed_total")),
    ("Evaluation latency", "s", quantiles("skein_rule_evaluation_duration_seconds")),
    ("Alerts", "short", gauge("skein_rule_alerts", "tenant, state") + lines("tenant", "sum", omitted="skein_rule_alerts_omitted")),
    ("Notifications", "reqps", lines("tenant, receiver", all="skein_rule_notifications_total", failed="skein_rule_notification_failures_total")
     + lines("tenant", dropped="skein_rule_notifications_dropped_total")),
    ("Alert memory", "bytes", gauge("skein_rule_alerts_memory_bytes", "tenant")),
    ("Template failures", "ops", rate("skein_rule_template_failures_total", "tenant")),
    ("Lease holders", "short", gauge("skein_rule_lease_held", "tenant")),
    ("Failures to read or save the state", "ops", rate("skein_rule_state_failures_total", "tenant")),
    ("Invalid rule files", "short", gauge("skein_rule_files_broken", "tenant", "max")),
    ("Remote write", "samples/s", lines("remote_name", sent="prometheus_remote_storage_samples_total", retried="prometheus_remote_storage_samples_retried_total",
                                        rejected="prometheus_remote_storage_samples_failed_total", dropped="prometheus_remote_storage_samples_dropped_total")),
]

ROLE = "The processes of one role. In monolithic mode, one process has every role."
DASHBOARDS = {
    "writes": ("Skein / Writes", "The write path: receivers, WAL and block flushes.", None,
               [SPANS, BYTES, REFUSED, PUSHES, LIVE_BYTES, DELAYED, FLUSHED, FLUSHES_FAILED, FLUSH_TIME, LOG_SYNC]),
    "reads": ("Skein / Reads", "The read path: queries, caches and the object store.", None,
              [REQUESTS, FAILED, REQUEST_TIME, QUEUE_TIME, QUERY_MEMORY, MEMORY_REFUSED, STORE, STORE_TIME, STORE_READ, CACHE]),
    "resources": ("Skein / Resources", "Resource usage of all processes.", None, [CPU, MEMORY, FILES, CONNECTIONS, BLOCKS, RING]),
    "indexing": ("Skein / Indexing", "How compaction keeps up with new blocks, and their integrity.", None, INDEXING),
    "retention": ("Skein / Retention and deletions", "What is stored, what expires, and requests to delete or mask traces.", None, RETENTION),
    "rules": ("Skein / Rules", "Alerting and recording rules, and the delivery of their results.", "all|query-frontend|read|scalable-single-binary", RULES),
    "distributor": ("Skein / Distributor", ROLE, "all|distributor|write|scalable-single-binary",
                    [SPANS, PROTOCOLS, REFUSED, REFUSED_REQUESTS, PUSHES, TO_INGESTERS, TO_INGESTERS_FAILED, CPU_EACH, MEMORY_EACH]),
    "ingester": ("Skein / Ingester", ROLE, "all|ingester|write|scalable-single-binary",
                 [LIVE_TRACES, LIVE_BYTES, DELAYED, LOG_BYTES, FLUSHED, FLUSHES_FAILED, FLUSH_TIME, STORE_WRITTEN, CPU_EACH, MEMORY_EACH]),
    "querier": ("Skein / Querier", ROLE, "all|querier|read|scalable-single-binary",
                [STORE, STORE_TIME, STORE_READ, CACHE, QUERY_MEMORY, MEMORY_REFUSED, CPU_EACH, MEMORY_EACH]),
    "query-frontend": ("Skein / Query-frontend", ROLE, "all|query-frontend|read|scalable-single-binary",
                       [REQUESTS, REQUEST_TIME, RUNNING, QUEUE, QUEUE_TIME, QUERY_MEMORY, CPU_EACH, MEMORY_EACH]),
    "compactor": ("Skein / Compactor", ROLE, "all|compactor|backend|backend-scheduler|backend-worker|scalable-single-binary",
                  [OUTSTANDING, MERGED, MERGE_ERRORS, DELETED, BLOCKS, POLLS, CPU_EACH, MEMORY_EACH]),
}


def variable(name: str, query: str) -> dict:
    return {
        "name": name, "type": "query", "datasource": {"type": "prometheus", "uid": "${datasource}"}, "query": {"query": query, "refId": name},
        "refresh": 2, "includeAll": True, "multi": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}, "sort": 1,
    }


def panel(number: int, title: str, unit: str, queries: list[tuple[str, str]], labels: str) -> dict:
    targets = [
        {"refId": chr(ord("A") + place), "expr": query.replace("@", labels), "legendFormat": legend} for place, (query, legend) in enumerate(queries)
    ]
    return {
        "id": number + 1, "type": "timeseries", "title": title, "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "gridPos": {"h": 8, "w": 12, "x": number % 2 * 12, "y": number // 2 * 8},
        "fieldConfig": {"defaults": {"unit": unit, "min": 0, "custom": {"fillOpacity": 10, "showPoints": "never"}}, "overrides": []},
        "options": {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi", "sort": "desc"}},
        "targets": targets,
    }


def dashboard(name: str) -> dict:
    title, description, targets, panels = DASHBOARDS[name]
    instances = f'skein_process_target{{target=~"{targets}"}}' if targets else "skein_process_target"
    labels = 'namespace=~"$namespace", instance=~"$instance"'
    datasource = {"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"}
    variables = [datasource, variable("namespace", "label_values(skein_process_target, namespace)"), variable("instance", f"label_values({instances}, instance)")]
    if targets:
        # Otherwise "All" would mean `.*`, and so the processes of all roles.
        del variables[-1]["allValue"]
    return {
        "uid": f"skein-{name}", "title": title, "description": description, "tags": ["skein"], "schemaVersion": 39, "editable": True,
        "time": {"from": "now-1h", "to": "now"}, "refresh": "30s", "templating": {"list": variables},
        "links": [{"type": "dashboards", "title": "Skein", "tags": ["skein"], "asDropdown": True, "keepTime": True, "includeVars": False}],
        "panels": [panel(number, *content, labels) for number, content in enumerate(panels)],
    }


def main(folder: pathlib.Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for name in DASHBOARDS:
        (folder / f"{name}.json").write_text(json.dumps(dashboard(name), indent=1) + "\n")


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else FOLDER)
