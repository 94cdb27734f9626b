//! Adds missing cells to the directory. An unreachable cell gets a placeholder record, which reserves its name and
//! allows it to be written off.

use super::RecoveryError;
use crate::{
    directory::{
        command::{
            Command, DisasterRecoveryCommand, Proposal, RecoveryStep, hold::HoldCommand, recovery::ImportedCell,
        },
        read,
        record::Cell,
        rules::cell,
    },
    limits::NODE_IDS_SKIPPED_ON_RECOVERY,
    recovery::{
        DirectoryReconciler,
        plan::discovery::{self, DiscoveredCell},
    },
};
use bulkhead_api::CellNode;
use bulkhead_hosting::{bootstrap::BootstrapMode, files::to_toml};
use bulkhead_model::{CellId, FleetId, NodeId, api::control_plane::ResourceAmounts};
use std::collections::BTreeMap;

/// The result of one search for cells.
#[derive(Debug, Default)]
pub(super) struct CellDiscovery {
    /// The cells that respond but for which no complete record can be built, each with the reason.
    pub incomplete_cells: BTreeMap<CellId, String>,
    pub has_changed_directory: bool,
}

impl DirectoryReconciler {
    /// Records the cells that the provisioner knows, or whose addresses an operator has given.
    pub(super) async fn record_missing_cells(&self, fleet: FleetId) -> Result<CellDiscovery, RecoveryError> {
        let mut operator_supplied_nodes = self.directory_verification.operator_supplied_nodes();
        if let Some(BootstrapMode::FromCells { nodes }) = BootstrapMode::load(&self.data_dir)? {
            operator_supplied_nodes.extend(nodes);
        }

        let mut provisioned_nodes = self
            .provisioner
            .node_provisioner
            .discover_nodes()
            .map_err(|error| RecoveryError::Pending(format!("cannot list the provisioner's nodes: {error}")))?;

        let existing = self.directory.local_cells()?;
        let may_be_missing = |id: &CellId| existing.get(id).is_none_or(may_be_outdated);
        operator_supplied_nodes.retain(|address| may_be_missing(&address.cell));
        provisioned_nodes.retain(|(cell, _)| may_be_missing(cell));

        let mut expected_cells: BTreeMap<CellId, Vec<CellNode>> =
            operator_supplied_nodes.iter().map(|address| (address.cell.clone(), Vec::new())).collect();
        for (cell, node) in &provisioned_nodes {
            expected_cells.entry(cell.clone()).or_default().push(node.clone());
        }

        let mut cell_discovery = CellDiscovery::default();
        for discovered in
            discovery::discover_cells(&provisioned_nodes, &self.cell_admin, &operator_supplied_nodes).await
        {
            expected_cells.remove(&discovered.cell);
            if discovered.status.fleet.is_none_or(|cell_fleet| cell_fleet == fleet)
                && self.lacks_reliable_record(&discovered.cell)?
            {
                self.start_recovery().await?;
                match discovered.to_record(&self.provisioner, &self.certificate_verifier, self.env.clock.wall_time()) {
                    Ok(record) => {
                        self.import_cell(&discovered, record).await?;
                        cell_discovery.has_changed_directory = true;
                    }
                    Err(reason) => {
                        cell_discovery.incomplete_cells.insert(discovered.cell.clone(), reason);
                        expected_cells.insert(discovered.cell, discovered.nodes);
                    }
                }
            }
        }

        // Add placeholders only during a recovery. At a normal start, the provisioner may still list leftover nodes of
        // removed cells.
        if self.is_on_hold()? {
            for (cell, nodes) in expected_cells {
                cell_discovery.has_changed_directory |= self.add_placeholder(&cell, nodes).await?;
            }
        }

        Ok(cell_discovery)
    }

    /// Whether the directory has no record of the cell or, during a recovery, only one that may be outdated: a
    /// placeholder, or the record of a cell that had not gone into service yet.
    fn lacks_reliable_record(&self, id: &CellId) -> Result<bool, RecoveryError> {
        let is_on_hold = self.is_on_hold()?;
        let is_outdated = |existing: Cell| is_on_hold && may_be_outdated(&existing);
        Ok(self.directory.local_cell(id)?.is_none_or(is_outdated))
    }

    /// Records a placeholder for a cell that is missing from the directory. Returns whether anything changed.
    pub(super) async fn add_placeholder(&self, id: &CellId, mut nodes: Vec<CellNode>) -> Result<bool, RecoveryError> {
        let existing = self.directory.local_cell(id)?;
        let has_placeholder =
            existing.as_ref().is_some_and(|existing| existing.is_placeholder() && existing.nodes.len() >= nodes.len());
        if has_placeholder || !self.lacks_reliable_record(id)? {
            return Ok(false);
        }
        if nodes.is_empty() {
            nodes = existing.map(|existing| existing.nodes).unwrap_or_default();
        }

        nodes.sort_by_key(|node| node.node);
        let placeholder = ImportedCell {
            cell: id.clone(),
            blueprint: String::new(),
            blueprint_hash: String::new(),
            region: String::new(),
            capacity: ResourceAmounts::default(),
            last_node_id: NodeId(nodes.last().map_or(0, |node| node.node.0) + NODE_IDS_SKIPPED_ON_RECOVERY),
            nodes,
            created: self.provisioner.cell_requested_at(id).unwrap_or(self.env.clock.wall_time()),
            is_certificate_waived: false,
        };

        self.propose(DisasterRecoveryCommand::Hold(HoldCommand::RecordCell(placeholder))).await?;
        tracing::warn!(cell = %id, "added a placeholder for an unreachable cell that was missing from the directory");
        Ok(true)
    }

    async fn import_cell(&self, discovered: &DiscoveredCell, record: ImportedCell) -> Result<(), RecoveryError> {
        let id = &discovered.cell;
        let hash = record.blueprint_hash.clone();
        let blueprint = self.provisioner.find_blueprint(id, &hash).map_err(RecoveryError::Pending)?;

        // Only recovery looks in the directories of a host's nodes, so store a blueprint that was found there.
        let is_stored = read::blueprint(&self.directory.local_view(), &hash)?.is_some();
        if !is_stored && self.provisioner.blueprints.find_by_hash(id, &hash).is_none() {
            self.directory.propose(Command::StoreBlueprint { hash, text: to_toml(&blueprint) }).await?;
        }

        let command: Proposal = match self.directory.local_cell(id)? {
            Some(existing) if existing.is_placeholder() => {
                DisasterRecoveryCommand::Hold(HoldCommand::RecordCell(record)).into()
            }
            Some(_) | None => Command::Recover(RecoveryStep::ImportCell(record)).into(),
        };

        self.propose(command).await?;
        tracing::warn!(cell = %id, "added a cell that was missing from the directory");
        let view = self.directory.linearizable_view().await?;
        let Some(cell) =
            read::cell(&view, id)?.filter(|cell| cell.invalid_certificate_reason(self.env.clock.wall_time()).is_some())
        else {
            return Ok(());
        };

        let document = self.provisioner.certifications.latest_certificate(id).unwrap_or_default();
        let Some(document) = document else { return Ok(()) };
        let build = &discovered.status.build;
        let verdict = self.certificate_verifier.evaluate(
            &self.directory,
            id,
            &cell,
            &blueprint.certification,
            document.as_bytes(),
            build,
        )?;

        drop(view);
        match verdict {
            Ok(accepted_certificate) => {
                let certificate_summary = accepted_certificate.certificate_summary;
                self.directory
                    .propose(Command::CertifyCell { cell: id.clone(), certificate_summary, document })
                    .await?;
            }
            Err(error) => {
                tracing::warn!(cell = %id, %error, "the cell's certificate was not accepted, so the cell stays closed \
                    to new accounts")
            }
        }

        Ok(())
    }
}

fn may_be_outdated(existing: &Cell) -> bool {
    cell::was_never_opened(&existing.state) || existing.is_placeholder()
}
