//! Decides which cells have the new value during the rollout of a setting, and what the next step is. Performs no I/O.
//!
//! The cells are divided into [waves], and the value is applied to one wave at a time. Each wave is observed for the
//! *bake* time before the next one starts. After the last wave, the value becomes the configured value for the
//! rollout's target (the fleet, listed cells or one cell). If an updated cell is less healthy than before, the change
//! is rolled back.
//!
//! A rollout overrides the configured values without changing them until it finishes, so it can be rolled back in one
//! step at any point.

pub mod waves;

use crate::context::observation::CellHealth;
use bulkhead_api::{ConfiguredValues, SettingRollout, SettingTarget};
use bulkhead_model::{
    CellId, Timestamp,
    settings::{ScopedSettingValues, SettingValue},
};
use std::time::Duration;

pub use bulkhead_api::values_after_change;

/// The next step of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStep {
    /// Monitor the updated cells until the bake time is over.
    Bake,
    /// Wait until this cell is known to be ready.
    WaitForCell {
        cell: CellId,
    },
    /// Apply the value to this cell, which has `ready_nodes` ready nodes.
    UpdateCell {
        cell: CellId,
        ready_nodes: u64,
    },
    /// Skip this cell: it no longer runs.
    SkipCell {
        cell: CellId,
    },
    /// Finish the rollout, because all of its cells have the new value.
    Finish,
    RollBack {
        reason: String,
    },
}

/// Decides the next step of a rollout.
pub fn next_step(rollout: &SettingRollout, now: Timestamp, health_of: impl Fn(&CellId) -> CellHealth) -> NextStep {
    let SettingRollout { updated_cells, remaining_cells, target, .. } = rollout;
    if let Some(reason) = updated_cells
        .iter()
        .find_map(|updated| health_of(&updated.cell).rollback_reason(&updated.cell, updated.ready_nodes))
    {
        return NextStep::RollBack { reason };
    }

    // If the operator listed the cells, each cell is its own wave.
    let is_wave_end = *target != SettingTarget::Fleet
        || waves::wave_boundaries(updated_cells.len() + remaining_cells.len()).any(|end| end == updated_cells.len());
    if is_wave_end && !updated_cells.is_empty() {
        let bake_ends_at = rollout.last_step_at.plus(Duration::from_secs(rollout.bake_seconds));
        if now < bake_ends_at && !bulkhead_model::clock::is_far_ahead(rollout.last_step_at, now) {
            return NextStep::Bake;
        }
        if let Some(unobserved) = updated_cells.iter().find(|updated| health_of(&updated.cell) == CellHealth::Unknown) {
            return NextStep::WaitForCell { cell: unobserved.cell.clone() };
        }
    }

    let Some(cell) = rollout.remaining_cells.first().cloned() else { return NextStep::Finish };
    match health_of(&cell) {
        CellHealth::Removed => NextStep::SkipCell { cell },
        CellHealth::ReadyNodes(ready_nodes) if ready_nodes > 0 => NextStep::UpdateCell { cell, ready_nodes },
        CellHealth::ReadyNodes(_) | CellHealth::Failing { .. } | CellHealth::Unknown | CellHealth::Unreachable => {
            NextStep::WaitForCell { cell }
        }
    }
}

/// Formats the step for users.
impl std::fmt::Display for NextStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bake => f.write_str("monitor the cells that have the new value"),
            Self::WaitForCell { cell } => write!(f, "wait for cell {cell} to be ready"),
            Self::UpdateCell { cell, .. } => write!(f, "apply to cell {cell}"),
            Self::SkipCell { cell } => write!(f, "skip cell {cell}, which no longer exists"),
            Self::Finish => f.write_str("finish"),
            Self::RollBack { reason } => write!(f, "roll back: {reason}"),
        }
    }
}

/// Returns the value that applies in a cell, taking a rollout in progress into account.
pub fn value_for_cell(
    configured: &ConfiguredValues,
    rollout: Option<&SettingRollout>,
    cell: &CellId,
) -> Option<SettingValue> {
    let active_rollout = rollout.filter(|rollout| rollout.updated_cells.iter().any(|updated| updated.cell == *cell));
    let with_rollout_applied =
        |matches_target_kind: fn(&SettingTarget) -> bool, setting_value: Option<&SettingValue>| match active_rollout {
            Some(rollout) if matches_target_kind(&rollout.target) => rollout.new_value.clone(),
            Some(_) | None => setting_value.cloned(),
        };

    let cell_value =
        with_rollout_applied(|target| matches!(target, SettingTarget::Cell(_)), configured.cell_overrides.get(cell));
    let wave_value = || {
        with_rollout_applied(
            |target| matches!(target, SettingTarget::OrderedCells(_)),
            configured.wave_overrides.get(cell),
        )
    };
    let fleet_value =
        || with_rollout_applied(|target| matches!(target, SettingTarget::Fleet), configured.fleet.as_ref());
    cell_value.or_else(wave_value).or_else(fleet_value)
}

/// Returns the values for all cells. A router needs them because it serves every cell.
pub fn values_for_routers(configured: &ConfiguredValues, rollout: Option<&SettingRollout>) -> ScopedSettingValues {
    let updated_cells =
        rollout.into_iter().flat_map(|rollout| rollout.updated_cells.iter().map(|updated| &updated.cell));
    let cells = configured.wave_overrides.keys().chain(configured.cell_overrides.keys()).chain(updated_cells);
    let cells = cells.map(|cell| (cell.clone(), value_for_cell(configured, rollout, cell))).collect();
    ScopedSettingValues { fleet: configured.fleet.clone(), cells }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::cell_id;
    use bulkhead_api::UpdatedCell;
    use bulkhead_model::settings::Value;

    const STARTED_AT: Timestamp = Timestamp(1_000_000);

    fn setting_value(number: u64) -> SettingValue {
        SettingValue::for_all_accounts(Value::Number(number))
    }

    fn rollout(target: SettingTarget, updated_cells: &[(&str, u64)], remaining_cells: &[&str]) -> SettingRollout {
        SettingRollout {
            target,
            new_value: Some(setting_value(9)),
            updated_cells: updated_cells
                .iter()
                .map(|(name, ready_nodes)| UpdatedCell { cell: cell_id(name), ready_nodes: *ready_nodes })
                .collect(),
            remaining_cells: remaining_cells.iter().map(|name| cell_id(name)).collect(),
            bake_seconds: 60,
            last_step_at: STARTED_AT,
            author: "ci".into(),
        }
    }

    #[test]
    fn rollout_continues_after_bake_and_rolls_back_on_degraded_cell() {
        use CellHealth::{Failing, ReadyNodes, Removed, Unknown, Unreachable};
        let roll_back = |reason: &str| NextStep::RollBack { reason: reason.into() };
        let update_cell = |name| NextStep::UpdateCell { cell: cell_id(name), ready_nodes: 3 };
        let wait_for = |name| NextStep::WaitForCell { cell: cell_id(name) };
        let fewer_nodes = || roll_back("cell c1 has 2 nodes ready, down from 3 before the change");
        let no_response = || roll_back("no node of cell c1 answers");
        let failing = Failing { failed: 12, total: 900 };
        type Case<'a> = (&'a [(&'a str, u64)], &'a [&'a str], u64, [CellHealth; 2], NextStep);

        let cases: [Case<'_>; 19] = [
            (&[], &["c1", "c2"], 0, [ReadyNodes(3), ReadyNodes(3)], update_cell("c1")),
            (&[], &["c1"], 0, [ReadyNodes(0), ReadyNodes(3)], wait_for("c1")),
            (&[], &["c1"], 0, [Unreachable, ReadyNodes(3)], wait_for("c1")),
            (&[], &["c1"], 0, [Removed, ReadyNodes(3)], NextStep::SkipCell { cell: cell_id("c1") }),
            (&[], &[], 0, [Removed, Removed], NextStep::Finish),
            (&[("c1", 3)], &["c2"], 59, [ReadyNodes(3), ReadyNodes(3)], NextStep::Bake),
            (&[("c1", 3)], &["c2"], 1, [ReadyNodes(2), ReadyNodes(3)], fewer_nodes()),
            (&[("c1", 3)], &["c2"], 1, [Unreachable, ReadyNodes(3)], no_response()),
            (&[("c1", 3)], &["c2"], 1, [failing, ReadyNodes(3)], roll_back("12 of 900 requests to cell c1 failed")),
            (&[("c1", 3)], &["c2"], 60, [ReadyNodes(3), failing], wait_for("c2")),
            (&[("c1", 3)], &["c2"], 1, [Unknown, ReadyNodes(3)], NextStep::Bake),
            (&[("c1", 3)], &["c2"], 60, [ReadyNodes(3), ReadyNodes(3)], update_cell("c2")),
            (&[("c1", 2)], &["c2"], 60, [ReadyNodes(3), ReadyNodes(3)], update_cell("c2")),
            (&[("c1", 3)], &["c2"], 60, [Unknown, ReadyNodes(3)], wait_for("c1")),
            (&[("c1", 3)], &["c2"], 60, [Removed, ReadyNodes(3)], update_cell("c2")),
            (&[("c1", 3)], &[], 60, [Unknown, ReadyNodes(3)], wait_for("c1")),
            (&[("c1", 3)], &[], 60, [ReadyNodes(3), ReadyNodes(3)], NextStep::Finish),
            // The health of every updated cell is checked, not only that of the most recently updated one.
            (&[("c1", 3), ("c2", 3)], &[], 60, [ReadyNodes(2), ReadyNodes(3)], fewer_nodes()),
            (&[("c1", 3), ("c2", 3)], &[], 60, [Unknown, ReadyNodes(3)], wait_for("c1")),
        ];

        for (updated_cells, remaining_cells, elapsed_seconds, [c1, c2], expected) in cases {
            let now = STARTED_AT.plus(Duration::from_secs(elapsed_seconds));
            let health_of = |name: &CellId| if name.as_str() == "c1" { c1 } else { c2 };
            let actual = next_step(&rollout(SettingTarget::Fleet, updated_cells, remaining_cells), now, health_of);
            assert_eq!(actual, expected, "{updated_cells:?} {remaining_cells:?} {elapsed_seconds} {c1:?} {c2:?}");
        }
    }

    #[test]
    fn fleet_change_bakes_per_wave_and_listed_cells_bake_per_cell() {
        let names: Vec<String> = (0..40).map(|number| format!("c{number}")).collect();
        let updated_counts_at_wave_ends = |target: SettingTarget| {
            let is_baking = |count: &usize| {
                let updated_cells: Vec<_> = names[..*count].iter().map(|name| (name.as_str(), 3)).collect();
                let remaining_cells: Vec<_> = names[*count..].iter().map(String::as_str).collect();
                next_step(&rollout(target.clone(), &updated_cells, &remaining_cells), STARTED_AT, |_| {
                    CellHealth::ReadyNodes(3)
                }) == NextStep::Bake
            };
            (0..=names.len()).filter(is_baking).collect::<Vec<_>>()
        };

        assert_eq!(updated_counts_at_wave_ends(SettingTarget::Fleet), [1, 2, 10, 40]);
        assert_eq!(updated_counts_at_wave_ends(SettingTarget::OrderedCells(Vec::new())), Vec::from_iter(1..=40));
    }

    #[test]
    fn rollout_affects_only_updated_cells_and_most_specific_value_applies() {
        let mut configured = ConfiguredValues { fleet: Some(setting_value(1)), ..ConfiguredValues::default() };
        configured.wave_overrides.insert(cell_id("c2"), setting_value(2));
        configured.wave_overrides.insert(cell_id("c3"), setting_value(2));
        configured.cell_overrides.insert(cell_id("c3"), setting_value(3));

        let effective_values = |rollout: Option<&SettingRollout>| {
            ["c1", "c2", "c3", "c4"].map(|name| {
                let value =
                    value_for_cell(&configured, rollout, &cell_id(name)).map(|setting_value| setting_value.value);
                // A router derives the same value from the values that it receives.
                let router_values = values_for_routers(&configured, rollout);
                let router_value = router_values.cells.get(&cell_id(name)).cloned().unwrap_or(router_values.fleet);
                assert_eq!(router_value.map(|setting_value| setting_value.value), value);
                match value {
                    Some(Value::Number(number)) => number,
                    Some(_) | None => 0,
                }
            })
        };

        let updated_cells: [(&str, u64); 3] = [("c1", 3), ("c2", 3), ("c3", 3)];
        assert_eq!(effective_values(None), [1, 2, 3, 1]);
        assert_eq!(effective_values(Some(&rollout(SettingTarget::Fleet, &updated_cells, &["c4"]))), [9, 2, 3, 1]);
        assert_eq!(
            effective_values(Some(&rollout(SettingTarget::OrderedCells(Vec::new()), &updated_cells[1..], &[]))),
            [1, 9, 3, 1]
        );

        assert_eq!(
            effective_values(Some(&rollout(SettingTarget::Cell(cell_id("c3")), &updated_cells[2..], &[]))),
            [1, 2, 9, 1]
        );

        let reset_to_default =
            SettingRollout { new_value: None, ..rollout(SettingTarget::Fleet, &updated_cells, &["c4"]) };
        assert_eq!(
            effective_values(Some(&reset_to_default)),
            [0, 2, 3, 1],
            "c1 gets the default although the configured fleet value is still 1"
        );
    }

    #[test]
    fn finished_change_is_stored_for_its_target_and_can_be_removed() {
        let wave = SettingTarget::OrderedCells(vec![cell_id("c1"), cell_id("c2")]);
        let mut configured = ConfiguredValues::default();
        for target in [&SettingTarget::Fleet, &wave, &SettingTarget::Cell(cell_id("c1"))] {
            configured = values_after_change(configured, target, Some(&setting_value(9)));
        }

        assert_eq!(
            (configured.fleet.as_ref(), configured.wave_overrides.len(), configured.cell_overrides.len()),
            (Some(&setting_value(9)), 2, 1)
        );

        for target in [&SettingTarget::Fleet, &wave, &SettingTarget::Cell(cell_id("c1"))] {
            configured = values_after_change(configured, target, None);
        }
        assert_eq!(configured, ConfiguredValues::default());
    }
}
