//! Terraform as a provisioner. Machines configure themselves, and restart their own processes.

use super::{
    Ended, Terraform,
    work::{self, DesiredMachines},
};
use crate::{
    limits::MACHINE_STEP_DEADLINE,
    provision::{
        ProvisionError,
        nodes::{Nodes, Of, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl Terraform {
    fn blueprint(&self, of: Of<'_>) -> Result<Blueprint, ProvisionError> {
        self.blueprints.of(of.id, &of.cell.blueprint, &of.cell.blueprint_hash)
    }
}

#[async_trait]
impl Nodes for Terraform {
    fn patience(&self) -> Duration {
        MACHINE_STEP_DEADLINE
    }

    async fn plan(
        &self,
        of: Of<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let nodes = self.bring(of.id, DesiredMachines::of(of.id, of.cell, blueprint))?;
        Ok(Progress::of(nodes, "terraform is creating the cell's machines"))
    }

    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let blueprint = self.blueprint(of)?;
        let mut wanted = DesiredMachines::of(of.id, of.cell, &blueprint).with(&blueprint, new, &old.az);
        // An earlier replacement that failed may have destroyed the old machine already.
        if !self.may_have_machine(of.id, old.node) {
            wanted = wanted.without(&blueprint, old.node);
        }
        let node = self.bring(of.id, wanted)?.and_then(|nodes| nodes.into_iter().find(|node| node.node == new));
        Ok(Progress::of(node, "terraform is creating a machine"))
    }

    fn prepare(&self, _: Of<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn keep_running(&self, _: Of<'_>, _: &CellNode) -> Result<(), ProvisionError> {
        Ok(())
    }

    fn may_run(&self, of: Of<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.may_have_machine(of.id, node))
    }

    /// Destroys the node's machine.
    async fn retire(&self, of: Of<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let blueprint = self.blueprint(of)?;
        self.bring(
            of.id,
            DesiredMachines::of(of.id, of.cell, &blueprint).without(&blueprint, node).keeping_volume(of.cell),
        )?;
        Ok(())
    }

    async fn release(&self, of: Of<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        let blueprint = self.blueprint(of)?;
        let done = self.bring(of.id, DesiredMachines::of(of.id, of.cell, &blueprint).without(&blueprint, node))?;
        Ok(Progress::of(done.map(drop), "terraform is deleting the old node's volume"))
    }

    /// The next run of Terraform for the cell destroys their machines.
    async fn end_given_up(&self, _: Of<'_>) -> Result<(), ProvisionError> {
        Ok(())
    }

    /// The machines run on until the cell is torn down.
    async fn stop(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        // Forget a failed run, so that a cell that is resumed does not wait for the pause to end.
        let mut runs = self.runs.lock();
        if runs.get(of.id).is_some_and(|run| matches!(run.ended, Ended::Badly(..))) {
            runs.remove(of.id);
        }
        Ok(())
    }

    async fn dismantle(&self, of: Of<'_>) -> Result<Progress<()>, ProvisionError> {
        let all = DesiredMachines::of(of.id, of.cell, &self.blueprint(of)?);
        let config = Arc::clone(&self.config);
        let done = self.begin(of.id, None, async move { work::destroy(&config, &all).await.map(|()| Vec::new()) })?;
        if done.is_some() {
            // The name may be used for another cell.
            self.runs.lock().remove(of.id);
        }
        Ok(Progress::of(done.map(drop), "terraform is destroying the cell's machines"))
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        Ok(Vec::new())
    }
}
