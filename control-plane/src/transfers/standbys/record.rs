//! The records that only this subject has. Copies and failovers are in [`crate::directory::record::moves`].

use bulkhead_model::api::control_plane::UnsentChange;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentPage(pub Vec<UnsentChange>);
