//! The command that sets the directory's time back.

use crate::directory::{command::DirectoryCommand, format::V14};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TimeCommand {
    /// Does nothing unless the directory's time is far ahead of `to`.
    SetTimeBack { to: Timestamp },
}

impl DirectoryCommand for TimeCommand {
    const TAG: Option<u32> = Some(98);

    fn required_format(&self) -> u8 {
        V14
    }
}
