//! Replaces this node's damaged copy of the replicated state with a verified copy from another node.
//!
//! The copy is made at startup, because damage can also stop Raft or prevent the database from opening. A running node
//! restarts for this purpose once its group has a majority without it. The node keeps its stored vote and its log, so
//! Raft's safety guarantees still hold. If no node has an intact state, the damaged nodes serve all rows that are still
//! readable, and try to [merge](crate::merge) an intact copy from which the first of them can be rebuilt.
//!
//! A node is stalled if a command needs its damaged rows. Raft then stops, but the process continues until there is a
//! source, because a merge may need the node's other rows.

use crate::{
    format_version,
    limits::{
        DAMAGE_CHECK_INTERVAL, DAMAGED_COMPACTION_DELAY, MERGE_RETRY_DELAY_MAX, MERGE_RETRY_DELAY_MIN,
        MERGED_COPY_LIFETIME, PEER_STATE_QUERY_TIMEOUT, REBUILD_RETRY_DELAY,
    },
    medium::Log,
    membership::leader_candidates,
    merge::{Merge, MergeError},
    network::{PeerRpc, PeerServer, path, wire},
    quorum::is_majority,
    snapshot::{self, Checkpoints, StoredCheckpoint, run_blocking},
    store::{
        DamageMarker, Store, files,
        verify::{VerifyPurpose, verify},
    },
    types::{Membership, Peer, position_after},
};
use bulkhead_service::Env;
use futures::{TryStreamExt as _, future::join_all};
use http_body_util::BodyExt as _;
use openraft::{
    EntryPayload,
    async_runtime::watch::WatchReceiver as _,
    storage::{RaftLogReader as _, RaftLogStorage as _},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};
use tokio_util::io::StreamReader;

/// The file in which a rebuild saves the group's members before it deletes the checkpoint, so that an interrupted
/// rebuild can still find its peers.
const MEMBERS_FILE: &str = "MEMBERS";

/// A node's report on whether its state is damaged, and how many entries it has applied. A node that offers a merged
/// copy reports on that copy instead.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StateHealth {
    pub is_damaged: bool,
    pub applied_position: u64,
}

impl StateHealth {
    /// Returns whether this state can be copied to a node whose log begins at position `log_start`. It must be intact
    /// and include all earlier entries.
    fn can_be_source(self, log_start: u64) -> bool {
        !self.is_damaged && self.applied_position >= log_start.max(1)
    }
}

/// Returns the [`StateHealth`] of each other node that responds.
async fn fetch_peer_health(node: u64, membership: &Membership, peer_rpc: &PeerRpc) -> BTreeMap<u64, StateHealth> {
    let mut calls = Vec::new();
    for (&id, peer) in membership.nodes() {
        if id != node {
            calls.push(async move {
                Some((
                    id,
                    peer_rpc.send_message(id, peer, path::STATE_HEALTH, &(), PEER_STATE_QUERY_TIMEOUT).await.ok()?,
                ))
            });
        }
    }

    join_all(calls).await.into_iter().flatten().collect()
}

/// Returns whether a damaged node may restart: a majority must remain available, and some node must be able to provide
/// a copy. Damaged nodes with lower ids restart first, so they do not count as available.
fn may_restart(
    node: u64,
    log_start: u64,
    voter_sets: &[BTreeSet<u64>],
    peer_health: &BTreeMap<u64, StateHealth>,
) -> bool {
    let available_nodes =
        peer_health.iter().filter(|(id, health)| !health.is_damaged || **id > node).map(|(id, _)| *id).collect();
    is_majority(voter_sets, &available_nodes) && has_source(peer_health, log_start)
}

fn has_source(peer_health: &BTreeMap<u64, StateHealth>, log_start: u64) -> bool {
    peer_health.values().any(|health| health.can_be_source(log_start))
}

/// Returns whether a node that has no source should merge one. A stalled node leaves that to the running nodes while
/// they have a majority, because one of them would take its offer as a sign that the group can spare a node.
fn should_merge(is_stalled: bool, voter_sets: &[BTreeSet<u64>], peer_health: &BTreeMap<u64, StateHealth>) -> bool {
    if is_stalled { !is_majority(voter_sets, &peer_health.keys().copied().collect()) } else { !peer_health.is_empty() }
}

/// Waits until the state is damaged and the node should restart. A leader with a damaged state that may not restart yet
/// tries to transfer leadership.
pub(crate) async fn wait_until_restart_needed(server: &PeerServer, peer_rpc: &PeerRpc, last_rebuild_failed: bool) {
    let clock = &server.leader_ops.env.clock;
    let mut retry_at = last_rebuild_failed.then(|| clock.now() + REBUILD_RETRY_DELAY);
    let store = &server.leader_ops.format_gate.store;
    let mut enable_compactions_at = store.damage_reason().map(|_| clock.now() + DAMAGED_COMPACTION_DELAY);
    let mut merge_at = clock.now();
    let mut merge_retry_delay = MERGE_RETRY_DELAY_MIN;
    loop {
        clock.sleep_coarse(DAMAGE_CHECK_INTERVAL).await;
        if enable_compactions_at.is_some_and(|enable_at| clock.now() >= enable_at) {
            let task_store = Arc::clone(store);
            let enable = move || task_store.enable_compactions().map_err(io::Error::other);
            match run_blocking(&server.leader_ops.env.tasks, enable).await {
                Ok(()) => enable_compactions_at = None,
                Err(error) => tracing::error!(%error, "cannot enable the compaction of the index"),
            }
        }

        let is_damaged = store.damage_reason().is_some();
        metrics::gauge!("bulkhead_replica_damaged").set(u8::from(is_damaged));
        if !is_damaged {
            continue;
        }

        let metrics = server.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let peer_health = fetch_peer_health(server.node_id, membership, peer_rpc).await;
        let log_start = position_after(metrics.purged.as_ref());
        let is_stalled = store.is_stalled();
        if !has_source(&peer_health, log_start)
            && should_merge(is_stalled, membership.get_joint_config(), &peer_health)
            && clock.now() >= merge_at
        {
            let merge = Merge { server, peer_rpc, membership };
            // Stalled peers report no health, but can contribute to the merge of another stalled node.
            let may_contribute = |id: &u64| *id != server.node_id && (is_stalled || peer_health.contains_key(id));
            let peers: Vec<_> = membership.nodes().map(|(id, _)| *id).filter(may_contribute).collect();
            if let Err(error) = offer_merged_copy(&merge, &peers, log_start).await {
                tracing::error!(%error, "cannot merge an intact index");
                merge_at = clock.now() + merge_retry_delay;
                merge_retry_delay = MERGE_RETRY_DELAY_MAX.min(merge_retry_delay * 2);
            }
            continue;
        }

        if is_stalled {
            if has_source(&peer_health, log_start) {
                return;
            }
            // The monitor, which otherwise does this, has ended together with Raft.
            server.held_views.release_expired(clock.now());
            continue;
        }

        // A merge provides a new source, so an earlier failure is no reason to wait.
        if server.held_views.take_was_called() {
            retry_at = None;
        }

        let is_safe_to_restart =
            |peer_health: &_| may_restart(server.node_id, log_start, membership.get_joint_config(), peer_health);
        if retry_at.is_none_or(|retry_at| clock.now() >= retry_at) && is_safe_to_restart(&peer_health) {
            if let Err(error) = prepare_restart(server).await {
                tracing::error!(%error, "cannot copy the index");
                retry_at = Some(clock.now() + REBUILD_RETRY_DELAY);
                continue;
            }

            // Set the flag and then query the peers again. If two nodes decide to restart at the same time, at least
            // one of them sees that the other is restarting.
            server.is_restarting.store(true, Ordering::SeqCst);
            if is_safe_to_restart(&fetch_peer_health(server.node_id, membership, peer_rpc).await) {
                return;
            }
            server.is_restarting.store(false, Ordering::SeqCst);
        }

        let is_intact = |id: &u64| peer_health.get(id).is_some_and(|health| !health.is_damaged);
        let successor = leader_candidates(&metrics).into_iter().find(is_intact);
        if let Some(successor) = successor
            && let Err(error) = server.raft.trigger().transfer_leader(successor).await
        {
            tracing::warn!(%error, "a leader with a damaged index cannot step down");
        }
    }
}

/// Merges an intact copy and offers it to the other nodes. Stops as soon as another node can be a source, because that
/// node has been rebuilt or has merged a copy of its own.
async fn offer_merged_copy(merge: &Merge<'_>, peers: &[u64], log_start: u64) -> Result<(), MergeError> {
    let Merge { server, peer_rpc, membership } = *merge;
    let env = &server.leader_ops.env;
    let offer = async {
        prepare_restart(server).await?;
        let copy = merge.run(peers).await?;
        tracing::warn!(position = copy.position(), "an intact index was merged; another node will copy it");
        *server.merged_copy.lock() = Some(copy);
        env.clock.sleep_coarse(MERGED_COPY_LIFETIME).await;
        Ok::<_, MergeError>(())
    };
    let wait_for_other_source = async {
        loop {
            // The pause is random, so that two nodes rarely give up their copies for each other at the same time.
            tokio::time::sleep(DAMAGE_CHECK_INTERVAL / 2 + env.rng.jitter(DAMAGE_CHECK_INTERVAL)).await;
            merge.renew_views().await;
            if has_source(&fetch_peer_health(server.node_id, membership, peer_rpc).await, log_start) {
                break;
            }
        }
    };

    let result = tokio::select! {
        biased;
        result = Box::pin(offer) => result,
        () = Box::pin(wait_for_other_source) => Ok(()),
    };
    let copy = server.merged_copy.lock().take();
    env.tasks.run_blocking_work(move || drop(copy)).await.map_err(io::Error::other)?;
    result
}

/// Fails if a restart would be useless, because the damage cannot be recorded for the next process or the disk has no
/// space for a copy.
async fn prepare_restart(server: &PeerServer) -> io::Result<()> {
    let database = server.leader_ops.format_gate.store.database();
    let checkpoints = Arc::clone(&server.checkpoints);
    let check = move || {
        database.damage_marker().map_or(Ok(()), DamageMarker::persist)?;
        let Some(checkpoint) = checkpoints.current() else { return Ok(()) };
        let files = files::list_dir(&checkpoint.database_dir())?;
        checkpoints.check_free_space(files.iter().map(|file| Ok(file.metadata()?.len())).sum::<io::Result<_>>()?)
    };

    run_blocking(&server.leader_ops.env.tasks, check).await
}

/// Rebuilds a damaged state at startup, before the store is opened.
pub(crate) struct Rebuild<'a> {
    pub node: u64,
    pub dir: PathBuf,
    pub newest_format: u8,
    pub log: Log,
    pub checkpoints: &'a Arc<Checkpoints>,
    pub peer_rpc: &'a PeerRpc,
    pub env: &'a Env,
}

impl Rebuild<'_> {
    /// Replaces the state with a copy from another node. Returns `true` if copying was attempted and every attempt
    /// failed. The store is unchanged unless a copy has passed verification.
    pub async fn run(mut self) -> io::Result<bool> {
        let membership = self.last_membership().await?;
        let log_start = position_after(self.log.get_log_state().await?.last_purged_log_id.as_ref());
        let mut sources = Vec::from_iter(fetch_peer_health(self.node, &membership, self.peer_rpc).await);
        sources.retain(|(_, source)| source.can_be_source(log_start));
        sources.sort_by_key(|(_, source)| std::cmp::Reverse(source.applied_position));

        for &(source_node, _) in &sources {
            let Some(peer) = membership.get_node(&source_node) else { continue };
            tracing::warn!(source = source_node, "the index is damaged; copying it from another node");
            match self.download(source_node, peer, log_start).await {
                Ok(copy) => return self.install(copy).await.map(|()| false),
                Err(error) => tracing::error!(source = source_node, %error, "cannot copy the index"),
            }
        }

        tracing::error!("no other node has provided an intact index; continuing with the damaged one");
        Ok(!sources.is_empty())
    }

    /// Finds the group's members without reading the state.
    async fn last_membership(&mut self) -> io::Result<Membership> {
        let checkpoint = self.checkpoints.current();
        let from = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.position());
        let mut latest_membership =
            checkpoint.map(|checkpoint| checkpoint.applied_state().membership.membership().clone());

        let mut entries = pin!(self.log.entries_stream(from..).await);
        while let Some(entry) = entries.try_next().await? {
            if let EntryPayload::Membership(membership) = entry.payload {
                latest_membership = Some(membership);
            }
        }

        match latest_membership {
            Some(membership) => Ok(membership),
            None if self.dir.join(MEMBERS_FILE).try_exists()? => {
                wire::decode(&fs::read(self.dir.join(MEMBERS_FILE))?).map_err(io::Error::other)
            }
            None => Ok(Membership::default()),
        }
    }

    async fn download(&self, source_node: u64, peer: &Peer, log_start: u64) -> io::Result<Arc<StoredCheckpoint>> {
        let body = self.peer_rpc.download_state(source_node, peer).await.map_err(io::Error::other)?;
        let stream = StreamReader::new(body.map_err(io::Error::other).boxed_unsync().into_data_stream());
        let (_, copy) = snapshot::receive_checkpoint(self.checkpoints, &self.env.tasks, stream).await?;
        if copy.position() < log_start {
            return Err(io::Error::other("the copy ends before this node's log begins"));
        }

        format_version::check_readable(copy.applied_state().format_version, self.newest_format)
            .map_err(io::Error::other)?;
        verify(copy.database_dir(), VerifyPurpose::Installation, self.env).await.map_err(io::Error::other)?;
        Ok(copy)
    }

    async fn install(self, copy: Arc<StoredCheckpoint>) -> io::Result<()> {
        let checkpoints = Arc::clone(self.checkpoints);
        let install = move || {
            let members = wire::encode(copy.applied_state().membership.membership()).map_err(io::Error::other)?;
            files::replace_atomically(&self.dir.join(MEMBERS_FILE), &members)?;
            // Delete this node's own checkpoint. It shares the damaged files, and openraft would install it if it were
            // ahead of the copy.
            checkpoints.delete_current()?;
            Store::replace_closed_database(&self.dir, &copy.database_dir()).map_err(io::Error::other)
        };

        run_blocking(&self.env.tasks, install).await?;
        tracing::warn!("the damaged index was rebuilt; check its disk");
        metrics::counter!("bulkhead_replica_rebuilds_total").increment(1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_node_restarts_only_if_a_majority_stays_and_a_source_exists() {
        let intact = StateHealth { is_damaged: false, applied_position: 10 };
        let damaged = StateHealth { is_damaged: true, ..intact };
        let behind = StateHealth { applied_position: 4, ..intact };
        for (node, peer_health, expected) in [
            (2, &[(1, intact), (3, intact)][..], true),
            (2, &[(1, intact)], false),
            (2, &[(1, intact), (3, damaged)], true),
            (3, &[(1, intact), (2, damaged)], false),
            (1, &[(2, damaged), (3, damaged)], false),
            (1, &[(2, behind), (3, damaged)], false),
        ] {
            let peer_health = peer_health.iter().copied().collect();
            assert_eq!(may_restart(node, 5, &[[1, 2, 3].into()], &peer_health), expected, "{node} {peer_health:?}");
        }
    }
}
