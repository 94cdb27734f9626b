//! Chooses the default region for an account, and decides which region needs another cell. Performs no I/O.
//!
//! Headroom (free capacity as a percentage of one cell) is calculated per region, because an account stays in its
//! region, and per blueprint, because blueprints differ in size.

use super::headroom::{self, CellHeadroom, StampDecision};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the region for an account that specifies none: the fleet's default region, or the only region that has
/// cells.
///
/// # Errors
/// Fails if several regions have cells and the default region is not among them. The message lists those regions.
pub fn default_account_region<'a>(
    default_region: &'a str,
    regions_with_cells: &BTreeSet<&'a str>,
) -> Result<&'a str, String> {
    let mut regions = regions_with_cells.iter().copied();
    match (regions.next(), regions.next()) {
        (None, _) => Ok(default_region),
        (Some(only_region), None) => Ok(only_region),
        (Some(_), Some(_)) if regions_with_cells.contains(default_region) => Ok(default_region),
        (Some(first), Some(_)) => Err(format!(
            "the fleet has cells in {} but none in its default region, {default_region}; specify a region for the \
             account, for example with `--region {first}`",
            regions_with_cells.iter().copied().collect::<Vec<_>>().join(", ")
        )),
    }
}

/// A cell's contribution to the headroom of its region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionCell {
    pub region: String,
    pub blueprint: String,
    pub headroom: CellHeadroom,
}

/// The headroom of the cells of one region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegionHeadroom {
    pub name: String,
    /// The headroom of the cells, grouped by blueprint. Never empty.
    cells_by_blueprint: BTreeMap<String, Vec<CellHeadroom>>,
    /// The cells that could not be stamped.
    failed_cells: Vec<CellHeadroom>,
}

impl RegionHeadroom {
    /// Groups the cells by region. A region in which every attempt to stamp a cell failed is omitted, because its name
    /// may be misspelt. If no region remains, returns only the default region, with an empty list of cells for the
    /// configured blueprint.
    pub fn from_cells(cells: Vec<RegionCell>, default_region: &str, configured_blueprint: &str) -> Vec<Self> {
        let mut regions: BTreeMap<String, Self> = BTreeMap::new();
        for RegionCell { region: name, blueprint, headroom } in cells {
            let region = regions.entry(name.clone()).or_insert_with(|| Self { name, ..Self::default() });
            match headroom {
                CellHeadroom::StampFailed | CellHeadroom::Abandoned => region.failed_cells.push(headroom),
                CellHeadroom::Open { .. }
                | CellHeadroom::BeingStamped
                | CellHeadroom::Down { .. }
                | CellHeadroom::Closed => region.cells_by_blueprint.entry(blueprint).or_default().push(headroom),
            }
        }

        if regions.values().all(|region| region.cells_by_blueprint.is_empty()) {
            let failed = regions.remove(default_region).map(|region| region.failed_cells).unwrap_or_default();
            let blueprints = BTreeMap::from([(configured_blueprint.to_owned(), Vec::new())]);
            return vec![Self {
                name: default_region.to_owned(),
                cells_by_blueprint: blueprints,
                failed_cells: failed,
            }];
        }

        regions.into_values().filter(|region| !region.cells_by_blueprint.is_empty()).collect()
    }

    /// The headroom of each blueprint, in percent of one of its cells.
    pub fn headroom_by_blueprint(&self) -> impl Iterator<Item = (&str, u64)> {
        self.cells_by_blueprint.iter().map(|(name, cells)| (name.as_str(), headroom::total_percent(cells)))
    }

    /// Returns the blueprint whose headroom decides whether the region needs a cell, together with that headroom. This
    /// is the configured blueprint, which the next cell will use. If no cell of the region uses that blueprint, the one
    /// with the least headroom is returned instead.
    pub fn blueprint_for_stamp_decision(&self, configured_blueprint: &str) -> (&str, u64) {
        let configured_entry = self.headroom_by_blueprint().find(|(name, _)| *name == configured_blueprint);
        let scarcest_entry = || self.headroom_by_blueprint().min_by_key(|(_, percent)| *percent);
        configured_entry.or_else(scarcest_entry).unwrap_or((&self.name, 0))
    }

    /// Decides whether the region needs another cell, regardless of other regions.
    fn stamp_decision(
        &self,
        configured_blueprint: &str,
        floor_percent: u64,
        is_below_cell_limit: bool,
    ) -> StampDecision {
        let (blueprint_for_stamp_decision, _) = self.blueprint_for_stamp_decision(configured_blueprint);
        let cells =
            self.cells_by_blueprint.get(blueprint_for_stamp_decision).into_iter().flatten().chain(&self.failed_cells);
        headroom::stamp_decision(&cells.copied().collect::<Vec<_>>(), floor_percent, is_below_cell_limit)
    }
}

/// Decides for each region whether to stamp (create) another cell. Cells are stamped in only one region at a time, for
/// two reasons. First, the control plane's leader runs the load test of every new cell. Second, once a new cell has
/// certified a new build, the cells that were closed for running that build reopen in all regions, so more cells may
/// not be needed.
pub fn stamp_decisions<'a>(
    regions: &'a [RegionHeadroom],
    configured_blueprint: &str,
    floor_percent: u64,
    is_below_cell_limit: bool,
) -> Vec<(&'a RegionHeadroom, StampDecision)> {
    let is_stamping = |region: &&RegionHeadroom| {
        region.cells_by_blueprint.values().flatten().any(|cell| *cell == CellHeadroom::BeingStamped)
    };
    let stamping_region = regions.iter().find(is_stamping).map(|region| region.name.as_str());
    let mut region_allowed_to_stamp = stamping_region;
    let decide = |region: &'a RegionHeadroom| {
        let name = region.name.as_str();
        let stamp_decision = region.stamp_decision(configured_blueprint, floor_percent, is_below_cell_limit);
        let must_wait = match stamp_decision {
            StampDecision::Stamp => *region_allowed_to_stamp.get_or_insert(name) != name,
            // A failed cell that is waiting for its next attempt does not block other regions.
            StampDecision::RetryFailedCell => stamping_region.is_some_and(|other| other != name),
            StampDecision::HeadroomSufficient
            | StampDecision::WaitForStamp
            | StampDecision::WaitForDownCell
            | StampDecision::TooManyFailedCells
            | StampDecision::AtCellLimit => false,
        };

        (region, if must_wait { StampDecision::WaitForStamp } else { stamp_decision })
    };

    regions.iter().map(decide).collect()
}

/// Returns the region with the least headroom, together with that headroom.
pub fn region_with_least_headroom<'a>(
    regions: &'a [RegionHeadroom],
    configured_blueprint: &str,
) -> Option<(&'a RegionHeadroom, u64)> {
    let headrooms = regions.iter().map(|region| (region, region.blueprint_for_stamp_decision(configured_blueprint).1));
    headrooms.min_by_key(|(_, percent)| *percent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::rules::headroom::CellHeadroom::{Abandoned, BeingStamped, Closed, Open, StampFailed};

    /// Groups `cells` into regions, for a fleet whose default region is `us` and whose configured blueprint is `small`.
    fn regions_of(cells: &[(&str, &str, CellHeadroom)]) -> Vec<RegionHeadroom> {
        let region_cell = |(region, blueprint, headroom): &(&str, &str, CellHeadroom)| RegionCell {
            region: (*region).into(),
            blueprint: (*blueprint).into(),
            headroom: *headroom,
        };
        RegionHeadroom::from_cells(cells.iter().map(region_cell).collect(), "us", "small")
    }

    fn decisions(cells: &[(&str, &str, CellHeadroom)]) -> Vec<(String, u64, StampDecision)> {
        let regions = regions_of(cells);
        let to_row = |(region, stamp_decision): (&RegionHeadroom, StampDecision)| {
            (region.name.clone(), region.blueprint_for_stamp_decision("small").1, stamp_decision)
        };
        super::stamp_decisions(&regions, "small", 50, true).into_iter().map(to_row).collect()
    }

    #[test]
    fn account_without_region_uses_default_or_only_region_or_is_rejected() {
        let default_account_region = |default_region, regions_with_cells: &[&'static str]| {
            default_account_region(default_region, &regions_with_cells.iter().copied().collect())
        };
        assert_eq!(default_account_region("us", &[]), Ok("us"));
        assert_eq!(default_account_region("us", &["eu"]), Ok("eu"));
        assert_eq!(default_account_region("us", &["eu", "us"]), Ok("us"));
        let error = default_account_region("us", &["ap", "eu"]).expect_err("the region is ambiguous");
        assert!(error.contains("cells in ap, eu but none") && error.contains("`--region ap`"), "{error}");
    }

    #[test]
    fn headroom_in_one_region_does_not_help_another() {
        let open = Open { percent: 100 };
        let cells = [("us", "small", Closed), ("eu", "small", open), ("eu", "small", Open { percent: 14 })];
        assert_eq!(
            decisions(&cells),
            [("eu".into(), 114, StampDecision::HeadroomSufficient), ("us".into(), 0, StampDecision::Stamp)]
        );

        assert_eq!(
            region_with_least_headroom(&regions_of(&cells), "small")
                .map(|(region, percent)| (region.name.as_str(), percent)),
            Some(("us", 0))
        );

        let with_new_cell = [&cells[..], &[("us", "small", BeingStamped)]].concat();
        assert_eq!(decisions(&with_new_cell)[1], ("us".into(), 100, StampDecision::WaitForStamp));
        let with_failed_cell = [&cells[..], &[("us", "small", StampFailed)]].concat();
        assert_eq!(decisions(&with_failed_cell)[1], ("us".into(), 0, StampDecision::RetryFailedCell));
    }

    #[test]
    fn cells_are_stamped_in_one_region_at_a_time() {
        let closed_cells = [("eu", "small", Closed), ("us", "small", Closed)];
        let decisions_with = |extra_cells: &[_]| {
            decisions(&[&closed_cells[..], extra_cells].concat())
                .into_iter()
                .map(|(.., stamp_decision)| stamp_decision)
                .collect::<Vec<_>>()
        };

        assert_eq!(decisions_with(&[]), [StampDecision::Stamp, StampDecision::WaitForStamp]);
        assert_eq!(
            decisions_with(&[("us", "small", BeingStamped)]),
            [StampDecision::WaitForStamp, StampDecision::WaitForStamp]
        );
        assert_eq!(
            decisions_with(&[("eu", "small", StampFailed)]),
            [StampDecision::RetryFailedCell, StampDecision::Stamp]
        );
        assert_eq!(
            decisions_with(&[("eu", "small", StampFailed), ("us", "small", BeingStamped)]),
            [StampDecision::WaitForStamp, StampDecision::WaitForStamp]
        );
    }

    #[test]
    fn cells_of_different_sizes_are_not_added_up() {
        let decisions_with = |small, large| {
            decisions(&[("us", "small", Open { percent: small }), ("us", "large", Open { percent: large })])
        };
        assert_eq!(decisions_with(49, 300), [("us".into(), 49, StampDecision::Stamp)]);
        assert_eq!(
            decisions_with(50, 0),
            [("us".into(), 50, StampDecision::HeadroomSufficient)],
            "only the configured blueprint counts"
        );

        let without_configured = decisions(&[("us", "old", Closed), ("us", "large", Open { percent: 300 })]);
        assert_eq!(
            without_configured,
            [("us".into(), 0, StampDecision::Stamp)],
            "no cell is of the configured blueprint"
        );
    }

    #[test]
    fn region_with_only_failed_stamps_gets_no_new_cell() {
        let open = Open { percent: 100 };
        assert_eq!(
            decisions(&[("us", "small", open), ("uss", "small", StampFailed)]),
            [("us".into(), 100, StampDecision::HeadroomSufficient)]
        );

        assert_eq!(decisions(&[]), [("us".into(), 0, StampDecision::Stamp)]);
        assert_eq!(
            decisions(&[("us", "small", StampFailed), ("eu", "small", Abandoned)]),
            [("us".into(), 0, StampDecision::RetryFailedCell)]
        );
    }
}
