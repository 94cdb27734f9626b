//! Adds missing cells to the directory. An unreachable cell gets a placeholder record, which reserves its name and allows it to be written off.

use super::RecoveryError;
use crate::{
    directory::{
        command::{Command, DisasterCommand, Proposal, RecoveryStep, hold::HoldCommand, recovery::AdoptedCell},
        read,
        record::Cell,
        rules::cell,
    },
    limits::NODE_IDS_SKIPPED,
    recovery::{
        Keeper,
        plan::found::{self, FoundCell},
    },
};
use bulkhead_api::CellNode;
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::{CellId, FleetId, NodeId, api::control_plane::Figures};
use std::collections::BTreeMap;

/// The result of one search for cells.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// Why cells that answer cannot be recorded in full.
    pub incomplete: BTreeMap<CellId, String>,
    pub has_changed: bool,
}

impl Keeper {
    /// Records the cells that the provisioner knows, or whose addresses an operator has given.
    pub(super) async fn roster(&self, fleet: FleetId) -> Result<Roster, RecoveryError> {
        let mut named = self.trust.named();
        if let Some(BootstrapMode::Cells { nodes }) = BootstrapMode::of(&self.data)? {
            named.extend(nodes);
        }
        let mut started = self
            .provisioner
            .nodes
            .known_nodes()
            .map_err(|error| RecoveryError::Waits(format!("cannot list the provisioner's nodes: {error}")))?;
        let known = self.directory.local_cells()?;
        let may_lack = |id: &CellId| known.get(id).is_none_or(may_be_outdated);
        named.retain(|at| may_lack(&at.cell));
        started.retain(|(cell, _)| may_lack(cell));
        let mut expected: BTreeMap<CellId, Vec<CellNode>> =
            named.iter().map(|at| (at.cell.clone(), Vec::new())).collect();
        for (cell, node) in &started {
            expected.entry(cell.clone()).or_default().push(node.clone());
        }
        let mut roster = Roster::default();
        for found in found::find(&started, &self.cells, &named).await {
            expected.remove(&found.cell);
            if found.status.fleet.is_none_or(|own| own == fleet) && self.lacks(&found.cell)? {
                self.doubt().await?;
                match found.adopted(&self.provisioner, &self.certifier, self.env.clock.wall()) {
                    Ok(record) => {
                        self.adopt(&found, record).await?;
                        roster.has_changed = true;
                    }
                    Err(why) => {
                        roster.incomplete.insert(found.cell.clone(), why);
                        expected.insert(found.cell, found.nodes);
                    }
                }
            }
        }
        // At an ordinary start, the provisioner may know leftovers of removed cells.
        if self.is_on_hold()? {
            for (cell, nodes) in expected {
                roster.has_changed |= self.expect(&cell, nodes).await?;
            }
        }
        Ok(roster)
    }

    /// Whether the directory has no record of the cell that can be relied on.
    fn lacks(&self, id: &CellId) -> Result<bool, RecoveryError> {
        let is_on_hold = self.is_on_hold()?;
        let is_outdated = |known: Cell| is_on_hold && may_be_outdated(&known);
        Ok(self.directory.local_cell(id)?.is_none_or(is_outdated))
    }

    /// Records a placeholder for a cell that the directory lacks. Returns whether that was a change.
    pub(super) async fn expect(&self, id: &CellId, mut nodes: Vec<CellNode>) -> Result<bool, RecoveryError> {
        let known = self.directory.local_cell(id)?;
        let has_placeholder =
            known.as_ref().is_some_and(|known| known.is_placeholder() && known.nodes.len() >= nodes.len());
        if has_placeholder || !self.lacks(id)? {
            return Ok(false);
        }
        if nodes.is_empty() {
            nodes = known.map(|known| known.nodes).unwrap_or_default();
        }
        nodes.sort_by_key(|node| node.node);
        let placeholder = AdoptedCell {
            cell: id.clone(),
            blueprint: String::new(),
            blueprint_hash: String::new(),
            region: String::new(),
            capacity: Figures::default(),
            last_node: NodeId(nodes.last().map_or(0, |node| node.node.0) + NODE_IDS_SKIPPED),
            nodes,
            created: self.provisioner.requested(id).unwrap_or(self.env.clock.wall()),
            waived: false,
        };
        self.propose(DisasterCommand::Hold(HoldCommand::RecordCell(placeholder))).await?;
        tracing::warn!(cell = %id, "added a placeholder for an unreachable cell that was missing from the directory");
        Ok(true)
    }

    async fn adopt(&self, found: &FoundCell, record: AdoptedCell) -> Result<(), RecoveryError> {
        let id = &found.cell;
        let command: Proposal = match self.directory.local_cell(id)? {
            Some(known) if known.is_placeholder() => DisasterCommand::Hold(HoldCommand::RecordCell(record)).into(),
            Some(_) | None => Command::Recover(RecoveryStep::AdoptCell(record)).into(),
        };
        self.propose(command).await?;
        tracing::warn!(cell = %id, "added a cell that was missing from the directory");
        let view = self.directory.view().await?;
        let Some(cell) = read::cell(&view, id)?.filter(|cell| cell.unvouched(self.env.clock.wall()).is_some()) else {
            return Ok(());
        };
        let document = self.provisioner.certifications.latest(id).unwrap_or_default();
        let blueprint = self.provisioner.blueprints.with_hash(id, &cell.blueprint_hash);
        let (Some(document), Some(blueprint)) = (document, blueprint) else { return Ok(()) };
        let build = &found.status.build;
        let judged =
            self.certifier.judge(&self.directory, id, &cell, &blueprint.certification, document.as_bytes(), build)?;
        drop(view);
        match judged {
            Ok(admitted) => {
                let certified = admitted.certified;
                self.directory.propose(Command::CertifyCell { cell: id.clone(), certified, document }).await?;
            }
            Err(error) => {
                tracing::warn!(cell = %id, %error, "the cell's certificate was not accepted, so the cell stays closed to new accounts")
            }
        }
        Ok(())
    }
}

fn may_be_outdated(known: &Cell) -> bool {
    cell::may_be_outdated(&known.state) || known.is_placeholder()
}
