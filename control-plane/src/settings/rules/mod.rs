//! Rollout of a setting in [waves]: which cells have the new value, and the next step. Pure.
//!
//! ```text
//!  set ─► a wave gets it, and bakes ─► the next one ─► … ─► configured for the target
//!              └───────────────────────┴─► rolled back: a cell that has it is less healthy than before
//! ```
//! Until its end, a rollout overlays the configured values, so rolling it back is one step at any point.

pub mod waves;

use crate::context::observation::CellHealth;
use bulkhead_api::{ConfiguredValues, Rollout, Target};
use bulkhead_model::{
    CellId, Timestamp,
    settings::{Rule, SettingValue},
};
use std::time::Duration;

/// The next step of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Watch the last cell until its bake time is over.
    Bake,
    /// Wait: the state of this cell is unknown, and the rollout needs it.
    Unseen {
        cell: CellId,
    },
    /// Give the value to this cell, of which `ready` nodes are ready.
    Step {
        cell: CellId,
        ready: u64,
    },
    /// Skip this cell: it no longer runs.
    Skip {
        cell: CellId,
    },
    /// All cells have the value.
    Finish,
    Back {
        why: String,
    },
}

/// Decides the next step of a rollout.
pub fn next(rollout: &Rollout, now: Timestamp, look: impl Fn(&CellId) -> CellHealth) -> Next {
    let Rollout { reached, left, target, .. } = rollout;
    if let Some(why) = reached.iter().find_map(|reached| look(&reached.cell).harm(&reached.cell, reached.ready)) {
        return Next::Back { why };
    }
    // Cells that an operator has named are a wave each.
    let ends_wave = *target != Target::Fleet || waves::ends(reached.len() + left.len()).any(|end| end == reached.len());
    if ends_wave && !reached.is_empty() {
        if now < rollout.since.plus(Duration::from_secs(rollout.bake_seconds)) {
            return Next::Bake;
        }
        if let Some(unseen) = reached.iter().find(|reached| look(&reached.cell) == CellHealth::Unknown) {
            return Next::Unseen { cell: unseen.cell.clone() };
        }
    }
    let Some(cell) = rollout.left.first().cloned() else { return Next::Finish };
    match look(&cell) {
        CellHealth::Gone => Next::Skip { cell },
        CellHealth::Ready(ready) if ready > 0 => Next::Step { cell, ready },
        CellHealth::Ready(_) | CellHealth::Failing { .. } | CellHealth::Unknown | CellHealth::Silent => {
            Next::Unseen { cell }
        }
    }
}

/// In words, for users.
impl std::fmt::Display for Next {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bake => f.write_str("monitor the cells that have the new value"),
            Self::Unseen { cell } => write!(f, "wait for cell {cell} to be ready"),
            Self::Step { cell, .. } => write!(f, "apply to cell {cell}"),
            Self::Skip { cell } => write!(f, "skip cell {cell}, which no longer exists"),
            Self::Finish => f.write_str("finish"),
            Self::Back { why } => write!(f, "roll back: {why}"),
        }
    }
}

/// The configured values after a change of `target` to `to`.
pub fn said_after(mut said: ConfiguredValues, target: &Target, to: Option<&SettingValue>) -> ConfiguredValues {
    let put = |cells: &mut std::collections::BTreeMap<CellId, SettingValue>, cell: &CellId| match to {
        Some(held) => drop(cells.insert(cell.clone(), held.clone())),
        None => drop(cells.remove(cell)),
    };
    match target {
        Target::Fleet => said.fleet = to.cloned(),
        Target::Wave(wave) => wave.iter().for_each(|cell| put(&mut said.waves, cell)),
        Target::Cell(cell) => put(&mut said.cells, cell),
    }
    said
}

/// The value that applies in a cell, a rollout in progress included.
pub fn of_cell(said: &ConfiguredValues, rollout: Option<&Rollout>, cell: &CellId) -> Option<SettingValue> {
    let on_its_way = rollout.filter(|rollout| rollout.reached.iter().any(|reached| reached.cell == *cell));
    let over = |is_level: fn(&Target) -> bool, held: Option<&SettingValue>| match on_its_way {
        Some(rollout) if is_level(&rollout.target) => rollout.to.clone(),
        Some(_) | None => held.cloned(),
    };
    let own = over(|target| matches!(target, Target::Cell(_)), said.cells.get(cell));
    let wave = || over(|target| matches!(target, Target::Wave(_)), said.waves.get(cell));
    let fleet = || over(|target| matches!(target, Target::Fleet), said.fleet.as_ref());
    own.or_else(wave).or_else(fleet)
}

/// The values that a router needs: it serves every cell.
pub fn of_fleet(said: &ConfiguredValues, rollout: Option<&Rollout>) -> Rule {
    let reached = rollout.into_iter().flat_map(|rollout| rollout.reached.iter().map(|reached| &reached.cell));
    let cells = said.waves.keys().chain(said.cells.keys()).chain(reached);
    let cells = cells.map(|cell| (cell.clone(), of_cell(said, rollout, cell))).collect();
    Rule { fleet: said.fleet.clone(), cells }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::UpdatedCell;
    use bulkhead_model::settings::Value;

    const BEGAN: Timestamp = Timestamp(1_000_000);

    fn cell(name: &str) -> CellId {
        name.parse().expect("a label")
    }

    fn held(number: u64) -> SettingValue {
        SettingValue::everyone(Value::Number(number))
    }

    fn rollout(target: Target, reached: &[(&str, u64)], left: &[&str]) -> Rollout {
        Rollout {
            target,
            to: Some(held(9)),
            reached: reached.iter().map(|(name, ready)| UpdatedCell { cell: cell(name), ready: *ready }).collect(),
            left: left.iter().map(|name| cell(name)).collect(),
            bake_seconds: 60,
            since: BEGAN,
            by: "ci".into(),
        }
    }

    #[test]
    fn a_rollout_goes_on_after_the_bake_and_back_when_a_cell_that_has_it_is_less_well() {
        use CellHealth::{Failing, Gone, Ready, Silent, Unknown};
        let back = |why: &str| Next::Back { why: why.into() };
        let step = |name| Next::Step { cell: cell(name), ready: 3 };
        let unseen = |name| Next::Unseen { cell: cell(name) };
        let fewer = || back("cell c1 has 2 nodes ready, down from 3 before the change");
        let silent = || back("no node of cell c1 answers");
        let failing = Failing { failed: 12, of: 900 };
        type Row<'a> = (&'a [(&'a str, u64)], &'a [&'a str], u64, [CellHealth; 2], Next);
        let table: [Row<'_>; 19] = [
            (&[], &["c1", "c2"], 0, [Ready(3), Ready(3)], step("c1")),
            (&[], &["c1"], 0, [Ready(0), Ready(3)], unseen("c1")),
            (&[], &["c1"], 0, [Silent, Ready(3)], unseen("c1")),
            (&[], &["c1"], 0, [Gone, Ready(3)], Next::Skip { cell: cell("c1") }),
            (&[], &[], 0, [Gone, Gone], Next::Finish),
            (&[("c1", 3)], &["c2"], 59, [Ready(3), Ready(3)], Next::Bake),
            (&[("c1", 3)], &["c2"], 1, [Ready(2), Ready(3)], fewer()),
            (&[("c1", 3)], &["c2"], 1, [Silent, Ready(3)], silent()),
            (&[("c1", 3)], &["c2"], 1, [failing, Ready(3)], back("12 of 900 requests to cell c1 failed")),
            (&[("c1", 3)], &["c2"], 60, [Ready(3), failing], unseen("c2")),
            (&[("c1", 3)], &["c2"], 1, [Unknown, Ready(3)], Next::Bake),
            (&[("c1", 3)], &["c2"], 60, [Ready(3), Ready(3)], step("c2")),
            (&[("c1", 2)], &["c2"], 60, [Ready(3), Ready(3)], step("c2")),
            (&[("c1", 3)], &["c2"], 60, [Unknown, Ready(3)], unseen("c1")),
            (&[("c1", 3)], &["c2"], 60, [Gone, Ready(3)], step("c2")),
            (&[("c1", 3)], &[], 60, [Unknown, Ready(3)], unseen("c1")),
            (&[("c1", 3)], &[], 60, [Ready(3), Ready(3)], Next::Finish),
            // Every cell that has the value is watched, not only the last.
            (&[("c1", 3), ("c2", 3)], &[], 60, [Ready(2), Ready(3)], fewer()),
            (&[("c1", 3), ("c2", 3)], &[], 60, [Unknown, Ready(3)], unseen("c1")),
        ];
        for (reached, left, seconds, [c1, c2], expected) in table {
            let now = BEGAN.plus(Duration::from_secs(seconds));
            let look = |name: &CellId| if name.as_str() == "c1" { c1 } else { c2 };
            let found = next(&rollout(Target::Fleet, reached, left), now, look);
            assert_eq!(found, expected, "{reached:?} {left:?} {seconds} {c1:?} {c2:?}");
        }
    }

    #[test]
    fn a_change_of_the_fleet_bakes_after_the_same_waves_as_a_build_and_named_cells_after_each() {
        let names: Vec<String> = (0..40).map(|number| format!("c{number}")).collect();
        let bakes_after = |target: Target| {
            let bakes = |count: &usize| {
                let reached: Vec<_> = names[..*count].iter().map(|name| (name.as_str(), 3)).collect();
                let left: Vec<_> = names[*count..].iter().map(String::as_str).collect();
                next(&rollout(target.clone(), &reached, &left), BEGAN, |_| CellHealth::Ready(3)) == Next::Bake
            };
            (0..=names.len()).filter(bakes).collect::<Vec<_>>()
        };
        assert_eq!(bakes_after(Target::Fleet), [1, 2, 10, 40]);
        assert_eq!(bakes_after(Target::Wave(Vec::new())), Vec::from_iter(1..=40));
    }

    #[test]
    fn only_cells_that_were_reached_have_what_is_on_its_way_and_what_is_said_of_them_comes_first() {
        let mut said = ConfiguredValues { fleet: Some(held(1)), ..ConfiguredValues::default() };
        said.waves.insert(cell("c2"), held(2));
        said.waves.insert(cell("c3"), held(2));
        said.cells.insert(cell("c3"), held(3));
        let of = |rollout: Option<&Rollout>| {
            ["c1", "c2", "c3", "c4"].map(|name| {
                let value = of_cell(&said, rollout, &cell(name)).map(|held| held.value);
                // A router derives the same value from the fleet's rule.
                let rule = of_fleet(&said, rollout);
                let routers = rule.cells.get(&cell(name)).cloned().unwrap_or(rule.fleet);
                assert_eq!(routers.map(|held| held.value), value);
                match value {
                    Some(Value::Number(number)) => number,
                    Some(_) | None => 0,
                }
            })
        };
        let reached: [(&str, u64); 3] = [("c1", 3), ("c2", 3), ("c3", 3)];
        assert_eq!(of(None), [1, 2, 3, 1]);
        assert_eq!(of(Some(&rollout(Target::Fleet, &reached, &["c4"]))), [9, 2, 3, 1]);
        assert_eq!(of(Some(&rollout(Target::Wave(Vec::new()), &reached[1..], &[]))), [1, 9, 3, 1]);
        assert_eq!(of(Some(&rollout(Target::Cell(cell("c3")), &reached[2..], &[]))), [1, 2, 9, 1]);
        let takes_back = Rollout { to: None, ..rollout(Target::Fleet, &reached, &["c4"]) };
        assert_eq!(of(Some(&takes_back)), [0, 2, 3, 1], "the default, though the fleet still has 1");
    }

    #[test]
    fn a_change_that_came_to_its_end_is_said_of_its_target_and_can_be_taken_back() {
        let wave = Target::Wave(vec![cell("c1"), cell("c2")]);
        let mut said = ConfiguredValues::default();
        for target in [&Target::Fleet, &wave, &Target::Cell(cell("c1"))] {
            said = said_after(said, target, Some(&held(9)));
        }
        assert_eq!((said.fleet.as_ref(), said.waves.len(), said.cells.len()), (Some(&held(9)), 2, 1));
        for target in [&Target::Fleet, &wave, &Target::Cell(cell("c1"))] {
            said = said_after(said, target, None);
        }
        assert_eq!(said, ConfiguredValues::default());
    }
}
