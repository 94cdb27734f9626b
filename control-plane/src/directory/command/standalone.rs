//! The directory command that registers a standalone server.

use super::DirectoryCommand;
use crate::directory::record::hosts::HostRecord;
use bulkhead_api::CellNode;
use bulkhead_model::{HostName, api::control_plane::ResourceAmounts};
use serde::{Deserialize, Serialize};

/// Creates or updates the records of a standalone server's host and cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterStandaloneServer {
    pub name: HostName,
    /// The host's record, without nodes. An existing record keeps its nodes and continues its version.
    pub host: Box<HostRecord>,
    /// `None` if the server's node is not running.
    pub cell: Option<StandaloneCell>,
    /// Whether the node has never been registered. Only then may the cell be created.
    pub is_new: bool,
}

/// The parts of a standalone cell's record that the server determines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneCell {
    pub node: CellNode,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub blueprint_text: String,
    /// The region of a new cell. An existing cell keeps its region.
    pub region: String,
    pub capacity: ResourceAmounts,
}

impl DirectoryCommand for RegisterStandaloneServer {
    const TAG: Option<u32> = Some(74);

    fn name(&self) -> String {
        "RegisterStandaloneServer".into()
    }
}
