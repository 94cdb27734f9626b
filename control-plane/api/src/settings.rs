//! Wire types to show and change the settings of routers and cells.

use bulkhead_model::{
    CellId, Timestamp,
    settings::{SettingValue, Share, Value},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cells that a value is for. A cell's own value overrides that of its wave, which overrides the fleet's.
/// The order of the variants is part of a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Every cell, in the order of their names.
    #[default]
    Fleet,
    /// These cells, in this order.
    Wave(Vec<CellId>),
    Cell(CellId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSetting {
    /// `None` removes the target's value.
    #[serde(default)]
    pub value: Option<Value>,
    /// Shares of the accounts that have another value.
    #[serde(default)]
    pub shares: Vec<Share>,
    #[serde(default)]
    pub target: Target,
    /// The version of the setting that this change is based on. Critical settings require it.
    #[serde(default)]
    pub expected_version: Option<u64>,
    /// How long each cell is watched before the next one gets the change: 10 to 86,400, 60 by default. 0 changes all cells at once.
    #[serde(default)]
    pub bake_seconds: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackSetting {
    #[serde(default)]
    pub expected_version: Option<u64>,
}

/// A setting, its values and its rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    pub name: String,
    pub about: String,
    /// The allowed values.
    pub allowed: String,
    pub default: Value,
    pub critical: bool,
    /// The version of its last change; 0 when there was none.
    pub version: u64,
    #[serde(flatten)]
    pub said: ConfiguredValues,
    pub rollout: Option<Rollout>,
    /// Earlier values, oldest first. A rollback returns to the last.
    pub history: Vec<PastValues>,
    /// How it got its current values.
    pub note: String,
    /// What will be done next.
    pub next: String,
}

/// The values of a setting, by target. Cells without a value use the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfiguredValues {
    pub fleet: Option<SettingValue>,
    /// Values that cells got as part of a wave.
    pub waves: BTreeMap<CellId, SettingValue>,
    pub cells: BTreeMap<CellId, SettingValue>,
}

/// A change that is being rolled out in waves of cells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    pub target: Target,
    /// `None` removes the target's value.
    pub to: Option<SettingValue>,
    /// Cells that have it, in the order in which they got it.
    pub reached: Vec<UpdatedCell>,
    /// Cells that do not have it yet, in their order.
    pub left: Vec<CellId>,
    pub bake_seconds: u64,
    /// When the last step was taken.
    pub since: Timestamp,
    pub by: String,
}

/// A cell that has the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpdatedCell {
    pub cell: CellId,
    /// Nodes that were ready when the cell got it.
    pub ready: u64,
}

/// The values of a setting before a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PastValues {
    pub said: ConfiguredValues,
    pub until: Timestamp,
    /// Who changed it.
    pub by: String,
}
