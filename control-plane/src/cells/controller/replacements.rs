//! Replaces the nodes of a cell. Each pass executes one step and records it, so that the next leader can continue.

use super::{CellController, StepError};
use crate::{
    cells::rules::replacement::{ReplacementAction, ReplacementObservation},
    directory::{DirectoryError, command::Command, read, record::Cell},
    limits::REPORT_FAILURE_AFTER,
    provision::nodes::{CellRef, Progress},
};
use bulkhead_api::{CellNode, NodeReplacement, OperationState, ReplaceStep};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{Member, NodeStatus, ScrubRequest, SetMembers},
    error_text::{BLOCKED_STEP_PREFIX, VERIFYING_STEP_PREFIX},
};
use futures::future::join_all;

impl CellController {
    /// Executes one step of a replacement.
    pub(super) async fn replace(
        &self,
        id: &CellId,
        cell: &Cell,
        replacement: &NodeReplacement,
    ) -> Result<(), StepError> {
        self.keep_running(id, cell).await?;
        let Some(new) = &replacement.planned_node else { return self.plan_replacement(id, cell, replacement).await };
        self.provisioner.prepare_files(CellRef { id, record: cell }, std::slice::from_ref(new))?;
        self.provisioner.node_provisioner.ensure_running(CellRef { id, record: cell }, new).await?;

        let old = cell.nodes.iter().find(|node| node.node == replacement.old);
        let is_remaining = |node: &&CellNode| node.node != replacement.old && node.node != new.node;
        let remaining_nodes: Vec<&CellNode> = cell.nodes.iter().filter(is_remaining).chain([new]).collect();
        let lost_node = read::lost_node(&self.directory.local_view(), id).map_err(DirectoryError::from)?;
        let is_old_lost = lost_node == Some(replacement.old);
        let scheme = self.provisioner.blueprint(id, cell)?.erasure().map(|erasure| erasure.scheme);
        let step = replacement.step;
        let must_protect_shards = scheme.is_some() && !is_old_lost;

        // Query scrub progress, then missing copies, then lost chunks. A bad shard passes through those stages in that
        // order, so another order of queries could overlook it.
        let verified_nodes = if must_protect_shards && step == ReplaceStep::Joining {
            self.scrub(id, &remaining_nodes, new.node).await
        } else {
            Vec::new()
        };

        let status_requests =
            remaining_nodes.iter().map(|node| async { (node.node, self.fetch_status(id, node).await) });
        let (node_statuses, old_status) = futures::future::join(join_all(status_requests), async {
            match old {
                Some(old) => self.fetch_status(id, old).await,
                None => None,
            }
        })
        .await;

        let has_old_index = old_status.as_ref().is_some_and(|status| status.applied_index > 0);
        if (has_old_index || !is_old_lost) && self.wait_for_unsaved_writes(id, cell, replacement.old).await? {
            return Ok(());
        }

        let is_old_running = self.provisioner.node_provisioner.may_be_running(
            CellRef { id, record: cell },
            replacement.old,
            old_status.is_some(),
        )?;
        let has_lost_chunks = if must_protect_shards && step == ReplaceStep::Repairing {
            self.has_lost_chunks(id, cell, &node_statuses).await?
        } else {
            None
        };

        let observation = ReplacementObservation {
            old: replacement.old,
            new,
            step,
            is_old_running,
            is_old_lost,
            nodes: &node_statuses,
            old_status: old_status.as_ref(),
            scheme,
            scrubbed_nodes: &verified_nodes,
            has_lost_chunks,
        };

        self.execute_next_action(id, cell, replacement, &observation).await
    }

    /// Returns whether a recovery has expelled the node and its writes have not been saved, and if so reports that the
    /// replacement is waiting for them.
    async fn wait_for_unsaved_writes(&self, id: &CellId, cell: &Cell, node: NodeId) -> Result<bool, DirectoryError> {
        if !read::has_unsaved_writes(&self.directory.local_view(), id, node)? {
            return Ok(false);
        }

        let message = format!(
            "waiting until the writes of node {id}-{node} are saved (see `bulkhead health`). \
             To give them up, stop that node and run: bulkhead node replace {id}-{node} --lost"
        );
        self.record_progress_once(cell, &message).await?;
        Ok(true)
    }

    /// Asks the nodes to verify their chunks before the node `new` takes over. Returns the nodes that have finished.
    async fn scrub(&self, id: &CellId, nodes: &[&CellNode], new: NodeId) -> Vec<NodeId> {
        let request = ScrubRequest { new_node: new };
        let responses = join_all(nodes.iter().map(|node| self.cells.scrub(id, node.admin, &request))).await;
        let mut verified_nodes = Vec::new();
        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(response) => verified_nodes.extend(response.finished.then_some(node.node)),
                Err(error) => tracing::debug!(cell = %id, node = %node.node, %error, "cannot request a scrub"),
            }
        }

        verified_nodes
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
        for status in node_statuses.iter().filter_map(|(_, status)| status.as_ref()).filter(|status| !status.is_wiped) {
            if status.missing_copies != Some(0) {
                return Ok(None);
            }
            running_nodes.extend(cell.nodes.iter().find(|node| node.node == status.node).cloned());
        }

        for response in self.cells.storage_reports(id, &running_nodes).await? {
            let Ok(storage) = response.storage else { return Ok(None) };
            running_nodes.retain(|node| node.node != response.node || storage.chunks_without_source > 0);
        }
        Ok(Some(!running_nodes.is_empty() && !self.cells.has_lost_only_deleted_objects(id, &running_nodes).await?))
    }

    async fn plan_replacement(&self, id: &CellId, cell: &Cell, replacement: &NodeReplacement) -> Result<(), StepError> {
        // Stop the new nodes of abandoned replacements first. A node that does not know that it was removed from the
        // Raft group would still count its own chunks as valid copies.
        self.provisioner.node_provisioner.stop_abandoned_replacements(CellRef { id, record: cell }).await?;
        if let Some(old) = cell.nodes.iter().find(|node| node.node == replacement.old) {
            let (_guard, used_ports) = self.lock_planning().await?;
            let node = match self
                .provisioner
                .node_provisioner
                .plan_replacement(CellRef { id, record: cell }, replacement.new, old, &used_ports)
                .await?
            {
                Progress::Done(node) => node,
                Progress::Pending(message) => return Ok(self.record_progress_once(cell, &message).await?),
            };

            self.directory.propose(Command::PlanReplacement { cell: id.clone(), node }).await?;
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
        let new = observation.new;
        let action = observation.decide();
        let admin_address = |node: NodeId| {
            cell.nodes.iter().chain([new]).find(|member| member.node == node).map_or(new.admin, |member| member.admin)
        };
        tracing::debug!(cell = %id, old = %replacement.old, new = %new.node, ?action, "a node is being replaced");

        match action {
            ReplacementAction::Wait(_)
            | ReplacementAction::WaitFor(_)
            | ReplacementAction::WaitForScrub
            | ReplacementAction::WaitForShards
            | ReplacementAction::KeepOldData => {
                if replacement.step_entered_at.plus(REPORT_FAILURE_AFTER) <= self.env.clock.wall_time()
                    && let Some(message) = waiting_message(id, observation.old, &action)
                {
                    self.record_progress_once(cell, &message).await?;
                }
            }
            ReplacementAction::Add { leader } => {
                let member = Member { node: new.node, az: new.az.clone(), peer_address: new.peer };
                self.cells.add_member(id, admin_address(leader), &member).await?;
            }
            ReplacementAction::SetVoters { leader, voters } => {
                self.cells.set_voters(id, admin_address(leader), &SetMembers { members: voters }).await?;
            }
            ReplacementAction::StopOld => {
                self.provisioner.node_provisioner.retire(CellRef { id, record: cell }, replacement.old).await?
            }
            ReplacementAction::AdvanceTo(to) => {
                tracing::info!(cell = %id, old = %replacement.old, new = %new.node, ?to, "next step of a node replacement");
                self.directory.propose(Command::MoveReplacement { cell: id.clone(), node: new.node, to }).await?;
            }
            ReplacementAction::Finish => {
                if let Progress::Pending(message) =
                    self.provisioner.node_provisioner.release(CellRef { id, record: cell }, replacement.old).await?
                {
                    return Ok(self.record_progress_once(cell, &message).await?);
                }

                tracing::info!(cell = %id, old = %replacement.old, new = %new.node, "node replacement finished");
                let down_nodes = observation.down_nodes();
                if let Some(operation) = cell.last_operation_id.filter(|_| !down_nodes.is_empty()) {
                    // List the nodes that are still down. Otherwise the operation's final message would suggest that
                    // the cell is fully healthy.
                    let step = Some(format!(
                        "node {id}-{} has all its chunks; still down: {}",
                        new.node,
                        format_nodes(id, &down_nodes)
                    ));

                    let state = OperationState::Succeeded;
                    self.directory.propose(Command::NoteOperation { operation, step, state }).await?;
                }

                self.directory.propose(Command::FinishReplacement { cell: id.clone(), node: new.node }).await?;
            }
        }

        Ok(())
    }

    /// Returns the status of a node, or `None` if it does not respond or a different node responds at its address.
    async fn fetch_status(&self, id: &CellId, node: &CellNode) -> Option<NodeStatus> {
        let status = self.cells.node_status(id, node.admin).await.ok()?;
        (status.cell == *id && status.node == node.node).then_some(status)
    }
}

/// Returns the message that tells an operator why the replacement of `old` is waiting.
fn waiting_message(id: &CellId, old: NodeId, action: &ReplacementAction) -> Option<String> {
    let declare_lost_hint = |node: NodeId| format!("run: bulkhead node replace {id}-{node} --lost");
    match action {
        ReplacementAction::WaitFor(down_nodes) => Some(format!(
            "{BLOCKED_STEP_PREFIX} without {}, which may be needed for a majority or hold the last copy of a chunk. \
             Start each node, or if its data is lost, {}",
            format_nodes(id, down_nodes),
            declare_lost_hint(down_nodes[0])
        )),
        ReplacementAction::WaitForScrub => Some(format!(
            "{VERIFYING_STEP_PREFIX} (see `bulkhead cell jobs {id}`). To rebuild at once if the old node's data is \
             lost, {}",
            declare_lost_hint(old)
        )),
        ReplacementAction::WaitForShards => Some(format!(
            "{BLOCKED_STEP_PREFIX} because other nodes are down or lack shards, so those on node {id}-{old} may be \
             needed. Start stopped nodes, return disks to service, and wait for repair (see `bulkhead health`). To \
             give up the node's shards, {}",
            declare_lost_hint(old)
        )),
        ReplacementAction::KeepOldData => Some(format!(
            "{BLOCKED_STEP_PREFIX} because some chunks cannot be rebuilt, and the disks of node {id}-{old} may hold \
             their shards. Overwrite or delete the versions that `bulkhead cell damaged {id}` lists. To finish anyway \
             and give up the node's data, {}",
            declare_lost_hint(old)
        )),
        ReplacementAction::Wait(_)
        | ReplacementAction::Add { .. }
        | ReplacementAction::SetVoters { .. }
        | ReplacementAction::StopOld
        | ReplacementAction::AdvanceTo(_)
        | ReplacementAction::Finish => None,
    }
}

fn format_nodes(cell: &CellId, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {cell}-{node}")).collect::<Vec<_>>().join(", ")
}
