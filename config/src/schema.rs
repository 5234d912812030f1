//! Every key of Tempo's configuration from version 2.8 to 3.1 and of its main branch, with its effect in Skein, and the keys
//! that were removed between 2.0 and 2.7. [`super::walk`] checks a configuration against this tree.
//!
//! An entry of a section describes one key, or several keys whose names are separated by spaces.
//! Keys below an entry that is not a section are not checked here.

use super::tls::{CLIENT_AUTH_TYPES, CLIENT_TLS, CURVES};

/// The form of a value. [`super::yaml`] knows the spellings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Bool,
    /// A whole number that is not negative.
    Integer,
    /// A whole number up to 65535.
    Port,
    /// A duration in Go's notation, such as `1h30m`, or in nanoseconds.
    Duration,
    /// A duration after which data is deleted. Nanoseconds are accepted only for whole minutes, since
    /// other numbers are meant in another unit.
    Retention,
    /// Any scalar.
    Text,
    /// A list of scalars.
    Texts,
    /// One of these words. Empty means that the key is not set.
    OneOf(&'static [&'static str]),
    /// Any form. The reader of the key checks it.
    Free,
}

/// A node in the tree of keys.
#[derive(Debug)]
pub enum Node {
    /// The key is read by Skein.
    Key(Kind),
    /// The key is accepted with a warning.
    Ignored,
    /// The key is accepted. A note says why nothing is lost without it. `missing.rs` lists the
    /// values that get a warning instead.
    Unneeded(&'static str),
    /// The key is accepted. A warning says which function is missing.
    Missing(&'static str),
    /// Like [`Missing`](Self::Missing), for a section that only asks for the function if its key of
    /// this name is true.
    MissingIf(&'static str, &'static str),
    /// Like [`Missing`](Self::Missing), for a section that asks for the function unless its key of
    /// this name is false.
    MissingUnlessOff(&'static str, &'static str),
    /// The key cannot be switched off: `false` gives a warning that says so.
    AlwaysOn(&'static str),
    /// The key is an error that says what to do instead, unless its value is empty or false. It
    /// must not be ignored, because the user relies on it.
    Refused(&'static str),
    /// A map of keys.
    Section(&'static [(&'static str, Node)]),
}

use Kind::{Bool, Duration, Free, Integer, OneOf, Port, Retention, Text, Texts};
use Node::{AlwaysOn, Key, Missing, MissingIf, MissingUnlessOff, Refused, Section, Unneeded};

/// The reason why keys of a cluster have no effect in a single process.
pub const ONE_PROCESS: &str = "not needed, as all components run in one process";
const BY_ITSELF: &str = "not needed, as Skein tunes this automatically";
const OWN_BLOCKS: &str = "not needed, as Skein has its own block format";
const NO_CACHE: &str = "not needed, as frequently read data is cached in memory";
const IN_COLLECTOR: &str =
    "spans are not forwarded; configure the collector to export to both destinations";
const NO_REQUEST_LOG: &str = "requests are not logged; /metrics counts them by route and status";
const SOURCE_ADDRESSES: &str = "only rejected requests are logged, with the client's address; behind a gateway, set access.trusted_gateways";
const NO_KAFKA: &str = "spans do not go through Kafka; they are stored directly";
const LOCAL_BLOCKS: &str = "not needed, as queries find live spans without it";
const NO_TRACING: &str = "not needed, as Skein does not trace itself";
const ALWAYS_ON: &str = "not needed, as it is always on";
const ALL_SEARCHED: &str = "not needed, as all attributes can be searched";
const NO_SCAN_LIMIT: &str = "queries cannot be limited by the bytes that they scan; limit their time \
    range with max_duration or the overrides max_search_duration and max_metrics_duration, and remove this key";
const ONLY_WITH_SCAN_LIMIT: &str = "not needed, as it only relaxes a limit on scanned bytes";
const NO_BUDGET: &str = "queries are not counted against a budget";
const ONLY_FOR_S3_EXPRESS: &str = "not needed, as the backend is not s3express";
const NO_CLUSTER_CHECK: &str = "the cluster label of requests is not validated";

const COMPACTION: Node = Section(&[
    ("block_retention compacted_block_retention", Key(Retention)),
    ("compaction_window late_request_wait compaction_cycle max_time_per_tenant", Key(Duration)),
    (
        "max_compaction_objects max_compaction_spans max_block_bytes retention_concurrency",
        Key(Integer),
    ),
    ("max_compaction_level max_input_blocks min_input_blocks", Key(Integer)),
    ("retention_block_concurrency", Unneeded(BY_ITSELF)),
    ("rewrite_tempo_blocks", Key(Bool)),
    ("scrub_interval", Key(Duration)),
    ("scrub_bytes_per_second scrub_requests_per_second", Key(Integer)),
    ("v2_in_buffer_bytes v2_out_buffer_bytes v2_prefetch_traces_count", Unneeded(OWN_BLOCKS)),
    ("chunk_size_bytes flush_size_bytes iterator_buffer_size", Unneeded(OWN_BLOCKS)),
]);

/// How the metrics generator makes series for one tenant. Keys that are not set have the value from
/// [`GENERATOR`].
const GENERATOR_OVERRIDES: Node = Section(&[
    ("processors", Key(Texts)),
    ("max_active_series native_histogram_max_bucket_number", Key(Integer)),
    ("collection_interval ingestion_time_range_slack", Key(Duration)),
    ("disable_collection", Key(Bool)),
    ("generate_native_histograms", Key(OneOf(&["classic", "native", "both"]))),
    ("native_histogram_bucket_factor trace_id_label_name", Key(Text)),
    ("remote_write_headers", Key(Free)),
    (
        "processor",
        Section(&[
            (
                "span_metrics",
                Section(&[
                    ("histogram_buckets dimension_mappings filter_policies", Key(Free)),
                    ("intrinsic_dimensions", Key(Free)),
                    ("dimensions target_info_excluded_dimensions", Key(Texts)),
                    ("enable_target_info enable_instance_label", Key(Bool)),
                    ("enable_tracestate_span_multiplier", Key(Bool)),
                    ("span_multiplier_key", Key(Text)),
                ]),
            ),
            (
                "service_graphs",
                Section(&[
                    ("max_items", Key(Integer)),
                    ("histogram_buckets filter_policies", Key(Free)),
                    ("dimensions peer_attributes database_name_attributes", Key(Texts)),
                    (
                        "enable_client_server_prefix enable_messaging_system_latency_histogram enable_virtual_node_label",
                        Key(Bool),
                    ),
                    ("enable_tracestate_span_multiplier", Key(Bool)),
                    ("span_multiplier_key", Key(Text)),
                ]),
            ),
            ("host_info", Section(&[("host_identifiers", Key(Texts)), ("metric_name", Key(Text))])),
            ("local_blocks", Unneeded(LOCAL_BLOCKS)),
        ]),
    ),
    (
        "native_histogram_min_reset_duration",
        Unneeded("not needed, as histogram resolution is reduced when there are too many buckets"),
    ),
    ("ring_size forwarder", Unneeded(ONE_PROCESS)),
    ("max_active_entities max_cardinality_per_label", Key(Integer)),
    ("span_name_sanitization", Key(OneOf(&["disabled", "dry_run", "enabled"]))),
]);

/// How the metrics generator makes series for all tenants.
const GENERATOR: Node = Section(&[
    (
        "processor",
        Section(&[
            (
                "span_metrics",
                Section(&[
                    ("histogram_buckets dimension_mappings filter_policies", Key(Free)),
                    (
                        "intrinsic_dimensions",
                        Section(&[(
                            "service span_name span_kind status_code status_message",
                            Key(Bool),
                        )]),
                    ),
                    ("dimensions target_info_excluded_dimensions", Key(Texts)),
                    ("enable_target_info enable_instance_label", Key(Bool)),
                    ("enable_tracestate_span_multiplier", Key(Bool)),
                    ("span_multiplier_key", Key(Text)),
                    (
                        "subprocessors",
                        Unneeded("not needed, as the processor names select the subprocessors"),
                    ),
                ]),
            ),
            (
                "service_graphs",
                Section(&[
                    ("wait", Key(Duration)),
                    ("max_items", Key(Integer)),
                    ("histogram_buckets filter_policies", Key(Free)),
                    ("dimensions peer_attributes database_name_attributes", Key(Texts)),
                    (
                        "enable_client_server_prefix enable_messaging_system_latency_histogram enable_virtual_node_label",
                        Key(Bool),
                    ),
                    ("enable_tracestate_span_multiplier", Key(Bool)),
                    ("span_multiplier_key", Key(Text)),
                    ("workers", Unneeded(BY_ITSELF)),
                ]),
            ),
            ("host_info", Section(&[("host_identifiers", Key(Texts)), ("metric_name", Key(Text))])),
            ("local_blocks", Unneeded(LOCAL_BLOCKS)),
        ]),
    ),
    (
        "registry",
        Section(&[
            ("collection_interval stale_duration", Key(Duration)),
            ("external_labels", Key(Free)),
            ("inject_tenant_id_as", Key(Text)),
            ("max_label_name_length max_label_value_length", Key(Integer)),
        ]),
    ),
    (
        "storage",
        Section(&[
            ("path", Key(Text)),
            ("remote_write", Key(Free)),
            ("remote_write_flush_deadline", Key(Duration)),
            ("remote_write_add_org_id_header", Key(Bool)),
            ("remote_write_queue_bytes", Key(Integer)),
            ("wal", Unneeded(BY_ITSELF)),
        ]),
    ),
    ("metrics_ingestion_time_range_slack", Key(Duration)),
    ("instance_id", Key(Text)),
    ("traces_storage traces_query_storage query_timeout", Unneeded(LOCAL_BLOCKS)),
    ("disable_local_blocks", Unneeded(LOCAL_BLOCKS)),
    ("ring ring_mode override_ring_key disable_grpc", Unneeded(ONE_PROCESS)),
    ("codec ingest_concurrency", Unneeded(BY_ITSELF)),
    ("limiter_type", Key(OneOf(&["series", "entity"]))),
    ("leave_consumer_group_on_shutdown skip_stale_backlog_on_startup", Unneeded(NO_KAFKA)),
]);

/// The limits of a tenant: `overrides.defaults`, and the entries of the file with limits per
/// tenant.
pub const LIMITS: Node = Section(&[
    (
        "ingestion",
        Section(&[
            ("rate_limit_bytes burst_size_bytes tenant_shard_size", Key(Integer)),
            ("retry_info_enabled", Key(Bool)),
            ("rules", Key(Free)),
            ("creation_grace_period", Key(Duration)),
            ("rate_strategy", Key(OneOf(&["local", "global"]))),
            (
                "log_events",
                Section(&[
                    ("enabled", Key(Bool)),
                    (
                        "min_severity",
                        Key(OneOf(&["trace", "debug", "info", "warn", "error", "fatal"])),
                    ),
                ]),
            ),
            (
                "max_traces_per_user max_global_traces_per_user",
                Unneeded("not needed, as live traces are limited by size in bytes"),
            ),
            ("max_attribute_bytes", Unneeded("not needed, as attributes are not truncated")),
            ("artificial_delay", Missing("no artificial delay is added to requests")),
        ]),
    ),
    (
        "read",
        Section(&[
            ("max_search_duration max_metrics_duration max_sql_duration", Key(Duration)),
            ("max_bytes_per_tag_values_query max_condition_groups_per_tag_query", Key(Integer)),
            ("max_sql_rows max_sql_bytes max_sql_memory_bytes", Key(Integer)),
            ("left_pad_trace_ids metrics_extrapolate span_pruning_enabled", Key(Bool)),
            ("max_search_scanned_bytes max_metrics_scanned_bytes", Refused(NO_SCAN_LIMIT)),
            ("min_search_duration min_metrics_duration", Unneeded(ONLY_WITH_SCAN_LIMIT)),
            (
                "query_budget",
                Section(&[("mode", Missing(NO_BUDGET)), ("rate burst", Unneeded(NO_BUDGET))]),
            ),
            (
                "span_pruning_awareness engine_bytes_tracking",
                Missing("responses do not have this statistic"),
            ),
            (
                "max_blocks_per_tag_values_query unsafe_query_hints metrics_spanonly_fetch",
                Unneeded(BY_ITSELF),
            ),
        ]),
    ),
    ("global", Section(&[("max_bytes_per_trace", Key(Integer))])),
    (
        "compaction",
        Section(&[
            ("block_retention", Key(Retention)),
            ("compaction_window", Key(Duration)),
            ("compaction_disabled", Key(Bool)),
            ("keep", Key(Free)),
            ("rollup_attributes", Key(Texts)),
            ("max_bytes", Key(Integer)),
        ]),
    ),
    ("storage", Unneeded(OWN_BLOCKS)),
    ("forwarder", Unneeded("not needed, as spans are not forwarded")),
    (
        "max_search_bytes_per_trace search_tags_allow_list search_tags_deny_list",
        Unneeded(ALL_SEARCHED),
    ),
    ("forwarders", Missing(IN_COLLECTOR)),
    ("cost_attribution", Section(&[("max_cardinality", Key(Integer)), ("dimensions", Key(Free))])),
    ("metrics_generator", GENERATOR_OVERRIDES),
]);

const SERVER_TLS: Node = Section(&[
    ("cert key client_ca cert_file key_file client_ca_file", Key(Text)),
    ("client_auth_type", Key(OneOf(CLIENT_AUTH_TYPES))),
]);

const SERVER: Node = Section(&[
    ("http_listen_port grpc_listen_port", Key(Port)),
    ("http_listen_address grpc_listen_address http_path_prefix", Key(Text)),
    ("allowed_hosts", Key(Texts)),
    ("graceful_shutdown_timeout", Key(Duration)),
    (
        "grpc_server_max_recv_msg_size grpc_server_max_send_msg_size grpc_server_max_concurrent_streams",
        Key(Integer),
    ),
    ("log_level", Key(OneOf(&["debug", "info", "warn", "error"]))),
    ("log_format", Key(OneOf(&["logfmt", "json"]))),
    ("http_tls_config grpc_tls_config", SERVER_TLS),
    (
        "tls_min_version",
        Key(OneOf(&["VersionTLS10", "VersionTLS11", "VersionTLS12", "VersionTLS13"])),
    ),
    ("tls_cipher_suites", Key(Text)),
    ("tls_allow_plaintext", Key(Bool)),
    ("tls_curve_preferences", Missing(CURVES)),
    (
        "proxy_protocol_enabled",
        Missing("the PROXY protocol is not supported; disable it in the load balancer"),
    ),
    (
        "cluster_validation",
        Section(&[
            ("label additional_labels", Unneeded(NO_CLUSTER_CHECK)),
            ("grpc http", MissingIf("enabled", NO_CLUSTER_CHECK)),
        ]),
    ),
    (
        "http_listen_network grpc_listen_network",
        Unneeded("not needed, as the address decides between IPv4 and IPv6"),
    ),
    (
        "http_listen_conn_limit grpc_listen_conn_limit grpc_collect_max_streams_by_conn",
        Unneeded(BY_ITSELF),
    ),
    (
        "http_server_read_timeout http_server_read_header_timeout http_server_write_timeout http_server_idle_timeout",
        Key(Duration),
    ),
    (
        "grpc_server_max_connection_idle grpc_server_max_connection_age grpc_server_max_connection_age_grace",
        Key(Duration),
    ),
    ("grpc_server_keepalive_time grpc_server_keepalive_timeout", Key(Duration)),
    ("grpc_server_min_time_between_pings", Unneeded(BY_ITSELF)),
    (
        "grpc_server_ping_without_stream_allowed grpc_server_num_workers grpc_server_stats_tracking_enabled",
        Unneeded(BY_ITSELF),
    ),
    (
        "grpc_server_recv_buffer_pools_enabled grpc_server_read_buffer_size grpc_server_write_buffer_size",
        Unneeded(BY_ITSELF),
    ),
    ("register_instrumentation", AlwaysOn("/metrics is always served")),
    (
        "report_grpc_codes_in_instrumentation_label_enabled metrics_cache_duration",
        Unneeded(BY_ITSELF),
    ),
    ("enable_open_metrics_text_created_samples throughput", Unneeded(BY_ITSELF)),
    (
        "log_source_ips_enabled log_source_ips_full log_source_ips_header log_source_ips_regex",
        Unneeded(SOURCE_ADDRESSES),
    ),
    (
        "log_request_headers log_request_at_info_level_enabled log_request_exclude_headers_list",
        Unneeded(NO_REQUEST_LOG),
    ),
    ("http_log_closed_connections_without_response_enabled", Unneeded(NO_REQUEST_LOG)),
    (
        "trace_request_headers trace_request_exclude_headers_list create_new_traces",
        Unneeded(NO_TRACING),
    ),
]);

const QUERY_FRONTEND: Node = Section(&[
    (
        "search",
        Section(&[
            (
                "default_result_limit max_result_limit default_spans_per_span_set max_spans_per_span_set",
                Key(Integer),
            ),
            ("max_duration query_backend_after", Key(Duration)),
            ("max_scanned_bytes", Refused(NO_SCAN_LIMIT)),
            ("min_duration", Unneeded(ONLY_WITH_SCAN_LIMIT)),
            (
                "timeout",
                Missing("searches have no separate timeout; set query_frontend.api_timeout"),
            ),
            (
                "concurrent_jobs target_bytes_per_job query_ingesters_until ingester_shards most_recent_shards",
                Unneeded(BY_ITSELF),
            ),
            (
                "duration_slo throughput_bytes_slo metadata_slo",
                Unneeded("requests are not tracked against an SLO"),
            ),
        ]),
    ),
    (
        "metrics",
        Section(&[
            ("max_duration", Key(Duration)),
            ("max_intervals max_exemplars max_response_series partial_cache_bytes", Key(Integer)),
            ("sampling_attribute", Key(Text)),
            ("max_scanned_bytes", Refused(NO_SCAN_LIMIT)),
            ("min_duration", Unneeded(ONLY_WITH_SCAN_LIMIT)),
            (
                "concurrent_jobs target_bytes_per_job query_backend_after interval exemplars streaming_shards",
                Unneeded(BY_ITSELF),
            ),
            (
                "duration_slo throughput_bytes_slo",
                Unneeded("requests are not tracked against an SLO"),
            ),
        ]),
    ),
    (
        "max_query_expression_size_bytes max_outstanding_per_tenant max_concurrent_queries max_memory_bytes",
        Key(Integer),
    ),
    ("max_grpc_streaming_packet_size max_spill_bytes", Key(Integer)),
    ("spill_path", Key(Text)),
    ("multi_tenant_queries_enabled tempo_parity", Key(Bool)),
    ("api_timeout query_end_cutoff stream_first_after stream_interval", Key(Duration)),
    ("url_deny_list", Key(Texts)),
    ("jaeger", Section(&[("listen_address", Key(Text)), ("max_dependency_spans", Key(Integer))])),
    ("mcp_server", Section(&[("allowed_origins", Key(Texts)), ("enabled", Key(Bool))])),
    (
        "trace_by_id",
        Section(&[
            ("span_pruning_enabled_by_default", Key(Bool)),
            ("span_pruning_enabled", Unneeded("not needed, as any request may ask for pruning")),
            (
                "query_shards concurrent_shards blocks_per_shard hedge_requests_at hedge_requests_up_to",
                Unneeded(BY_ITSELF),
            ),
            ("duration_slo throughput_bytes_slo external_enabled", Unneeded(BY_ITSELF)),
        ]),
    ),
    (
        "query_tracker",
        Section(&[
            ("enabled", Missing("there is no page /status/active-queries")),
            (
                "max_queries_per_tenant max_query_text_bytes",
                Unneeded("not needed, as active queries are not listed"),
            ),
        ]),
    ),
    (
        "job_cost max_batch_size max_retries response_consumers weights rf1_after skip_ast_transformations",
        Unneeded(BY_ITSELF),
    ),
    ("query_shards tolerate_failed_blocks querier_forget_delay", Unneeded(BY_ITSELF)),
    ("log_query_request_headers", Unneeded(NO_REQUEST_LOG)),
    ("allowed_headers", Unneeded(ONE_PROCESS)),
]);

const S3: Node = Section(&[
    ("bucket prefix endpoint region access_key secret_key session_token tls_ca_path", Key(Text)),
    ("insecure forcepathstyle tls_insecure_skip_verify", Key(Bool)),
    ("bucket_lookup_type hedge_requests_up_to", Key(Integer)),
    ("hedge_requests_at", Key(Duration)),
    (
        "sse",
        Section(&[
            ("type kms_key_id encryption_key", Key(Text)),
            (
                "kms_encryption_context",
                Missing("objects are encrypted with the key, but without this context"),
            ),
        ]),
    ),
    (
        "tls_cert_path tls_key_path",
        Missing("no client certificate is presented to the object store"),
    ),
    (
        "storage_class tags metadata",
        Missing("not applied to written objects; use a bucket rule to set it"),
    ),
    (
        "tls_server_name tls_cipher_suites tls_min_version signature_v2 enable_dual_stack checksum_type",
        Unneeded(BY_ITSELF),
    ),
    ("part_size list_blocks_concurrency native_aws_auth_enabled", Unneeded(BY_ITSELF)),
    ("max_idle_connections max_idle_connections_per_host", Unneeded(BY_ITSELF)),
    ("retry_max_attempts", Key(Integer)),
    ("retry_backoff_initial retry_backoff_max", Key(Duration)),
]);

const GCS: Node = Section(&[
    ("bucket_name prefix endpoint", Key(Text)),
    ("insecure", Key(Bool)),
    ("hedge_requests_at", Key(Duration)),
    ("hedge_requests_up_to", Key(Integer)),
    ("object_cache_control object_metadata", Missing("not applied to written objects")),
    ("max_retries", Key(Integer)),
    ("chunk_buffer_size list_blocks_concurrency", Unneeded(BY_ITSELF)),
]);

const AZURE: Node = Section(&[
    (
        "storage_account_name storage_account_key container_name prefix endpoint_suffix user_assigned_id",
        Key(Text),
    ),
    ("use_managed_identity use_federated_token", Key(Bool)),
    ("hedge_requests_at", Key(Duration)),
    ("hedge_requests_up_to", Key(Integer)),
    ("max_buffers buffer_size use_v2_sdk list_blocks_concurrency", Unneeded(BY_ITSELF)),
]);

const TRACE_STORAGE: Node = Section(&[
    ("backend", Key(OneOf(&["local", "s3", "gcs", "azure"]))),
    ("local", Section(&[("path", Key(Text))])),
    ("s3", S3),
    ("s3express", Unneeded(ONLY_FOR_S3_EXPRESS)),
    ("gcs", GCS),
    ("azure", AZURE),
    ("disk_cache", Section(&[("path", Key(Text)), ("max_bytes", Key(Integer))])),
    ("memory_cache", Section(&[("blocks_bytes blooms_bytes spans_bytes", Key(Integer))])),
    (
        "wal",
        Section(&[
            ("path", Key(Text)),
            ("sync", Key(OneOf(&["always", "batch", "never"]))),
            ("v2_encoding encoding search_encoding version", Unneeded(OWN_BLOCKS)),
            ("completedfilepath blocksfilepath", Unneeded(OWN_BLOCKS)),
            (
                "ingestion_time_range_slack",
                Unneeded("not needed, as spans of any age are found by their timestamps"),
            ),
        ]),
    ),
    (
        "block_version",
        Missing(
            "has no effect, as each block gets the version that makes it smallest; remove the key",
        ),
    ),
    ("blocklist_poll", Key(Duration)),
    ("blocklist_poll_concurrency blocklist_poll_tenant_concurrency", Key(Integer)),
    (
        "blocklist_poll_fallback blocklist_poll_tenant_index_builders blocklist_poll_stale_tenant_index",
        Unneeded(BY_ITSELF),
    ),
    (
        "blocklist_poll_jitter_ms blocklist_poll_tolerate_consecutive_errors blocklist_poll_tolerate_tenant_failures",
        Unneeded(BY_ITSELF),
    ),
    ("blocklist_poll_tenant_index_v2", Unneeded(OWN_BLOCKS)),
    ("empty_tenant_deletion_enabled empty_tenant_deletion_age pool", Unneeded(BY_ITSELF)),
    ("block search", Unneeded(OWN_BLOCKS)),
    (
        "cache cache_min_compaction_level cache_max_block_age cache_control background_cache memcached redis",
        Unneeded(NO_CACHE),
    ),
]);

/// The whole tree of keys.
pub const ROOT: Node = Section(&[
    ("target http_api_prefix", Key(Text)),
    ("multitenancy_enabled auth_enabled stream_over_http_enabled", Key(Bool)),
    ("shutdown_delay", Key(Duration)),
    (
        "search_enabled metrics_generator_enabled autocomplete_filtering_enabled",
        Unneeded(ALWAYS_ON),
    ),
    ("use_otel_tracer", Unneeded(NO_TRACING)),
    ("span_profiling", Unneeded("not needed, as Skein does not profile its own spans")),
    ("enable_go_runtime_metrics", Unneeded("not needed, as there is no Go runtime")),
    (
        "memory",
        Section(&[
            ("limit_bytes", Key(Integer)),
            (
                "automemlimit_enabled automemlimit_ratio automemlimit_refresh_interval",
                Unneeded(
                    "not needed, as memory budgets are derived from the container's limit or memory.limit_bytes",
                ),
            ),
        ]),
    ),
    ("server", SERVER),
    (
        "internal_server",
        MissingIf(
            "enable",
            "there is no internal server; point probes at /ready on server.http_listen_port",
        ),
    ),
    (
        "distributor",
        Section(&[
            ("receivers", Key(Free)),
            ("retry_after_on_resource_exhausted", Key(Duration)),
            (
                "ring override_ring_key extend_writes ingester_write_path_enabled",
                Unneeded(ONE_PROCESS),
            ),
            ("max_attribute_bytes", Unneeded("not needed, as attributes are not truncated")),
            (
                "log_received_spans log_discarded_spans",
                Section(&[("enabled include_all_attributes filter_by_status_error", Key(Bool))]),
            ),
            ("log_received_traces", Key(Bool)),
            (
                "metric_received_spans",
                MissingIf(
                    "enabled",
                    "spans are not counted by service; use the TraceQL query { } | rate() by \
                     (resource.service.name)",
                ),
            ),
            ("forwarders", Missing(IN_COLLECTOR)),
            (
                "usage",
                Section(&[(
                    "cost_attribution",
                    Section(&[
                        ("enabled", Key(Bool)),
                        ("max_cardinality", Key(Integer)),
                        ("stale_duration", Key(Duration)),
                    ]),
                )]),
            ),
            ("artificial_delay", Missing("no artificial delay is added to requests")),
            ("kafka_write_path_enabled", Missing(NO_KAFKA)),
            ("kafka_config", Unneeded(NO_KAFKA)),
        ]),
    ),
    (
        "ingester_client metrics_generator_client live_store_client backend_scheduler_client",
        Unneeded(ONE_PROCESS),
    ),
    ("querier partition_ring_live_store live_store block_builder", Unneeded(ONE_PROCESS)),
    ("memberlist", Key(Free)),
    (
        "cluster",
        Section(&[
            ("listen_address", Key(Text)),
            ("listen_port", Key(Port)),
            ("live_wait join_wait", Key(Duration)),
            ("timer_speedup", Key(Integer)),
            ("client_tls", CLIENT_TLS),
        ]),
    ),
    (
        "access",
        Section(&[
            ("key_file", Key(Text)),
            (
                "tokens",
                Section(&[
                    ("jwks_url issuer audience tenants_claim rights_claim", Key(Text)),
                    ("refresh_interval", Key(Duration)),
                    (
                        "login",
                        Section(&[(
                            "authorize_url token_url client_id client_secret scopes",
                            Key(Text),
                        )]),
                    ),
                ]),
            ),
            ("trusted_gateways", Key(Texts)),
            ("allow_deletions_without_key", Key(Bool)),
        ]),
    ),
    (
        "ingester",
        Section(&[
            (
                "trace_idle_period trace_live_period max_block_duration complete_block_timeout flush_check_period",
                Key(Duration),
            ),
            ("max_block_bytes concurrent_flushes", Key(Integer)),
            ("flush_all_on_shutdown", Key(Bool)),
            (
                "log",
                Section(&[("backend", Key(OneOf(&["disk", "store"]))), ("linger", Key(Duration))]),
            ),
            ("lifecycler partition_ring override_ring_key", Unneeded(ONE_PROCESS)),
            ("flush_op_timeout", Unneeded(BY_ITSELF)),
            ("use_flatbuffer_search", Unneeded(OWN_BLOCKS)),
            ("flush_object_storage", AlwaysOn("live spans are always flushed to the object store")),
        ]),
    ),
    ("query_frontend", QUERY_FRONTEND),
    (
        "compactor",
        Section(&[
            ("compaction", COMPACTION),
            ("disabled", Key(Bool)),
            ("ring override_ring_key", Unneeded(ONE_PROCESS)),
        ]),
    ),
    (
        "backend_worker",
        Section(&[
            ("compaction", COMPACTION),
            (
                "ring override_ring_key backend_scheduler_addr backoff finish_on_shutdown_timeout",
                Unneeded(ONE_PROCESS),
            ),
        ]),
    ),
    (
        "backend_scheduler",
        Section(&[
            ("compaction", COMPACTION),
            (
                "provider",
                Section(&[
                    (
                        "compaction",
                        Section(&[
                            ("compaction", COMPACTION),
                            (
                                "min_input_blocks max_input_blocks max_compaction_level",
                                Key(Integer),
                            ),
                            (
                                "measure_interval max_jobs_per_tenant min_cycle_interval backoff",
                                Unneeded(BY_ITSELF),
                            ),
                        ]),
                    ),
                    ("retention redaction", Unneeded(BY_ITSELF)),
                ]),
            ),
            (
                "work tenant_measurement_interval max_jobs_per_tenant maintenance_interval backend_flush_interval",
                Unneeded(BY_ITSELF),
            ),
            ("job_timeout local_work_path", Unneeded(BY_ITSELF)),
        ]),
    ),
    ("metrics_generator", GENERATOR),
    (
        "ruler",
        Section(&[
            ("directory webhook_url external_url tenant_label", Key(Text)),
            ("alertmanager_url alertmanager_client webhook_client external_labels", Key(Free)),
            ("alert_relabel_configs", Key(Free)),
            ("query_offset poll_interval lease_duration", Key(Duration)),
            ("max_concurrent_queries", Key(Integer)),
        ]),
    ),
    ("ingest", MissingUnlessOff("enabled", NO_KAFKA)),
    ("storage", Section(&[("trace", TRACE_STORAGE)])),
    ("llm", Section(&[("prices", Key(Free))])),
    ("ui", Section(&[("enabled", Key(Bool)), ("links questions", Key(Free))])),
    (
        "overrides",
        Section(&[
            ("defaults", LIMITS),
            ("per_tenant_override_config", Key(Text)),
            ("per_tenant_override_period", Key(Duration)),
            (
                "user_configurable_overrides",
                Section(&[
                    ("enabled", Key(Bool)),
                    ("poll_interval", Key(Duration)),
                    (
                        "client",
                        Section(&[
                            ("backend", Key(OneOf(&["local", "s3", "gcs", "azure"]))),
                            ("local", Section(&[("path", Key(Text))])),
                            ("s3", S3),
                            ("s3express", Unneeded(ONLY_FOR_S3_EXPRESS)),
                            ("gcs", GCS),
                            ("azure", AZURE),
                            ("confirm_versioning", Unneeded(BY_ITSELF)),
                        ]),
                    ),
                    ("api", Section(&[("check_for_conflicting_runtime_overrides", Key(Bool))])),
                ]),
            ),
            ("enable_legacy_overrides", Unneeded("not needed, as both formats are accepted")),
            (
                "max_search_bytes_per_trace search_tags_allow_list search_tags_deny_list",
                Unneeded(ALL_SEARCHED),
            ),
            // Tempo's older flat form has this key here. The others are moved to the defaults.
            ("forwarders", Missing(IN_COLLECTOR)),
        ]),
    ),
    ("usage_report", Unneeded("Skein sends no usage reports")),
    ("cache", Unneeded(NO_CACHE)),
]);

/// The keys of overrides in Tempo's older flat form, with their current path. `metrics_generator_x`
/// becomes `metrics_generator.x`, except for the beginnings in [`LEGACY_GENERATOR_SECTIONS`].
pub const LEGACY_OVERRIDES: &[(&str, &str)] = &[
    ("ingestion_rate_limit_bytes", "ingestion.rate_limit_bytes"),
    ("ingestion_burst_size_bytes", "ingestion.burst_size_bytes"),
    ("ingestion_rate_strategy", "ingestion.rate_strategy"),
    ("ingestion_tenant_shard_size", "ingestion.tenant_shard_size"),
    ("ingestion_max_attribute_bytes", "ingestion.max_attribute_bytes"),
    ("ingestion_artificial_delay", "ingestion.artificial_delay"),
    ("ingestion_retry_info_enabled", "ingestion.retry_info_enabled"),
    ("max_traces_per_user", "ingestion.max_traces_per_user"),
    ("max_global_traces_per_user", "ingestion.max_global_traces_per_user"),
    ("max_bytes_per_trace", "global.max_bytes_per_trace"),
    ("max_search_duration", "read.max_search_duration"),
    ("max_metrics_duration", "read.max_metrics_duration"),
    ("max_bytes_per_tag_values_query", "read.max_bytes_per_tag_values_query"),
    ("max_blocks_per_tag_values_query", "read.max_blocks_per_tag_values_query"),
    ("max_condition_groups_per_tag_query", "read.max_condition_groups_per_tag_query"),
    ("left_pad_trace_ids", "read.left_pad_trace_ids"),
    ("metrics_spanonly_fetch", "read.metrics_spanonly_fetch"),
    ("span_pruning_enabled", "read.span_pruning_enabled"),
    ("span_pruning_awareness", "read.span_pruning_awareness"),
    ("engine_bytes_tracking", "read.engine_bytes_tracking"),
    ("unsafe_query_hints", "read.unsafe_query_hints"),
    ("ingestion_creation_grace_period", "ingestion.creation_grace_period"),
    ("metrics_extrapolate", "read.metrics_extrapolate"),
    ("max_search_scanned_bytes", "read.max_search_scanned_bytes"),
    ("max_metrics_scanned_bytes", "read.max_metrics_scanned_bytes"),
    ("min_search_duration", "read.min_search_duration"),
    ("min_metrics_duration", "read.min_metrics_duration"),
    ("query_budget_mode", "read.query_budget.mode"),
    ("query_budget_rate", "read.query_budget.rate"),
    ("query_budget_burst", "read.query_budget.burst"),
    ("forwarder_queue_size", "forwarder.queue_size"),
    ("forwarder_workers", "forwarder.workers"),
    ("block_retention", "compaction.block_retention"),
    ("compaction_window", "compaction.compaction_window"),
    ("compaction_disabled", "compaction.compaction_disabled"),
    ("parquet_dedicated_columns", "storage.parquet_dedicated_columns"),
];

/// Beginnings of `metrics_generator_x` that name a section, with the path of the section.
pub const LEGACY_GENERATOR_SECTIONS: &[(&str, &str)] = &[
    ("processor_span_metrics_", "processor.span_metrics."),
    ("processor_service_graphs_", "processor.service_graphs."),
    ("processor_host_info_", "processor.host_info."),
    ("processor_local_blocks_", "processor.local_blocks."),
    ("forwarder_", "forwarder."),
];
