//! Replaces nodes: each pass takes one step and records it, so that the next leader can continue.

use super::{CellKeeper, StepError};
use crate::{
    cells::rules::replacement::{Action, Seen},
    directory::{DirectoryError, command::Command, read, record::Cell},
    limits::TROUBLE_AFTER,
    provision::nodes::{Of, Progress},
};
use bulkhead_api::{CellNode, OperationState, ReplaceStep, Replacement};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{Member, NodeStatus, ScrubRequest, Voters},
    error_text::{CANNOT_GO_ON, VERIFYING},
};
use futures::future::join_all;

impl CellKeeper {
    /// Takes one step of a replacement.
    pub(super) async fn replace(&self, id: &CellId, cell: &Cell, replacement: &Replacement) -> Result<(), StepError> {
        self.keep_running(id, cell).await?;
        let Some(new) = &replacement.planned else { return self.plan_replacement(id, cell, replacement).await };
        self.provisioner.prepare(Of { id, cell }, std::slice::from_ref(new))?;
        self.provisioner.nodes.keep_running(Of { id, cell }, new).await?;

        let old = cell.nodes.iter().find(|node| node.node == replacement.old);
        let stays = |node: &&CellNode| node.node != replacement.old && node.node != new.node;
        let stay: Vec<&CellNode> = cell.nodes.iter().filter(stays).chain([new]).collect();
        let lost = read::lost_node(&self.directory.local_view(), id).map_err(DirectoryError::from)?;
        let is_old_lost = lost == Some(replacement.old);
        let scheme = self.provisioner.blueprint(id, cell)?.erasure().map(|erasure| erasure.scheme);
        let step = replacement.step;
        let protects_shards = scheme.is_some() && !is_old_lost;
        // The order matters: a bad shard is first unverified, then missing, and then possibly lost instead.
        let verified = if protects_shards && step == ReplaceStep::Joining {
            self.scrub(id, &stay, new.node).await
        } else {
            Vec::new()
        };
        let asked = stay.iter().map(|node| async { (node.node, self.ask(id, node).await) });
        let (nodes, old_says) = futures::future::join(join_all(asked), async {
            match old {
                Some(old) => self.ask(id, old).await,
                None => None,
            }
        })
        .await;
        if self.keeps_expelled(id, cell, old_says.as_ref()).await? {
            return Ok(());
        }
        let old_runs = self.provisioner.nodes.may_run(Of { id, cell }, replacement.old, old_says.is_some())?;
        let has_lost_chunks = if protects_shards && step == ReplaceStep::Repairing {
            self.has_lost_chunks(id, cell, &nodes).await?
        } else {
            None
        };
        let seen = Seen {
            old: replacement.old,
            new,
            step,
            old_runs,
            is_old_lost,
            nodes: &nodes,
            old_says: old_says.as_ref(),
            scheme,
            verified: &verified,
            has_lost_chunks,
        };
        self.act(id, cell, replacement, &seen).await
    }

    /// Whether the replacement must wait, because the old node was declared lost but has returned with unsaved writes.
    async fn keeps_expelled(&self, id: &CellId, cell: &Cell, old: Option<&NodeStatus>) -> Result<bool, DirectoryError> {
        let Some(node) = old.filter(|old| old.applied > 0).map(|old| old.node) else { return Ok(false) };
        if !read::has_unsaved_writes(&self.directory.local_view(), id, node)? {
            return Ok(false);
        }

        let what = format!("waiting until the writes of node {id}-{node} are saved; stop that node to give them up");
        self.note_once(cell, &what).await?;
        Ok(true)
    }

    /// Asks the nodes to verify their chunks before `new` takes over. Returns those that have finished.
    async fn scrub(&self, id: &CellId, nodes: &[&CellNode], new: NodeId) -> Vec<NodeId> {
        let request = ScrubRequest { new_node: new };
        let answers = join_all(nodes.iter().map(|node| self.cells.scrub(id, node.admin, &request))).await;
        let mut verified = Vec::new();
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(answer) => verified.extend(answer.finished.then_some(node.node)),
                Err(error) => tracing::debug!(cell = %id, node = %node.node, %error, "cannot request a scrub"),
            }
        }
        verified
    }

    /// Whether a node that is up has found no source for a chunk of a live object.
    /// `None` during repair, or if one does not answer.
    async fn has_lost_chunks(
        &self,
        id: &CellId,
        cell: &Cell,
        nodes: &[(NodeId, Option<NodeStatus>)],
    ) -> Result<Option<bool>, StepError> {
        let mut up = Vec::new();
        for status in nodes.iter().filter_map(|(_, says)| says.as_ref()).filter(|status| !status.wiped) {
            if status.missing_copies != Some(0) {
                return Ok(None);
            }
            up.extend(cell.nodes.iter().find(|node| node.node == status.node).cloned());
        }
        for answer in self.cells.storage(id, &up).await? {
            let Ok(storage) = answer.storage else { return Ok(None) };
            up.retain(|node| node.node != answer.node || storage.without_source > 0);
        }
        Ok(Some(!up.is_empty() && !self.cells.has_lost_only_deleted(id, &up).await?))
    }

    async fn plan_replacement(&self, id: &CellId, cell: &Cell, replacement: &Replacement) -> Result<(), StepError> {
        // A node that was removed from the group without knowing it would count itself as a copy, so it is stopped first.
        self.provisioner.nodes.end_given_up(Of { id, cell }).await?;
        if let Some(old) = cell.nodes.iter().find(|node| node.node == replacement.old) {
            let (_turn, taken) = self.begin_planning().await?;
            let node = match self.provisioner.nodes.plan_one(Of { id, cell }, replacement.new, old, &taken).await? {
                Progress::Done(node) => node,
                Progress::Waits(what) => return Ok(self.note_once(cell, &what).await?),
            };
            self.directory.propose(Command::PlanReplacement { cell: id.clone(), node }).await?;
        }
        Ok(())
    }

    async fn act(&self, id: &CellId, cell: &Cell, replacement: &Replacement, seen: &Seen<'_>) -> Result<(), StepError> {
        let new = seen.new;
        let action = seen.decide();
        let admin_of = |node: NodeId| {
            cell.nodes.iter().chain([new]).find(|known| known.node == node).map_or(new.admin, |known| known.admin)
        };
        tracing::debug!(cell = %id, old = %replacement.old, new = %new.node, ?action, "a node is being replaced");
        match action {
            Action::Wait(_)
            | Action::WaitFor(_)
            | Action::WaitForScrub
            | Action::WaitForShards
            | Action::KeepOldData => {
                if replacement.since.plus(TROUBLE_AFTER) <= self.env.clock.wall()
                    && let Some(what) = advice(id, seen.old, &action)
                {
                    self.note_once(cell, &what).await?;
                }
            }
            Action::Add { leader } => {
                let member = Member { node: new.node, az: new.az.clone(), peer: new.peer };
                self.cells.add_member(id, admin_of(leader), &member).await?;
            }
            Action::SetVoters { leader, voters } => {
                self.cells.set_voters(id, admin_of(leader), &Voters { voters }).await?;
            }
            Action::StopOld => self.provisioner.nodes.retire(Of { id, cell }, replacement.old).await?,
            Action::Move(to) => {
                tracing::info!(cell = %id, old = %replacement.old, new = %new.node, ?to, "next step of a node replacement");
                self.directory.propose(Command::MoveReplacement { cell: id.clone(), node: new.node, to }).await?;
            }
            Action::Finish => {
                if let Progress::Waits(what) = self.provisioner.nodes.release(Of { id, cell }, replacement.old).await? {
                    return Ok(self.note_once(cell, &what).await?);
                }
                tracing::info!(cell = %id, old = %replacement.old, new = %new.node, "node replacement finished");
                let down = seen.down();
                if let Some(operation) = cell.operation.filter(|_| !down.is_empty()) {
                    // Otherwise the last step would say that the cell is whole.
                    let step =
                        Some(format!("node {id}-{} has all its chunks; still down: {}", new.node, listed(id, &down)));
                    let state = OperationState::Succeeded;
                    self.directory.propose(Command::NoteOperation { operation, step, state }).await?;
                }
                self.directory.propose(Command::FinishReplacement { cell: id.clone(), node: new.node }).await?;
            }
        }
        Ok(())
    }

    /// The status of a node; `None` when it does not answer, or another node answers at its address.
    async fn ask(&self, id: &CellId, node: &CellNode) -> Option<NodeStatus> {
        let status = self.cells.status(id, node.admin).await.ok()?;
        (status.cell == *id && status.node == node.node).then_some(status)
    }
}

/// The message that tells an operator why the replacement of `old` is waiting.
fn advice(id: &CellId, old: NodeId, action: &Action) -> Option<String> {
    let declare_lost = |node: NodeId| format!("run: bulkhead node replace {id}-{node} --lost");
    match action {
        Action::WaitFor(down) => Some(format!(
            "{CANNOT_GO_ON} without {}, which may be needed for a majority or hold the last copy of a chunk. \
             Start each node, or if its data is lost, {}",
            listed(id, down),
            declare_lost(down[0])
        )),
        Action::WaitForScrub => Some(format!(
            "{VERIFYING} (see `bulkhead cell jobs {id}`). To rebuild at once if the old node's data is lost, {}",
            declare_lost(old)
        )),
        Action::WaitForShards => Some(format!(
            "{CANNOT_GO_ON} because other nodes are down or lack shards, so those on node {id}-{old} may be needed. \
             Start stopped nodes, return disks to service, and wait for repair (see `bulkhead health`). To give up \
             the node's shards, {}",
            declare_lost(old)
        )),
        Action::KeepOldData => Some(format!(
            "{CANNOT_GO_ON} because some chunks cannot be rebuilt, and the disks of node {id}-{old} may hold their \
             shards. Overwrite or delete the versions that `bulkhead cell damaged {id}` lists. To finish anyway and \
             give up the node's data, {}",
            declare_lost(old)
        )),
        Action::Wait(_)
        | Action::Add { .. }
        | Action::SetVoters { .. }
        | Action::StopOld
        | Action::Move(_)
        | Action::Finish => None,
    }
}

fn listed(cell: &CellId, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {cell}-{node}")).collect::<Vec<_>>().join(", ")
}
