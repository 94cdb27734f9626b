//! Implements the node provisioner with Terraform. The machines configure themselves, and restart their own processes.

use super::{
    RunState, TerraformProvisioner,
    machines::{self, DesiredMachines},
};
use crate::{
    limits::MACHINE_STEP_DEADLINE,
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
    fn blueprint(&self, target: CellRef<'_>) -> Result<Blueprint, ProvisionError> {
        self.blueprints.for_cell(target.id, &target.record.blueprint, &target.record.blueprint_hash)
    }
}

#[async_trait]
impl NodeProvisioner for TerraformProvisioner {
    fn startup_timeout(&self) -> Duration {
        MACHINE_STEP_DEADLINE
    }

    async fn plan(
        &self,
        target: CellRef<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let nodes = self.reconcile(target.id, DesiredMachines::for_cell(target.id, target.record, blueprint))?;
        Ok(Progress::from_option(nodes, "terraform is creating the cell's machines"))
    }

    async fn plan_replacement(
        &self,
        target: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let blueprint = self.blueprint(target)?;
        let mut desired =
            DesiredMachines::for_cell(target.id, target.record, &blueprint).with_node(&blueprint, new, &old.az);

        // An earlier replacement that failed may have destroyed the old machine already.
        if !self.may_have_machine(target.id, old.node) {
            desired = desired.without_node(&blueprint, old.node);
        }

        let node =
            self.reconcile(target.id, desired)?.and_then(|nodes| nodes.into_iter().find(|node| node.node == new));
        Ok(Progress::from_option(node, "terraform is creating a machine"))
    }

    fn prepare(&self, _: CellRef<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn ensure_running(&self, _: CellRef<'_>, _: &CellNode) -> Result<(), ProvisionError> {
        Ok(())
    }

    fn may_be_running(&self, target: CellRef<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.may_have_machine(target.id, node))
    }

    /// Destroys the node's machine.
    async fn retire(&self, target: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let blueprint = self.blueprint(target)?;
        self.reconcile(
            target.id,
            DesiredMachines::for_cell(target.id, target.record, &blueprint)
                .without_node(&blueprint, node)
                .keeping_volume(target.record),
        )?;
        Ok(())
    }

    async fn release(&self, target: CellRef<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        let blueprint = self.blueprint(target)?;
        let result = self.reconcile(
            target.id,
            DesiredMachines::for_cell(target.id, target.record, &blueprint).without_node(&blueprint, node),
        )?;
        Ok(Progress::from_option(result.map(drop), "terraform is deleting the old node's volume"))
    }

    /// Does nothing, because the next Terraform run for the cell destroys the machines of abandoned replacements.
    async fn stop_abandoned_replacements(&self, _: CellRef<'_>) -> Result<(), ProvisionError> {
        Ok(())
    }

    /// Does not stop the machines. They keep running until the cell is torn down.
    async fn stop(&self, target: CellRef<'_>) -> Result<(), ProvisionError> {
        // Forget a failed run, so that a resumed cell does not wait for the retry delay.
        let mut runs = self.runs.lock();
        if runs.get(target.id).is_some_and(|run| matches!(run.state, RunState::Failed(..))) {
            runs.remove(target.id);
        }
        Ok(())
    }

    async fn dismantle(&self, target: CellRef<'_>) -> Result<Progress<()>, ProvisionError> {
        let machines = DesiredMachines::for_cell(target.id, target.record, &self.blueprint(target)?);
        let config = Arc::clone(&self.config);
        let result = self.start_or_poll(target.id, None, async move {
            machines::destroy(&config, &machines).await.map(|()| Vec::new())
        })?;
        if result.is_some() {
            // Forget the run, because a new cell may reuse the name.
            self.runs.lock().remove(target.id);
        }
        Ok(Progress::from_option(result.map(drop), "terraform is destroying the cell's machines"))
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        Ok(Vec::new())
    }
}
