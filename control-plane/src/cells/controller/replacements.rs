//! Replaces the nodes of a cell. Each pass of the controller executes one step and records it, so that the next leader
//! of the control plane can continue.

use super::{CellController, StepError};
use crate::{
    cells::rules::replacement::{ReplacementAction, ReplacementObservation},
    directory::{
        DirectoryError,
        command::Command,
        read,
        reason::{Reason, ReasonKind},
        record::Cell,
    },
    limits::STALL_REPORT_AFTER,
    provision::nodes::{CellRef, Progress},
};
use bulkhead_api::{CellNode, NodeReplacement, OperationState, ReplaceStep};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{ADD_LEARNER, Member, NodeStatus, SCRUB, SET_VOTERS, ScrubRequest, SetMembers},
};
use futures::future::join_all;

impl CellController {
    /// Executes one step of a replacement.
    pub(super) async fn run_replacement_step(
        &self,
        id: &CellId,
        cell: &Cell,
        replacement: &NodeReplacement,
    ) -> Result<(), StepError> {
        self.ensure_nodes_running(id, cell).await?;
        let Some(new_node) = &replacement.planned_node else {
            return self.plan_replacement(id, cell, replacement).await;
        };
        self.provisioner.prepare_files(CellRef { id, record: cell }, std::slice::from_ref(new_node))?;
        self.provisioner.node_provisioner.ensure_running(CellRef { id, record: cell }, new_node).await?;

        let old_node = cell.nodes.iter().find(|node| node.node == replacement.old);
        let is_remaining = |node: &&CellNode| node.node != replacement.old && node.node != new_node.node;
        let remaining_nodes: Vec<&CellNode> = cell.nodes.iter().filter(is_remaining).chain([new_node]).collect();
        let lost_node = read::lost_node(&self.directory.local_view(), id).map_err(DirectoryError::from)?;
        let is_old_lost = lost_node == Some(replacement.old);
        let erasure_scheme = self.provisioner.blueprint(id, cell)?.erasure_config().map(|erasure| erasure.scheme);
        let step = replacement.step;
        let may_need_old_shards = erasure_scheme.is_some() && !is_old_lost;

        // Query the progress of the scrubs, then the number of missing chunk copies, then the number of lost chunks. A
        // damaged shard is found by the scrub, then counted as missing, and then counted as lost if it cannot be
        // rebuilt. Another order of queries could overlook it.
        let scrubbed_nodes = if may_need_old_shards && step == ReplaceStep::Joining {
            self.request_scrubs(id, &remaining_nodes, new_node.node).await
        } else {
            Vec::new()
        };

        let status_requests =
            remaining_nodes.iter().map(|node| async { (node.node, self.fetch_status(id, node).await) });
        let (node_statuses, old_status) = futures::future::join(join_all(status_requests), async {
            match old_node {
                Some(old_node) => self.fetch_status(id, old_node).await,
                None => None,
            }
        })
        .await;

        let old_node_has_index = old_status.as_ref().is_some_and(|status| status.applied_index > 0);
        let needed_nodes: Vec<NodeId> = if !is_old_lost && self.is_expelled(id, replacement.old)? {
            // The writes of the other expelled nodes may need this node's chunks.
            cell.nodes.iter().map(|node| node.node).collect()
        } else {
            old_node_has_index.then_some(replacement.old).into_iter().collect()
        };
        if self.is_blocked_by_unsaved_writes(id, cell, needed_nodes).await? {
            return Ok(());
        }

        let is_old_running = self.provisioner.node_provisioner.may_be_running(
            CellRef { id, record: cell },
            replacement.old,
            old_status.is_some(),
        )?;
        let has_lost_chunks = if may_need_old_shards && step == ReplaceStep::Repairing {
            self.has_lost_chunks(id, cell, &node_statuses).await?
        } else {
            None
        };

        let observation = ReplacementObservation {
            old: replacement.old,
            new: new_node,
            step,
            is_old_running,
            is_old_lost,
            remaining_nodes: &node_statuses,
            old_status: old_status.as_ref(),
            scheme: erasure_scheme,
            scrubbed_nodes: &scrubbed_nodes,
            has_lost_chunks,
        };

        self.execute_next_action(id, cell, replacement, &observation).await
    }

    fn is_expelled(&self, id: &CellId, node: NodeId) -> Result<bool, DirectoryError> {
        Ok(read::expelled_node(&self.directory.local_view(), id, node)?.is_some())
    }

    /// Returns whether a cell recovery has expelled one of `nodes`, and it may still hold writes that exist nowhere
    /// else. If so, also records in the cell's operation that the replacement is waiting for them.
    async fn is_blocked_by_unsaved_writes(
        &self,
        id: &CellId,
        cell: &Cell,
        nodes: Vec<NodeId>,
    ) -> Result<bool, DirectoryError> {
        let unsaved_nodes = read::nodes_with_unsaved_writes(&self.directory.local_view(), id)?;
        let Some(node) = unsaved_nodes.into_iter().find(|node| nodes.contains(node)) else { return Ok(false) };

        let message = format!(
            "waiting until the writes of node {id}-{node} are saved (see `bulkhead health`). To give them up, stop \
             that node and run: bulkhead node replace {id}-{node} --lost"
        );
        self.record_progress_once(cell, &message).await?;
        Ok(true)
    }

    /// Asks the nodes to verify their chunks before `new_node` takes over. Returns the nodes that have finished.
    async fn request_scrubs(&self, id: &CellId, nodes: &[&CellNode], new_node: NodeId) -> Vec<NodeId> {
        let request = ScrubRequest { new_node };
        let responses =
            join_all(nodes.iter().map(|node| self.cell_admin.call_node(id, node.admin, SCRUB, &request))).await;
        let mut scrubbed_nodes = Vec::new();
        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(response) => scrubbed_nodes.extend(response.finished.then_some(node.node)),
                Err(error) => tracing::debug!(cell = %id, node = %node.node, %error, "cannot request a scrub"),
            }
        }

        scrubbed_nodes
    }

    /// Returns whether a running node is unable to rebuild a chunk of an object that still exists. Returns `None` while
    /// repair is in progress, or if a node does not respond.
    async fn has_lost_chunks(
        &self,
        id: &CellId,
        cell: &Cell,
        node_statuses: &[(NodeId, Option<NodeStatus>)],
    ) -> Result<Option<bool>, StepError> {
        let mut running_nodes = Vec::new();
        for status in
            node_statuses.iter().filter_map(|(_, status)| status.as_ref()).filter(|status| !status.must_be_replaced)
        {
            if status.missing_copies != Some(0) {
                return Ok(None);
            }
            running_nodes.extend(cell.nodes.iter().find(|node| node.node == status.node).cloned());
        }

        for response in self.cell_admin.storage_reports(id, &running_nodes).await? {
            let Ok(storage) = response.storage else { return Ok(None) };
            running_nodes.retain(|node| node.node != response.node || storage.chunks_without_intact_copy > 0);
        }
        Ok(Some(!running_nodes.is_empty() && !self.cell_admin.has_lost_only_deleted_objects(id, &running_nodes).await?))
    }

    async fn plan_replacement(&self, id: &CellId, cell: &Cell, replacement: &NodeReplacement) -> Result<(), StepError> {
        // Stop the new nodes of abandoned replacements first. A node that does not know that it was removed from the
        // Raft group would still count its own chunks as valid copies.
        self.provisioner.node_provisioner.stop_abandoned_replacements(CellRef { id, record: cell }).await?;
        if let Some(old_node) = cell.nodes.iter().find(|node| node.node == replacement.old) {
            let (_guard, used_ports) = self.lock_address_assignment().await?;
            let node = match self
                .provisioner
                .node_provisioner
                .plan_replacement(CellRef { id, record: cell }, replacement.new, old_node, &used_ports)
                .await?
            {
                Progress::Done(node) => node,
                Progress::Pending(message) => return Ok(self.record_progress_once(cell, &message).await?),
            };

            self.directory.propose(Command::AssignReplacementAddresses { cell: id.clone(), node }).await?;
        }

        Ok(())
    }

    async fn execute_next_action(
        &self,
        id: &CellId,
        cell: &Cell,
        replacement: &NodeReplacement,
        observation: &ReplacementObservation<'_>,
    ) -> Result<(), StepError> {
        let new_node = observation.new;
        let action = observation.decide();
        let admin_address = |node: NodeId| {
            cell.nodes
                .iter()
                .chain([new_node])
                .find(|member| member.node == node)
                .map_or(new_node.admin, |member| member.admin)
        };
        tracing::debug!(cell = %id, old = %replacement.old, new = %new_node.node, ?action, "a node is being replaced");

        match action {
            ReplacementAction::Wait(_)
            | ReplacementAction::WaitForDownNodes(_)
            | ReplacementAction::WaitForScrub
            | ReplacementAction::WaitForShards
            | ReplacementAction::KeepOldNodeData => {
                if replacement.step_entered_at.plus(STALL_REPORT_AFTER) <= self.env.clock.wall_time()
                    && let Some(message) = waiting_message(id, observation.old, &action)
                {
                    self.record_step_once(cell, message).await?;
                }
            }
            ReplacementAction::AddLearner { leader } => {
                let member = Member { node: new_node.node, az: new_node.az.clone(), peer_address: new_node.peer };
                self.cell_admin.call_node(id, admin_address(leader), ADD_LEARNER, &member).await?;
            }
            ReplacementAction::SetMembers { leader, members } => {
                self.cell_admin.call_node(id, admin_address(leader), SET_VOTERS, &SetMembers { members }).await?;
            }
            ReplacementAction::StopOldNode => {
                self.provisioner.node_provisioner.retire_node(CellRef { id, record: cell }, replacement.old).await?
            }
            ReplacementAction::AdvanceTo(to) => {
                tracing::info!(cell = %id, old = %replacement.old, new = %new_node.node, ?to, "next step of a node replacement");
                self.directory
                    .propose(Command::AdvanceReplacement { cell: id.clone(), node: new_node.node, to })
                    .await?;
            }
            ReplacementAction::Finish => {
                if let Progress::Pending(message) = self
                    .provisioner
                    .node_provisioner
                    .free_retired_node(CellRef { id, record: cell }, replacement.old)
                    .await?
                {
                    return Ok(self.record_progress_once(cell, &message).await?);
                }

                tracing::info!(cell = %id, old = %replacement.old, new = %new_node.node, "node replacement finished");
                let down_nodes = observation.down_nodes();
                if let Some(operation) = cell.last_operation_id.filter(|_| !down_nodes.is_empty()) {
                    // List the nodes that are still down. Otherwise the operation's final message would suggest that
                    // the cell is fully healthy.
                    let step = Some(
                        format!(
                            "node {id}-{} has all its chunks; still down: {}",
                            new_node.node,
                            format_nodes(id, &down_nodes)
                        )
                        .into(),
                    );

                    let state = OperationState::Succeeded;
                    self.directory.propose(Command::RecordOperationProgress { operation, step, state }).await?;
                }

                self.directory.propose(Command::FinishReplacement { cell: id.clone(), node: new_node.node }).await?;
            }
        }

        Ok(())
    }

    /// Returns the status of a node, or `None` if it does not respond or a different node responds at its address.
    async fn fetch_status(&self, id: &CellId, node: &CellNode) -> Option<NodeStatus> {
        let status = self.cell_admin.node_status(id, node.admin).await.ok()?;
        (status.cell == *id && status.node == node.node).then_some(status)
    }
}

/// Returns the message that tells an operator why the replacement of `old_node` is waiting.
fn waiting_message(id: &CellId, old_node: NodeId, action: &ReplacementAction) -> Option<Reason> {
    let message = |kind, advice: String, lost_node: NodeId| {
        Some(Reason::new(kind, format!("{advice}, run: bulkhead node replace {id}-{lost_node} --lost")))
    };
    match action {
        ReplacementAction::WaitForDownNodes(down_nodes) => {
            let advice = format!(
                "cannot go on without {}, which may be needed for a majority or hold the last copy of a chunk. Start \
                 each node, or if its data is lost",
                format_nodes(id, down_nodes)
            );
            message(ReasonKind::Blocked, advice, down_nodes[0])
        }
        ReplacementAction::WaitForScrub => {
            let advice = format!(
                "waits for the other nodes to verify their shards (see `bulkhead cell jobs {id}`). To rebuild at once \
                 if the old node's data is lost"
            );
            message(ReasonKind::Other, advice, old_node)
        }
        ReplacementAction::WaitForShards => {
            let advice = format!(
                "cannot go on because other nodes are down or lack shards, so those on node {id}-{old_node} may be \
                 needed. Start stopped nodes, return disks to service, and wait for repair (see `bulkhead health`). To \
                 give up the node's shards"
            );
            message(ReasonKind::Blocked, advice, old_node)
        }
        ReplacementAction::KeepOldNodeData => {
            let advice = format!(
                "cannot go on because some chunks cannot be rebuilt, and the disks of node {id}-{old_node} may hold \
                 their shards. Overwrite or delete the versions that `bulkhead cell damaged {id}` lists. To finish \
                 anyway and give up the node's data"
            );
            message(ReasonKind::Blocked, advice, old_node)
        }
        ReplacementAction::Wait(_)
        | ReplacementAction::AddLearner { .. }
        | ReplacementAction::SetMembers { .. }
        | ReplacementAction::StopOldNode
        | ReplacementAction::AdvanceTo(_)
        | ReplacementAction::Finish => None,
    }
}

fn format_nodes(cell: &CellId, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {cell}-{node}")).collect::<Vec<_>>().join(", ")
}
