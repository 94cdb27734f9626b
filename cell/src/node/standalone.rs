//! The calls with which a standalone server runs a [`Node`] in its own process.

use super::{Node, StartError};
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    cell_recovery::RecoveryCommand,
    command::{Command, CommandEnvelope},
    format::{self, NEWEST_FORMAT},
    keys::FAMILIES,
};
use bulkhead_cell_jobs::startup_reserve::StartupReserve;
use bulkhead_cell_limits::standalone::{READINESS_POLL_INTERVAL, STARTUP_RESERVE_BYTES};
use bulkhead_model::{NodeId, Timestamp, api::cell::FreshnessMarker};
use bulkhead_raft_store::{
    FormGroupError, OpenError, Replica,
    log_repair::{self, ClosedReplica, RepairedLog},
};
use bulkhead_router::upstream::local_node::LocalNode;
use bulkhead_service::{Env, build, env::Tasks, server_upgrade, telemetry::Metrics};
use std::path::{Path, PathBuf};

pub const NEWEST_INDEX_FORMAT: u8 = NEWEST_FORMAT;

/// If the disk is full, releases the space that the standalone node in `data_dir` has reserved for startup. A server
/// calls this before it writes anything, because its control plane needs that space too.
pub fn release_startup_reserve(data_dir: &Path) {
    StartupReserve::new(data_dir, 0, Tasks::default()).with_full_size(STARTUP_RESERVE_BYTES).release_if_disk_full();
}

/// Repairs the log of the index in `dir`. If entries may be lost, the index then recovers as after a rollback of its
/// disk: it reuses no blob id, keeps recent chunks, starts new backup chains, and has its accounts checked.
///
/// # Errors
/// Fails like [`log_repair::repair_offline`].
pub async fn repair_index_log(dir: PathBuf, node_id: NodeId, env: &Env) -> Result<Option<RepairedLog>, OpenError> {
    // No index has this previous marker. The command has no time of its own, so it does not move the index's.
    let marker = FreshnessMarker { previous: Timestamp(u64::MAX), at: env.clock.wall_time() };
    let command = Command::Recovery(RecoveryCommand::StoreFreshnessMarker(marker));
    let encoded_command = format::encode(&CommandEnvelope::new(Timestamp::default(), command));
    let replica = ClosedReplica { dir, node_id, families: &FAMILIES };
    log_repair::repair_offline(replica, Some(encoded_command.into()), env).await
}

impl Node {
    pub fn has_newest_format(&self) -> bool {
        self.replica.format_version() == NEWEST_FORMAT
    }

    /// Forms the Raft group of a new standalone cell, and waits until the index accepts writes. Idempotent.
    ///
    /// # Errors
    /// Fails if the node's blueprint is not the standalone one, or if the node has chunks but no index.
    pub async fn form_standalone_group(&self) -> Result<(), StartError> {
        if !self.chunks.is_standalone() {
            return Err(FormGroupError("the node does not have the standalone blueprint".to_owned()).into());
        }

        if !self.replica.is_formed().await? {
            // A new index would reference none of the chunks, so they would be freed.
            if !self.chunks.local_store().list_page(None, 1).is_empty() {
                let reason = "the node has object data but no index; restore its whole data directory";
                return Err(FormGroupError(reason.to_owned()).into());
            }
            self.replica.form_group(std::slice::from_ref(&self.member)).await?;
        }

        Ok(self.replica.prepare_sole_node(self.member.peer_address).await?)
    }

    /// Returns the conditions that the node is waiting for before it serves tenants, as `/readyz` lists them.
    pub fn readiness_blockers(&self) -> Vec<String> {
        (self.readiness_check)()
    }

    /// Whether the node is ready for tenants.
    pub fn is_ready(&self) -> bool {
        self.readiness_blockers().is_empty()
    }

    /// Waits until the node is ready for tenants. The caller must limit the wait.
    pub async fn wait_until_ready(&self) {
        while !self.is_ready() {
            tokio::time::sleep(READINESS_POLL_INTERVAL).await;
        }
    }

    /// Returns the service behind the node's S3 listener, for a router in the same process.
    pub fn local_node(&self) -> LocalNode {
        LocalNode::new(self.member.node, self.s3.clone())
    }

    /// Returns the metrics of the process, including the node's gauges that are sampled at each scrape.
    pub fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }
}

/// Returns what a standalone node with a ready index is still waiting for. Its first request may arrive within a
/// millisecond of its election, and must already be encrypted and find a place for its chunks.
pub(super) fn not_ready_reason(replica: &Replica, chunks: &ChunkStore) -> Option<String> {
    // A node that is serving must stay ready while an upgrade finishes.
    let may_keep_format =
        || server_upgrade::current().map_or_else(build::is_on_trial, |upgrade| upgrade.started_on_trial);
    if !chunks.is_standalone() {
        None
    } else if replica.format_version() < NEWEST_FORMAT && !may_keep_format() {
        Some("the index to switch to the newest format".to_owned())
    } else {
        chunks.topology().is_none().then(|| "the chunk store to learn the cell's members".to_owned())
    }
}
