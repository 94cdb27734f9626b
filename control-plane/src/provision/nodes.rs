//! The trait that all provisioners implement. `tests/stamp/conformance.rs` tests each implementation.
//!
//! Every call is safe to retry, even from another control plane node. Calls never block on a machine: they report what is pending, and the caller
//! polls.

use super::ProvisionError;
use crate::directory::record::Cell;
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, time::Duration};

/// The result of a call that may take several passes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress<T> {
    Done(T),
    /// The work that goes on meanwhile, for the cell's operation.
    Waits(String),
}

impl<T> Progress<T> {
    pub fn of(done: Option<T>, waits: &str) -> Self {
        done.map_or_else(|| Self::Waits(waits.into()), Self::Done)
    }
}

/// A cell, as the directory records it.
#[derive(Debug, Clone, Copy)]
pub struct Of<'a> {
    pub id: &'a CellId,
    pub cell: &'a Cell,
}

impl Of<'_> {
    /// Whether a node is a member of the cell, or about to become one.
    pub fn has(&self, node: NodeId) -> bool {
        let new = self.cell.replacement.as_ref().map(|replacement| replacement.new);
        new == Some(node) || self.cell.nodes.iter().any(|known| known.node == node)
    }
}

#[async_trait]
pub trait Nodes: Send + Sync {
    /// How long the nodes of a cell may take to answer, and then to form their group.
    fn patience(&self) -> Duration;

    /// The addresses of a new cell's nodes. `taken` are the ports of all cells.
    async fn plan(
        &self,
        of: Of<'_>,
        blueprint: &Blueprint,
        taken: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError>;

    /// The addresses of the node `new` that replaces `old`, in the same AZ.
    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        taken: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError>;

    /// Writes what planned nodes need before their first start.
    fn prepare(&self, of: Of<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError>;

    /// Has a node run, unless it was retired or an operator stopped it.
    async fn keep_running(&self, of: Of<'_>, node: &CellNode) -> Result<(), ProvisionError>;

    /// Whether a node that is being replaced may still run. `answers` says whether it has just answered the control plane.
    fn may_run(&self, of: Of<'_>, node: NodeId, answers: bool) -> Result<bool, ProvisionError>;

    /// Stops a node that is being replaced, for good.
    async fn retire(&self, of: Of<'_>, node: NodeId) -> Result<(), ProvisionError>;

    /// Frees the place of a retired node: the cell has all its copies again.
    async fn release(&self, of: Of<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError>;

    /// Stops the new nodes of replacements that were given up.
    async fn end_given_up(&self, of: Of<'_>) -> Result<(), ProvisionError>;

    /// Stops a cell that has failed or is lost. What it stored is kept for a diagnosis.
    async fn stop(&self, of: Of<'_>) -> Result<(), ProvisionError>;

    /// Removes all nodes of a cell with their data.
    async fn dismantle(&self, of: Of<'_>) -> Result<Progress<()>, ProvisionError>;

    /// The nodes that can be found without the directory.
    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError>;
}
