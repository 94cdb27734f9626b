//! The directory record for unsent changes. Records of copies and failovers are in [`crate::directory::record::moves`].

use crate::directory::format::V11;
use bulkhead_model::api::control_plane::UnsentChange;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentChangePage(pub Vec<UnsentChange>);

records! { V11; UnsentChangePage => "unsent changes"; }
