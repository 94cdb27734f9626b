//! The trait that all provisioners implement. `tests/stamp/conformance.rs` tests each implementation.
//!
//! Every call is safe to retry, even from another control plane node. Calls never block on a machine: they report what
//! is pending, and the caller polls.

use super::ProvisionError;
use crate::directory::record::Cell;
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, time::Duration};

/// The result of an operation that the caller must poll until it is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress<T> {
    Done(T),
    /// Describes the work that is still in progress. Operators see this text as a step of the operation that changes
    /// the cell.
    Pending(String),
}

impl<T> Progress<T> {
    pub fn from_option(result: Option<T>, pending_message: &str) -> Self {
        result.map_or_else(|| Self::Pending(pending_message.into()), Self::Done)
    }
}

/// A cell's id together with its record in the directory.
#[derive(Debug, Clone, Copy)]
pub struct CellRef<'a> {
    pub id: &'a CellId,
    pub record: &'a Cell,
}

impl CellRef<'_> {
    /// Whether a node is a member of the cell, or about to become one.
    pub fn has_node(&self, node: NodeId) -> bool {
        let new_node = self.record.replacement.as_ref().map(|replacement| replacement.new);
        new_node == Some(node) || self.record.nodes.iter().any(|member| member.node == node)
    }
}

#[async_trait]
pub trait NodeProvisioner: Send + Sync {
    /// How long the nodes of a cell may take to respond, and then to form their Raft group.
    fn startup_timeout(&self) -> Duration;

    /// Plans the addresses of a new cell's nodes. `used_ports` are the ports of all cells.
    async fn plan_nodes(
        &self,
        cell_ref: CellRef<'_>,
        blueprint: &Blueprint,
        used_ports: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError>;

    /// The addresses of the node `new` that replaces `old`, in the same AZ.
    async fn plan_replacement(
        &self,
        cell_ref: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        used_ports: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError>;

    /// Writes the files that planned nodes need before their first start.
    fn prepare_node_files(&self, cell_ref: CellRef<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError>;

    /// Ensures that a node is running, unless it was retired or an operator stopped it.
    async fn ensure_running(&self, cell_ref: CellRef<'_>, node: &CellNode) -> Result<(), ProvisionError>;

    /// Whether a node that is being replaced may still be running. `is_responding` is true if it has just responded to
    /// the control plane.
    fn may_be_running(&self, cell_ref: CellRef<'_>, node: NodeId, is_responding: bool) -> Result<bool, ProvisionError>;

    /// Permanently stops a node that is being replaced.
    async fn retire_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError>;

    /// Frees the resources of a retired node. Called once the cell's data is fully replicated again.
    async fn free_retired_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError>;

    /// Stops the nodes that were started to replace another node, if that replacement has since been abandoned.
    async fn stop_abandoned_replacements(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError>;

    /// Stops a cell that has failed or is lost. Its data is kept for diagnosis.
    async fn stop(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError>;

    /// Removes all nodes of a cell with their data.
    async fn dismantle(&self, cell_ref: CellRef<'_>) -> Result<Progress<()>, ProvisionError>;

    /// Returns the nodes that can be discovered without the directory. A recovery uses them to rebuild a lost
    /// directory.
    fn discover_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError>;
}
