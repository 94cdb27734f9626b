//! Directory commands for the records of declarations.

use super::record::{DeclarationId, ProblemRecord};
use crate::directory::{command::DirectoryCommand, format::V14};
use bulkhead_model::api::declarations::ItemUpdates;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum DeclarationCommand {
    UpdateDeclaredItems { id: DeclarationId, updates: ItemUpdates, has_more: bool },
    SetDeclarationProblem { id: DeclarationId, problem: Option<ProblemRecord> },
}

impl DirectoryCommand for DeclarationCommand {
    const TAG: Option<u32> = Some(90);

    fn required_format(&self) -> u8 {
        V14
    }
}
