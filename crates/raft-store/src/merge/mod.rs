//! Merges an intact copy of the replicated state from nodes that are all damaged, but in different places.
//!
//! The nodes hold views at one log position, where their rows are equal. The merging node writes a new database in key
//! order, and takes each page from the first node that can read it. No key is ever skipped: if no node can read the
//! next row, the merge fails. The result is only offered as a source for a [rebuild](crate::rebuild), so a merge
//! changes no node's state, and can be abandoned at any time.

mod holder;
mod replay;

pub(crate) use holder::{HeldViews, MergeCall, handle_call};

use crate::{
    limits::{MERGE_FREE_BYTES_MIN, MERGE_POSITION_LEADS, MERGE_REPLAY_TIMEOUT, PEER_STATE_QUERY_TIMEOUT},
    machine::{StateColumnFamily, StoreError},
    network::{CallError, PeerRpc, PeerServer, path},
    snapshot::{StoredCheckpoint, run_blocking},
    store::{
        Database, RowPage, WriteStallPolicy,
        verify::{VerifyError, VerifyPurpose, verify},
    },
    types::{LogId, Membership},
};
use bytes::Bytes;
use futures::future::join_all;
use holder::{HolderError, MergeReply};
use std::{io, sync::Arc};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    #[error("the nodes could not hold their indexes at the same log position")]
    NoCommonPosition,
    #[error("no node can read some rows of the family {family}: {}", describe_failures(failures))]
    Unreadable { family: &'static str, failures: Vec<(u64, MergeError)> },
    #[error("the response has no rows")]
    EmptyPage,
    #[error("the node is no longer a member")]
    NotAMember,
    #[error(transparent)]
    Holder(#[from] HolderError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Verify(#[from] VerifyError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn describe_failures(failures: &[(u64, MergeError)]) -> String {
    failures.iter().map(|(node, error)| format!("node {node}: {error}")).collect::<Vec<_>>().join("; ")
}

/// One attempt of this node to merge a copy.
pub(crate) struct Merge<'a> {
    pub server: &'a PeerServer,
    pub peer_rpc: &'a PeerRpc,
    pub membership: &'a Membership,
}

impl Merge<'_> {
    /// Returns a verified checkpoint, merged from this node and from those of `peers` that can take part.
    pub async fn run(&self, peers: &[u64]) -> Result<Arc<StoredCheckpoint>, MergeError> {
        let (log_id, holders) = self.hold_common_position(peers).await?;
        tracing::warn!(?holders, "no node has an intact index; merging one from the readable rows");

        let env = &self.server.leader_ops.env;
        let store = Arc::clone(&self.server.leader_ops.format_gate.store);
        let checkpoints = Arc::clone(&self.server.checkpoints);
        let dir = checkpoints.new_temporary_path();
        let task_store = Arc::clone(&store);
        let create = move || task_store.create_temporary_database(dir).map_err(io::Error::other);
        let database = Arc::new(run_blocking(&env.tasks, create).await?);

        for family in store.all_families() {
            let mut next_key = Some(Bytes::new());
            while let Some(from) = next_key {
                let RowPage { rows, is_last } = self.read_page(&holders, log_id, family, from).await?;
                // Appending a zero byte gives the smallest key that is greater than the last one.
                next_key = rows.last().filter(|_| !is_last).map(|(key, _)| [&key[..], &[0]].concat().into());

                let task_checkpoints = Arc::clone(&checkpoints);
                let task_database = Arc::clone(&database);
                let write = move || {
                    task_checkpoints.check_free_space(MERGE_FREE_BYTES_MIN)?;
                    write_rows(&task_database, family, &rows, &log_id).map_err(io::Error::other)
                };
                run_blocking(&env.tasks, write).await?;
            }
        }

        let finish = move || checkpoints.create_temporary(&database, store.families()).map_err(io::Error::other);
        let copy = run_blocking(&env.tasks, finish).await?;
        verify(copy.database_dir(), VerifyPurpose::Installation, env).await?;
        Ok(copy)
    }

    /// Asks all members to keep their views, and the log that follows them.
    pub async fn renew_views(&self) {
        // A node that has lost its view rejects the next read, so failures need no handling here.
        join_all(self.membership.nodes().map(|(node, _)| self.call(*node, MergeCall::Renew))).await;
    }

    /// Returns the last entry of the views, and the nodes that hold one. Writes continue meanwhile, so the position is
    /// chosen further and further ahead, until no node has already passed it. A stalled node cannot advance, so the
    /// others return to its position.
    async fn hold_common_position(&self, peers: &[u64]) -> Result<(LogId, Vec<u64>), MergeError> {
        let nodes = [&[self.server.node_id], peers].concat();
        let store = &self.server.leader_ops.format_gate.store;
        let is_stalled = store.is_stalled();
        let mut highest_position = 0;
        for lead in MERGE_POSITION_LEADS {
            let position = store.applied_position().max(highest_position) + lead;
            let call = if is_stalled { MergeCall::HoldOrReplay { position } } else { MergeCall::Hold { position } };
            let replies = join_all(nodes.iter().map(|node| self.call(*node, call.clone()))).await;

            let mut held_log_id = None;
            let mut holders = Vec::new();
            for (&node, reply) in nodes.iter().zip(replies) {
                match reply {
                    Ok(MergeReply::Held(log_id)) => {
                        held_log_id = Some(log_id);
                        holders.push(node);
                    }
                    Ok(MergeReply::Passed(applied)) => highest_position = highest_position.max(applied),
                    Ok(MergeReply::Renewed | MergeReply::Page(_)) => {}
                    Err(error) => tracing::warn!(node, %error, "a node takes no part in merging the index"),
                }
            }

            if is_stalled || highest_position <= position {
                return Ok((held_log_id.ok_or(MergeError::NoCommonPosition)?, holders));
            }
        }

        Err(MergeError::NoCommonPosition)
    }

    /// Returns a page that has at least one row or is the last one.
    async fn read_page(
        &self,
        holders: &[u64],
        log_id: LogId,
        family: StateColumnFamily,
        from: Bytes,
    ) -> Result<RowPage, MergeError> {
        let call = MergeCall::Read { log_id, family: family.name.to_owned(), from };
        let mut failures = Vec::new();
        for &node in holders {
            match self.call(node, call.clone()).await {
                Ok(MergeReply::Page(page)) if page.is_last || !page.rows.is_empty() => return Ok(page),
                Ok(_) => failures.push((node, MergeError::EmptyPage)),
                Err(error) => failures.push((node, error)),
            }
        }

        Err(MergeError::Unreadable { family: family.name, failures })
    }

    async fn call(&self, node: u64, call: MergeCall) -> Result<MergeReply, MergeError> {
        let own_id = self.server.node_id;
        if node == own_id {
            return Ok(handle_call(self.server, own_id, call).await?);
        }

        let peer = self.membership.get_node(&node).ok_or(MergeError::NotAMember)?;
        let timeout = match call {
            MergeCall::HoldOrReplay { .. } => MERGE_REPLAY_TIMEOUT,
            MergeCall::Hold { .. } | MergeCall::Renew | MergeCall::Read { .. } => PEER_STATE_QUERY_TIMEOUT,
        };
        Ok(self.peer_rpc.send_message(node, peer, path::MERGE, &(own_id, call), timeout).await?)
    }
}

fn write_rows(
    database: &Database,
    family: StateColumnFamily,
    rows: &[(Bytes, Bytes)],
    log_id: &LogId,
) -> Result<(), StoreError> {
    let mut batch = database.new_batch();
    rows.iter().try_for_each(|(key, value)| database.put(&mut batch, family, key, value))?;
    database.commit(batch, log_id, None, None, WriteStallPolicy::Wait).map(drop)
}
