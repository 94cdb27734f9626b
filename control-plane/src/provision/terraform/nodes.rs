//! Implements the node provisioner with Terraform. The machines configure themselves, and restart their own processes.

use super::{
    RunState, TerraformProvisioner,
    machines::{self, DesiredMachines},
};
use crate::{
    limits::MACHINE_STARTUP_TIMEOUT,
    provision::{
        ProvisionError,
        nodes::{CellRef, NodeProvisioner, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl TerraformProvisioner {
    fn blueprint(&self, cell_ref: CellRef<'_>) -> Result<Blueprint, ProvisionError> {
        self.blueprints.for_cell(cell_ref.id, &cell_ref.record.blueprint, &cell_ref.record.blueprint_hash)
    }
}

#[async_trait]
impl NodeProvisioner for TerraformProvisioner {
    fn startup_timeout(&self) -> Duration {
        MACHINE_STARTUP_TIMEOUT
    }

    async fn plan_nodes(
        &self,
        cell_ref: CellRef<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let nodes = self.reconcile(cell_ref.id, DesiredMachines::for_cell(cell_ref.id, cell_ref.record, blueprint))?;
        Ok(Progress::from_option(nodes, "terraform is creating the cell's machines"))
    }

    async fn plan_replacement(
        &self,
        cell_ref: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let blueprint = self.blueprint(cell_ref)?;
        let mut desired =
            DesiredMachines::for_cell(cell_ref.id, cell_ref.record, &blueprint).with_node(&blueprint, new, &old.az);

        // An earlier replacement that failed may have destroyed the old machine already.
        if !self.may_have_machine(cell_ref.id, old.node) {
            desired = desired.without_node(&blueprint, old.node);
        }

        let node =
            self.reconcile(cell_ref.id, desired)?.and_then(|nodes| nodes.into_iter().find(|node| node.node == new));
        Ok(Progress::from_option(node, "terraform is creating a machine"))
    }

    fn prepare_node_files(&self, _: CellRef<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn ensure_running(&self, _: CellRef<'_>, _: &CellNode) -> Result<(), ProvisionError> {
        Ok(())
    }

    fn may_be_running(&self, cell_ref: CellRef<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.may_have_machine(cell_ref.id, node))
    }

    /// Destroys the node's machine.
    async fn retire_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let blueprint = self.blueprint(cell_ref)?;
        self.reconcile(
            cell_ref.id,
            DesiredMachines::for_cell(cell_ref.id, cell_ref.record, &blueprint)
                .without_node(&blueprint, node)
                .with_replaced_node_volume(cell_ref.record),
        )?;
        Ok(())
    }

    async fn free_retired_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        let blueprint = self.blueprint(cell_ref)?;
        let result = self.reconcile(
            cell_ref.id,
            DesiredMachines::for_cell(cell_ref.id, cell_ref.record, &blueprint).without_node(&blueprint, node),
        )?;
        Ok(Progress::from_option(result.map(drop), "terraform is deleting the old node's volume"))
    }

    /// Does nothing, because the next Terraform run for the cell destroys the machines of abandoned replacements.
    async fn stop_abandoned_replacements(&self, _: CellRef<'_>) -> Result<(), ProvisionError> {
        Ok(())
    }

    /// Does not stop the machines. They keep running until the cell is torn down.
    async fn stop(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError> {
        // Forget a failed run, so that a resumed cell does not wait for the retry delay.
        let mut runs = self.runs.lock();
        if runs.get(cell_ref.id).is_some_and(|run| matches!(run.state, RunState::Failed(..))) {
            runs.remove(cell_ref.id);
        }
        Ok(())
    }

    async fn dismantle(&self, cell_ref: CellRef<'_>) -> Result<Progress<()>, ProvisionError> {
        let machines = DesiredMachines::for_cell(cell_ref.id, cell_ref.record, &self.blueprint(cell_ref)?);
        let config = Arc::clone(&self.config);
        let result = self.start_or_poll(cell_ref.id, None, async move {
            machines::destroy(&config, &machines).await.map(|()| Vec::new())
        })?;
        if result.is_some() {
            // Forget the run, because a new cell may reuse the name.
            self.runs.lock().remove(cell_ref.id);
        }
        Ok(Progress::from_option(result.map(drop), "terraform is destroying the cell's machines"))
    }

    fn discover_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        Ok(Vec::new())
    }
}
