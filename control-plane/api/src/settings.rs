//! API types for showing and changing the settings of routers and cells.

use bulkhead_model::{
    CellId, Timestamp,
    settings::{PercentOverride, SettingValue, Value},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cells that a setting's value applies to. A value that was set for one cell overrides a value that was set for a
/// wave (a list of cells), which overrides the fleet's value. The order of the variants is part of a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Target")]
pub enum SettingTarget {
    /// Every cell, in the order of their names.
    #[default]
    Fleet,
    /// These cells, in this order.
    #[serde(rename = "wave")]
    OrderedCells(Vec<CellId>),
    Cell(CellId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSetting {
    /// `None` removes the target's value.
    pub value: Option<Value>,
    /// Fractions of the accounts that get a different value.
    #[serde(default)]
    #[serde(rename = "shares")]
    pub percent_overrides: Vec<PercentOverride>,
    #[serde(default)]
    pub target: SettingTarget,
    /// The version of the setting that this change is based on. Critical settings require it.
    pub expected_version: Option<u64>,
    /// How long each cell is watched before the next one gets the change: 10 to 86,400, 60 by default. 0 changes all
    /// cells at once.
    pub bake_seconds: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackSetting {
    pub expected_version: Option<u64>,
}

/// A setting, its values and its rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    pub name: String,
    #[serde(rename = "about")]
    pub description: String,
    /// The allowed values.
    #[serde(rename = "allowed")]
    pub allowed_values: String,
    pub default: Value,
    pub critical: bool,
    /// The version of the last change, or 0 if the setting has never been changed.
    pub version: u64,
    #[serde(flatten)]
    pub values: ConfiguredValues,
    pub rollout: Option<SettingRollout>,
    /// Earlier values, oldest first. A rollback restores the last entry.
    pub history: Vec<PastValues>,
    /// A description of how the setting got its current values.
    #[serde(rename = "note")]
    pub last_change_description: String,
    /// A description of the next step.
    #[serde(rename = "next")]
    pub next_step: String,
}

/// The values of a setting, by target. Cells without a value use the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfiguredValues {
    pub fleet: Option<SettingValue>,
    /// Values that cells got as part of a wave.
    #[serde(rename = "waves")]
    pub wave_overrides: BTreeMap<CellId, SettingValue>,
    #[serde(rename = "cells")]
    pub cell_overrides: BTreeMap<CellId, SettingValue>,
}

/// A change that is being rolled out in waves of cells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Rollout")]
pub struct SettingRollout {
    pub target: SettingTarget,
    /// `None` removes the target's value.
    #[serde(rename = "to")]
    pub new_value: Option<SettingValue>,
    /// The cells that have the change, in the order in which they received it.
    #[serde(rename = "reached")]
    pub updated_cells: Vec<UpdatedCell>,
    /// The cells that do not have the change yet, in the order in which they will receive it.
    #[serde(rename = "left")]
    pub remaining_cells: Vec<CellId>,
    pub bake_seconds: u64,
    /// When the last step was taken.
    #[serde(rename = "since")]
    pub last_step_at: Timestamp,
    #[serde(rename = "by")]
    pub author: String,
}

/// A cell that has the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpdatedCell {
    pub cell: CellId,
    /// The number of nodes that were ready when the cell received the change.
    #[serde(rename = "ready")]
    pub ready_nodes: u64,
}

/// The values of a setting before a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PastValues {
    #[serde(rename = "said")]
    pub values: ConfiguredValues,
    #[serde(rename = "until")]
    pub replaced_at: Timestamp,
    /// The author of the change.
    #[serde(rename = "by")]
    pub author: String,
}

/// Returns the configured values after the value for `target` has been set to `new_value`, or removed if that is
/// `None`.
pub fn values_after_change(
    mut configured: ConfiguredValues,
    target: &SettingTarget,
    new_value: Option<&SettingValue>,
) -> ConfiguredValues {
    let set_or_remove = |cells: &mut BTreeMap<CellId, SettingValue>, cell: &CellId| match new_value {
        Some(setting_value) => drop(cells.insert(cell.clone(), setting_value.clone())),
        None => drop(cells.remove(cell)),
    };

    match target {
        SettingTarget::Fleet => configured.fleet = new_value.cloned(),
        SettingTarget::OrderedCells(wave) => {
            wave.iter().for_each(|cell| set_or_remove(&mut configured.wave_overrides, cell))
        }
        SettingTarget::Cell(cell) => set_or_remove(&mut configured.cell_overrides, cell),
    }

    configured
}
