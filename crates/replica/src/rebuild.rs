//! Replaces a damaged state with a verified copy from another node.
//!
//! The copy is made at a start, because damage can also stop consensus or prevent the database from opening. A running
//! node restarts for this once its group can do without it. The node keeps its vote and its log, so it remains a safe
//! member. If no node has an intact state, the damaged one is kept and serves all rows that it can still read.

use crate::{
    limits::{CONDITION_TIMEOUT, DAMAGE_CHECK_INTERVAL, REBUILD_RETRY_DELAY},
    medium::Log,
    membership::successors,
    network::{Peers, Served, path, wire},
    quorum::is_majority,
    snapshot::{self, Checkpoints, Saved, on_disk},
    store::{
        DamageRecord, Store, files,
        verify::{Purpose, verify},
    },
    types::{Membership, Peer, position},
    version,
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

/// The group's members, for a rebuild that was interrupted after it had deleted the checkpoint.
const MEMBERS: &str = "MEMBERS";

/// A node's report on its state.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub is_damaged: bool,
    pub applied: u64,
}

impl Condition {
    /// Whether the state can replace that of a node whose log begins at position `purged`.
    fn is_source(self, purged: u64) -> bool {
        !self.is_damaged && self.applied >= purged.max(1)
    }
}

/// The conditions of the other nodes that respond.
async fn survey(node: u64, group: &Membership, peers: &Peers) -> BTreeMap<u64, Condition> {
    let mut calls = Vec::new();
    for (&id, peer) in group.nodes() {
        if id != node {
            calls.push(
                async move { Some((id, peers.ask(id, peer, path::CONDITION, &(), CONDITION_TIMEOUT).await.ok()?)) },
            );
        }
    }
    join_all(calls).await.into_iter().flatten().collect()
}

/// Whether a damaged node may restart. Damaged nodes with lower ids restart first, so their votes are not counted.
fn may_restart(node: u64, purged: u64, voters: &[BTreeSet<u64>], others: &BTreeMap<u64, Condition>) -> bool {
    let staying = others.iter().filter(|(id, other)| !other.is_damaged || **id > node).map(|(id, _)| *id).collect();
    is_majority(voters, &staying) && others.values().any(|other| other.is_source(purged))
}

/// Returns when the state is damaged and the node should restart. Until then, a damaged leader tries to step down.
pub(crate) async fn restart_wanted(node: &Served, peers: &Peers, has_failed_to_rebuild: bool) {
    let clock = &node.leading.env.clock;
    let mut retry_at = has_failed_to_rebuild.then(|| clock.now() + REBUILD_RETRY_DELAY);
    loop {
        clock.pause(DAMAGE_CHECK_INTERVAL).await;
        let is_damaged = node.leading.gate.store.damage().is_some();
        metrics::gauge!("bulkhead_replica_damaged").set(u8::from(is_damaged));
        if !is_damaged {
            continue;
        }

        let metrics = node.raft.metrics().borrow_watched().clone();
        let group = metrics.membership_config.membership();
        let others = survey(node.node, group, peers).await;
        let is_safe =
            |others: &_| may_restart(node.node, position(metrics.purged.as_ref()), group.get_joint_config(), others);
        if retry_at.is_none_or(|retry_at| clock.now() >= retry_at) && is_safe(&others) {
            if let Err(error) = prepare_restart(node).await {
                tracing::error!(%error, "cannot copy the index");
                retry_at = Some(clock.now() + REBUILD_RETRY_DELAY);
                continue;
            }
            // If two nodes decide at the same time, at least one sees the other's flag in its second survey.
            node.is_restarting.store(true, Ordering::SeqCst);
            if is_safe(&survey(node.node, group, peers).await) {
                return;
            }
            node.is_restarting.store(false, Ordering::SeqCst);
        }

        let is_intact = |id: &u64| others.get(id).is_some_and(|other| !other.is_damaged);
        let successor = successors(&metrics).into_iter().find(is_intact);
        if let Some(successor) = successor
            && let Err(error) = node.raft.trigger().transfer_leader(successor).await
        {
            tracing::warn!(%error, "a leader with a damaged index cannot step down");
        }
    }
}

/// Fails if a restart would be useless, because the next process would not know of the damage or would lack space.
async fn prepare_restart(node: &Served) -> io::Result<()> {
    let database = node.leading.gate.store.database();
    let checkpoints = Arc::clone(&node.checkpoints);
    let check = move || {
        database.damage().map_or(Ok(()), DamageRecord::persist)?;
        let Some(saved) = checkpoints.current() else { return Ok(()) };
        let files = files::children(&saved.database())?;
        checkpoints.require_space(files.iter().map(|file| Ok(file.metadata()?.len())).sum::<io::Result<_>>()?)
    };
    on_disk(&node.leading.env.tasks, check).await
}

/// The rebuild of a store that is not open.
pub(crate) struct Rebuild<'a> {
    pub node: u64,
    pub dir: PathBuf,
    pub newest_format: u8,
    pub log: Log,
    pub checkpoints: &'a Arc<Checkpoints>,
    pub peers: &'a Peers,
    pub env: &'a Env,
}

impl Rebuild<'_> {
    /// Returns whether a copy was attempted and failed. The store is unchanged unless a copy has passed verification.
    pub async fn run(mut self) -> io::Result<bool> {
        let group = self.last_membership().await?;
        let purged = position(self.log.get_log_state().await?.last_purged_log_id.as_ref());
        let mut sources = Vec::from_iter(survey(self.node, &group, self.peers).await);
        sources.retain(|(_, source)| source.is_source(purged));
        sources.sort_by_key(|(_, source)| std::cmp::Reverse(source.applied));

        for &(source, _) in &sources {
            let Some(peer) = group.get_node(&source) else { continue };
            tracing::warn!(source, "the index is damaged; copying it from another node");
            match self.download(source, peer, purged).await {
                Ok(copy) => return self.install(copy).await.map(|()| false),
                Err(error) => tracing::error!(source, %error, "cannot copy the index"),
            }
        }
        tracing::error!("no other node has provided an intact index; continuing with the damaged one");
        Ok(!sources.is_empty())
    }

    /// Finds the group's members without reading the state.
    async fn last_membership(&mut self) -> io::Result<Membership> {
        let checkpoint = self.checkpoints.current();
        let from = checkpoint.as_ref().map_or(0, |saved| saved.position());
        let mut group = checkpoint.map(|saved| saved.applied().membership.membership().clone());

        let mut entries = pin!(self.log.entries_stream(from..).await);
        while let Some(entry) = entries.try_next().await? {
            if let EntryPayload::Membership(newer) = entry.payload {
                group = Some(newer);
            }
        }
        match group {
            Some(group) => Ok(group),
            None if self.dir.join(MEMBERS).try_exists()? => {
                wire::decode(&fs::read(self.dir.join(MEMBERS))?).map_err(io::Error::other)
            }
            None => Ok(Membership::default()),
        }
    }

    async fn download(&self, source: u64, peer: &Peer, purged: u64) -> io::Result<Arc<Saved>> {
        let body = self.peers.download_state(source, peer).await.map_err(io::Error::other)?;
        let stream = StreamReader::new(body.map_err(io::Error::other).boxed_unsync().into_data_stream());
        let (_, copy) = snapshot::receive(self.checkpoints, &self.env.tasks, stream).await?;
        if copy.position() < purged {
            return Err(io::Error::other("the copy ends before this node's log begins"));
        }

        version::check(copy.applied().version, self.newest_format).map_err(io::Error::other)?;
        verify(copy.database(), Purpose::Installation, self.env).await.map_err(io::Error::other)?;
        Ok(copy)
    }

    async fn install(self, copy: Arc<Saved>) -> io::Result<()> {
        let checkpoints = Arc::clone(self.checkpoints);
        let install = move || {
            let members = wire::encode(copy.applied().membership.membership()).map_err(io::Error::other)?;
            files::replace(&self.dir.join(MEMBERS), &members)?;
            // The checkpoint shares the damaged files, and openraft would install it if it were ahead of the copy.
            checkpoints.delete_current()?;
            Store::replace_closed(&self.dir, &copy.database()).map_err(io::Error::other)
        };
        on_disk(&self.env.tasks, install).await?;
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
        let intact = Condition { is_damaged: false, applied: 10 };
        let damaged = Condition { is_damaged: true, ..intact };
        let behind = Condition { applied: 4, ..intact };
        for (node, others, expected) in [
            (2, &[(1, intact), (3, intact)][..], true),
            (2, &[(1, intact)], false),
            (2, &[(1, intact), (3, damaged)], true),
            (3, &[(1, intact), (2, damaged)], false),
            (1, &[(2, damaged), (3, damaged)], false),
            (1, &[(2, behind), (3, damaged)], false),
        ] {
            let others = others.iter().copied().collect();
            assert_eq!(may_restart(node, 5, &[[1, 2, 3].into()], &others), expected, "{node} {others:?}");
        }
    }
}
