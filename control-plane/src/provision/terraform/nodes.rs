//! Terraform as a provisioner. Machines configure themselves, and restart their own processes.

use super::Terraform;
use crate::{
    limits::MACHINE_STEP_DEADLINE,
    provision::{
        ProvisionError,
        blueprints::Blueprints,
        nodes::{Nodes, Of, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_model::{Blueprint, CellId, NodeId, api::control_plane::CellNode};
use std::{collections::BTreeSet, time::Duration};

pub struct Machines {
    pub terraform: Terraform,
    pub blueprints: Blueprints,
}

impl Machines {
    fn blueprint(&self, of: Of<'_>) -> Result<Blueprint, ProvisionError> {
        self.blueprints.of(of.id, &of.cell.blueprint, &of.cell.blueprint_hash)
    }
}

#[async_trait]
impl Nodes for Machines {
    fn patience(&self) -> Duration {
        MACHINE_STEP_DEADLINE
    }

    async fn plan(
        &self,
        of: Of<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        Ok(Progress::of(self.terraform.nodes(of.id, of.cell, blueprint)?, "terraform makes its machines"))
    }

    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let node = self.terraform.another(of.id, of.cell, &self.blueprint(of)?, new, old)?;
        Ok(Progress::of(node, "terraform makes a machine"))
    }

    fn prepare(&self, _: Of<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn keep_running(&self, _: Of<'_>, _: &CellNode) -> Result<(), ProvisionError> {
        Ok(())
    }

    fn may_run(&self, of: Of<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.terraform.may_run(of.id, node))
    }

    async fn retire(&self, of: Of<'_>, node: NodeId) -> Result<(), ProvisionError> {
        Ok(self.terraform.remove(of.id, of.cell, &self.blueprint(of)?, node)?)
    }

    /// Its machine went when it was retired.
    async fn release(&self, _: Of<'_>, _: NodeId) -> Result<(), ProvisionError> {
        Ok(())
    }

    /// The next run of Terraform for the cell destroys their machines.
    async fn end_given_up(&self, _: Of<'_>) -> Result<(), ProvisionError> {
        Ok(())
    }

    /// The machines run on until the cell is torn down.
    async fn stop(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        self.terraform.forgive(of.id);
        Ok(())
    }

    async fn dismantle(&self, of: Of<'_>) -> Result<Progress<()>, ProvisionError> {
        let is_done = self.terraform.destroy(of.id, of.cell, &self.blueprint(of)?)?;
        Ok(Progress::of(is_done.then_some(()), "terraform destroys its machines"))
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        Ok(Vec::new())
    }
}
