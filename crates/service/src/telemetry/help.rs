//! The help text of each metric. Names have the form `bulkhead_<component>_<quantity>_<unit>`, with `_total` on
//! counters only.

/// The name of each metric without the `bulkhead_` prefix, and its help text.
const HELP: &[(&str, &str)] = &[
    (
        "account_admitted_units",
        "Work units used by each of the node's busiest accounts in the last one to two minutes.",
    ),
    ("account_queue_seconds", "Time that an account's requests waited in the last one to two minutes."),
    ("account_refused_requests", "Requests of an account that were refused in the last one to two minutes."),
    ("admission_held_units", "Units of the concurrency limit in use. A GET of 4 KiB costs one."),
    ("admission_limit_units", "The node's concurrency limit in units."),
    ("admission_queue_seconds", "Time that requests waited for admission."),
    ("admission_queued", "Requests waiting for admission."),
    ("admission_refusals_total", "Requests refused by admission, by reason."),
    ("build_info", "Always 1. The labels identify the running build."),
    ("cell_buckets", "Number of buckets in the cell."),
    ("cell_capacity", "Capacity of the cell, by dimension."),
    ("cell_down", "1 while the cell serves no requests."),
    ("cell_inline_bytes", "Size of the object bodies in the index, if the blueprint limits it."),
    ("cell_list_entries_touched_total", "Index entries read by listings."),
    ("cell_nodes", "Number of nodes in the cell."),
    ("cell_nodes_ready", "Nodes of the cell that are ready."),
    ("cell_queue_bytes", "Bytes of the messages in all queues of the cell."),
    ("cell_queue_messages", "Messages in all queues of the cell."),
    ("cell_queue_quota_bytes", "Bytes of messages at which the cell refuses senders."),
    ("cell_saved_bytes", "Logical bytes minus stored bytes: the saving from deduplication and copies by reference."),
    ("cell_standalone", "1 if the cell is standalone, and so keeps only one copy of its data."),
    ("cell_undo_log_bytes", "Bytes of overwritten and deleted objects that undo logs keep."),
    (
        "cell_undo_log_shortenings_total",
        "Times that records of an undo log were deleted early, because the cell was full.",
    ),
    ("cell_upload_pacing_timeouts_total", "Uploads that reached their longest wait while space was short."),
    ("cell_used", "Usage of the cell, by dimension."),
    ("chunk_batch_chunks", "Chunks written with one sync."),
    ("chunk_bytes_freed_total", "Bytes of chunks found to be garbage."),
    ("chunk_bytes_read_total", "Bytes of chunks read from disk."),
    ("chunk_bytes_written_total", "Bytes of chunks written to disk."),
    ("chunk_census_age_seconds", "Time since all chunks were last compared with the index."),
    ("chunk_compacted_bytes_total", "Bytes copied by compaction."),
    ("chunk_copies_failed_total", "Failed writes of chunk copies. Repair creates these copies later."),
    ("chunk_copies_repaired_total", "Missing copies made by repair."),
    ("chunk_damaged_total", "Damaged chunks found. They are read elsewhere and replaced."),
    ("chunk_disk_errors_total", "Failed reads, writes and syncs of the disk."),
    ("chunk_disk_free_bytes", "Free space on the node's disk."),
    ("chunk_disk_full", "1 while the disk has less free space than its reserve."),
    ("chunk_disk_reserve_bytes", "Free space below which the node refuses writes."),
    ("chunk_disk_suspect", "1 once the disk has failed or returned wrong bytes."),
    ("chunk_missing_copies", "Chunk copies missing from this node. NaN until the first count finishes."),
    ("chunk_read_seconds", "Time to read a chunk from disk."),
    ("chunk_reads_elsewhere_total", "Reads that another node served because the copy here was missing or damaged."),
    ("chunk_reads_hedged_total", "Reads that were also sent to a second node because the first was slow."),
    ("chunk_reconstructions_total", "Chunks decoded from their shards, for a read or for repair."),
    ("chunk_redundancy_seconds", "Estimated time until the node has all its chunks. NaN if there is no estimate."),
    ("chunk_repairs_dropped_total", "Repairs dropped because the queue was full. The next census finds them again."),
    ("chunk_repairs_queued", "Chunk copies waiting for repair."),
    ("chunk_scrub_age_seconds", "Maximum time since any chunk was last verified."),
    ("chunk_shards_invalid_total", "Shards and decoded chunks that did not match the checksums in a shard's trailer."),
    ("chunk_sync_seconds", "Time to sync chunks to disk."),
    ("chunk_syncs_total", "Syncs of chunks to disk."),
    ("chunk_third_copies_given_up_total", "Third copies left to repair because a node was too slow."),
    ("chunk_trash_removed_bytes_total", "Bytes freed by deleting emptied extents."),
    ("chunk_trash_rescued_total", "Chunks in emptied extents that were still needed, and were copied."),
    ("chunk_write_seconds", "Time to store a chunk, with its sync."),
    ("chunk_writes_abandoned_total", "Writes skipped because their request had already ended."),
    ("clock_jump_seconds", "How far the clock is ahead of the trusted time; 0 unless a jump is unconfirmed."),
    ("clock_offset_seconds", "How far the machine's clock is ahead of the time of its cell."),
    ("coding_bytes", "Length of the cell's blobs, by phase of erasure coding."),
    ("coding_coded_bytes_total", "Length of the blobs that the node has erasure coded."),
    ("coding_failures_total", "Failed attempts to erasure code a blob."),
    ("coding_overdue_seconds", "How long the first blob that waits for erasure coding has been due."),
    ("coding_raw_bytes", "Size of all copies and shards in a cell with erasure coding."),
    ("control_plane_account_backup_age_seconds", "Longest time since any account's most recent backup."),
    ("control_plane_backup_age_seconds", "Age of the newest snapshot of the directory."),
    ("control_plane_failed_operations", "Number of recent operations that failed."),
    ("control_plane_headroom_percent", "Free capacity of a region's open cells, in percent of one cell."),
    ("control_plane_headroom_stuck_total", "Checks that found too little headroom and could not stamp a cell."),
    ("control_plane_processes_started_total", "Processes that the control plane started."),
    ("control_plane_requests_total", "Requests to the control plane's API."),
    ("control_plane_standby_sync_age_seconds", "Longest time since a standby was last verified to match its account."),
    ("decryption_failures_total", "Reads that passed the CRC check but failed decryption, which indicates tampering."),
    ("disk_free_bytes", "Free space on one disk of the node."),
    ("disk_in_service", "1 while a disk is in service, and 0 otherwise."),
    ("disk_live_bytes", "Bytes of the chunks on a disk."),
    ("disk_read_p99_seconds", "99th percentile of a disk's read latency over the last minute."),
    ("disk_size_bytes", "Size of a disk's file system."),
    ("disk_sync_p99_seconds", "99th percentile of a disk's sync latency over the last minute."),
    ("endpoint_answer_seconds", "Time until the cell endpoint starts a response, without relays and long polls."),
    ("dns_connections_refused_total", "TCP connections that the DNS server closed because of its limits."),
    ("dns_nodes", "Nodes by the result of the DNS server's latest probe."),
    ("dns_queries_total", "DNS queries, by transport and response code."),
    ("dns_table_current", "1 while the DNS server receives routing updates from the control plane."),
    ("endpoint_relay_failures_total", "Failed attempts to relay a request to a router, by reason."),
    ("endpoint_requests_total", "Client requests to the cell endpoint, by path, status and outcome."),
    ("health_problems", "Fleet problems reported by `bulkhead health`."),
    ("http_connection_panics_total", "Connections that ended with a panic."),
    ("http_connections", "Open connections."),
    ("http_connections_evicted_total", "Idle client connections that were closed to make room for new ones."),
    ("http_connections_refused_total", "Connections rejected because the process or the source reached its limit."),
    ("http_proxy_headers_refused_total", "Connections with an unexpected or invalid PROXY header."),
    ("http_tls_handshakes_failed_total", "TLS handshakes that failed."),
    ("job_failures_total", "Failed steps of background jobs."),
    ("journal_lost_bytes_total", "Bytes of access logs and change journal entries that the node dropped."),
    ("lifecycle_examined_total", "Versions to which lifecycle rules were applied."),
    ("lifecycle_expired_total", "Versions, markers and uploads removed by lifecycle rules."),
    ("lifecycle_freed_bytes_total", "Bytes freed by lifecycle rules."),
    ("lifecycle_left_total", "Versions that lifecycle rules leave to the next pass."),
    ("lifecycle_locked_total", "Versions that lifecycle rules skipped because of object lock."),
    ("lifecycle_transitioned_total", "Versions whose storage class was changed by lifecycle rules."),
    ("limit_active_accounts", "Accounts whose limits the node tracks."),
    ("limit_refusals_total", "Requests refused because of an account's limits."),
    ("moves_total", "Finished account moves, by result."),
    ("pack_rewrite_bytes_total", "Bytes of mostly unused packs that were copied or dropped by rewriting them."),
    ("packs_indexed_total", "Packs from other cells or backups that were added to the fingerprint index."),
    ("probe_requests_total", "Probe requests, by cell and outcome: good, slow or failed."),
    ("probe_seconds", "Latency of probe requests through a router."),
    ("quarantine_refusals_total", "Requests refused by quarantine."),
    ("quarantine_shapes", "Kinds of requests in quarantine because they crashed nodes."),
    ("quarantine_unrecorded_requests_total", "Requests executed without being tracked for crash quarantine."),
    ("queue_waiters", "Requests that wait for a message."),
    ("replica_applied_entries", "Number of the last applied entry of the Raft log."),
    ("replica_apply_batch_entries", "Entries applied at once."),
    ("replica_damaged", "1 while the node's copy of the index is damaged."),
    ("replica_leads", "1 while this node leads its group."),
    ("replica_log_bytes", "Size of the Raft log."),
    ("replica_log_sync_seconds", "Time to sync the Raft log."),
    ("replica_log_syncs", "Syncs of the Raft log since the start."),
    ("replica_proposals_total", "Commands proposed to the group."),
    ("replica_quorum_lost", "1 while the node cannot reach a majority of its Raft group."),
    ("replica_read_rounds_total", "Read-index rounds. Each confirms a batch of reads."),
    ("replica_reads_leased_total", "Reads that needed no confirmation, because the node had a read lease."),
    ("replica_reads_total", "Reads that were confirmed to be current."),
    ("replica_rebuilds_total", "Times that a damaged index was rebuilt from another node."),
    ("replica_scrubs_total", "Finished scrubs of the index."),
    ("replica_slow_leader_handovers_total", "Leadership transfers caused by a slow leader."),
    ("replica_term", "Raft term."),
    ("replicas_total", "Attempts to replicate a version to other buckets, by result."),
    ("router_answer_seconds", "Time to the first byte of a cell's response."),
    ("router_breaker_changes_total", "Circuit breaker state changes."),
    ("router_breaker_open", "0 closed, 0.5 half-open, 1 open. `node=\"cell\"` is the cell's own breaker."),
    ("router_failed_tries_total", "Failed attempts, by reason."),
    ("router_hedged_requests_total", "Requests also sent to a second node because the first was slow."),
    ("router_relayed_requests_total", "Requests that cell endpoints relayed to this router."),
    ("router_requests_total", "Client requests, by cell, status and outcome."),
    ("router_table_entries", "Entries of the routing table."),
    ("router_table_sync_failures_total", "Failed updates of the routing table."),
    ("router_table_version", "Version of the routing table."),
    (
        "router_throttled_requests_total",
        "Requests that the router rejected because the cell is throttling the account.",
    ),
    ("s3_bytes_total", "Bytes received from and sent to clients."),
    ("s3_panics_total", "Requests that ended with a panic."),
    ("s3_refusals_total", "Requests refused before they were executed, by reason."),
    ("s3_request_seconds", "Request duration, until the whole response is sent."),
    ("s3_requests_total", "S3 requests, by operation and status."),
    ("setting_info", "Percentage of accounts with a variant of a setting."),
    ("setting_poll_failures_total", "Failed or invalid updates of the settings."),
    ("setting_version", "Version of the settings in use."),
    ("slo_allowed_ratio", "Share of a cell's requests that may fail, or be slow."),
    ("slo_budget_left_ratio", "Remaining fraction of a cell's 28-day error budget; negative if exceeded."),
    ("spooled_chunks_total", "Chunks that uploads filled on disk, because memory for bodies was short."),
    ("tls_certificate_remaining_seconds", "Time until a certificate expires; negative afterwards."),
    ("transfer_jobs_total", "Transfer jobs started, by kind and by whether a worker process or the leader runs them."),
    (
        "usage_uncounted_requests_total",
        "Requests left out of accounts' usage because the node had no room to count them.",
    ),
    ("webhook_attempts_total", "Attempts to deliver a message to a webhook, by outcome."),
    ("worker_connected", "1 while the worker can reach the control plane's leader."),
    ("worker_jobs", "Jobs running on the worker, by kind."),
];

/// Returns the help text of a metric, given its full name.
pub fn for_metric(name: &str) -> Option<&'static str> {
    let name = name.strip_prefix("bulkhead_")?;
    HELP.iter().find(|(entry_name, _)| *entry_name == name).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, path::Path};

    /// Returns the concatenated source files below a directory, except this file and `telemetry/metrics.rs`, whose
    /// tests make up a metric.
    fn read_sources(dir: &Path) -> String {
        let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
        let read = |path: std::path::PathBuf| match path.extension() {
            None => read_sources(&path),
            Some(_)
                if ["telemetry/help.rs", "telemetry/metrics.rs"].iter().any(|excluded| path.ends_with(excluded)) =>
            {
                String::new()
            }
            Some(_) => fs::read_to_string(&path).expect("readable"),
        };

        entries.map(read).collect()
    }

    #[test]
    fn help_texts_match_the_metrics_in_the_code() {
        let source_dirs = [
            "router/src",
            "router/dns/src",
            "cell",
            "control-plane/src",
            "control-plane/agent/src",
            "control-plane/hosting/src",
            "control-plane/worker/src",
            "crates/raft-store/src",
            "crates/service/src",
        ];

        let sources: String = source_dirs.iter().map(|dir| read_sources(&Path::new("../..").join(dir))).collect();
        for macro_call in ["counter!(", "gauge!(", "histogram!("] {
            let metric_names = sources
                .split(macro_call)
                .skip(1)
                .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
            metric_names.for_each(|name| assert!(for_metric(name).is_some(), "{name} has no help text"));
        }

        for (name, _) in HELP {
            assert!(sources.contains(&format!("\"bulkhead_{name}\"")), "there is no metric {name}");
        }
    }
}
