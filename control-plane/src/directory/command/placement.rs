//! Directory commands that let several cells share hosts.

use super::DirectoryCommand;
use crate::directory::record::{hosts::DesiredState, placement::CellPurpose};
use bulkhead_hosting::{allocation::NodeAllocation, protocol::NodeRef};
use bulkhead_model::{CellId, HostName, api::control_plane::ResourceAmounts};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementCommand {
    /// Adds a node to a host, which may have nodes of other cells. Rejected if the host's record has changed since
    /// `expected_host_version`, because another node may have taken the same resources.
    AddNode { name: HostName, expected_host_version: u64, node: NodeRef, allocation: Option<NodeAllocation> },
    /// Changes the desired state of a node on a host. `None` deletes the entry of a removed node.
    SetNodeState { name: HostName, node: NodeRef, desired: Option<DesiredState> },
}

impl DirectoryCommand for PlacementCommand {
    const TAG: Option<u32> = Some(71);
}

/// Like `Command::RequestCell`, but also records the cell's purpose. Rejected if the cell exists with another purpose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCellForPurpose {
    pub cell: CellId,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub region: String,
    pub capacity: ResourceAmounts,
    pub purpose: CellPurpose,
}

impl DirectoryCommand for RequestCellForPurpose {
    const TAG: Option<u32> = Some(72);

    fn name(&self) -> String {
        "RequestCell".into()
    }
}
