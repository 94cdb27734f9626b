//! The directory record for one page of the list of changes that a cell had not sent to the standby before a failover.
//! Records of copies and failovers are in [`crate::directory::record::moves`].

use crate::directory::format::V11;
use bulkhead_model::api::control_plane::UnsentChange;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentChangePage(pub Vec<UnsentChange>);

records! { V11; UnsentChangePage => "unsent changes"; }
