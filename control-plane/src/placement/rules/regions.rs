//! Chooses the default region for an account, and decides which region needs another cell. Pure.
//!
//! Headroom is calculated per region, because an account stays in its region, and per blueprint, because blueprints differ in size.

use super::headroom::{self, CellHeadroom, Need};
use std::collections::{BTreeMap, BTreeSet};

/// The region of an account that names none: the fleet's own, or the only one that has cells.
///
/// # Errors
/// When neither exists. Names the regions that have cells.
pub fn home<'a>(own: &'a str, has_cells: &BTreeSet<&'a str>) -> Result<&'a str, String> {
    let mut all = has_cells.iter().copied();
    match (all.next(), all.next()) {
        (None, _) => Ok(own),
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) if has_cells.contains(own) => Ok(own),
        (Some(first), Some(_)) => Err(format!(
            "the fleet has cells in {} but none in its default region, {own}; specify a region for the account, for \
             example with `--region {first}`",
            has_cells.iter().copied().collect::<Vec<_>>().join(", ")
        )),
    }
}

/// A cell as it counts for the headroom of its region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionCell {
    pub region: String,
    pub blueprint: String,
    pub headroom: CellHeadroom,
}

/// The cells of one region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Region {
    pub name: String,
    /// By blueprint. Never empty.
    blueprints: BTreeMap<String, Vec<CellHeadroom>>,
    /// Those that could not be stamped.
    failed: Vec<CellHeadroom>,
}

impl Region {
    /// The regions of these cells. One in which every attempt to stamp a cell failed is none: its name may be misspelt. A fleet without any has its own
    /// region, where the configured blueprint has no cells.
    pub fn all(cells: Vec<RegionCell>, own: &str, configured: &str) -> Vec<Self> {
        let mut regions: BTreeMap<String, Self> = BTreeMap::new();
        for RegionCell { region: name, blueprint, headroom } in cells {
            let region = regions.entry(name.clone()).or_insert_with(|| Self { name, ..Self::default() });
            match headroom {
                CellHeadroom::Failed | CellHeadroom::GivenUp => region.failed.push(headroom),
                CellHeadroom::Open { .. } | CellHeadroom::Coming | CellHeadroom::Down { .. } | CellHeadroom::Closed => {
                    region.blueprints.entry(blueprint).or_default().push(headroom)
                }
            }
        }
        if regions.values().all(|region| region.blueprints.is_empty()) {
            let failed = regions.remove(own).map(|region| region.failed).unwrap_or_default();
            let blueprints = BTreeMap::from([(configured.to_owned(), Vec::new())]);
            return vec![Self { name: own.to_owned(), blueprints, failed }];
        }
        regions.into_values().filter(|region| !region.blueprints.is_empty()).collect()
    }

    /// The headroom of each blueprint, in percent of one of its cells.
    pub fn blueprints(&self) -> impl Iterator<Item = (&str, u64)> {
        self.blueprints.iter().map(|(name, cells)| (name.as_str(), headroom::percent(cells)))
    }

    /// The blueprint that decides whether the region needs a cell, and its headroom: the configured one, of which the next cell will be. Where no cell has
    /// that, the blueprint with the least headroom.
    pub fn decisive(&self, configured: &str) -> (&str, u64) {
        let of_configured = self.blueprints().find(|(name, _)| *name == configured);
        let least = || self.blueprints().min_by_key(|(_, percent)| *percent);
        of_configured.or_else(least).unwrap_or((&self.name, 0))
    }

    /// Whether the region needs another cell, regardless of other regions.
    fn need(&self, configured: &str, floor_percent: u64, may_grow: bool) -> Need {
        let (decisive, _) = self.decisive(configured);
        let cells = self.blueprints.get(decisive).into_iter().flatten().chain(&self.failed);
        headroom::need(&cells.copied().collect::<Vec<_>>(), floor_percent, may_grow)
    }
}

/// What each region needs. Cells are stamped for one region at a time: the control plane's leader certifies them, and a cell that proves a new build opens
/// those of all regions that were closed for it.
pub fn needs<'a>(
    regions: &'a [Region],
    configured: &str,
    floor_percent: u64,
    may_grow: bool,
) -> Vec<(&'a Region, Need)> {
    let is_stamping = |region: &&Region| region.blueprints.values().flatten().any(|cell| *cell == CellHeadroom::Coming);
    let stamping = regions.iter().find(is_stamping).map(|region| region.name.as_str());
    let mut next = stamping;
    let one = |region: &'a Region| {
        let name = region.name.as_str();
        let need = region.need(configured, floor_percent, may_grow);
        let waits = match need {
            Need::Stamp => *next.get_or_insert(name) != name,
            // A failed cell that waits for its next attempt holds up nobody.
            Need::Retry => stamping.is_some_and(|other| other != name),
            Need::Nothing | Need::Wait | Need::Return | Need::Blocked | Need::AtMost => false,
        };
        (region, if waits { Need::Wait } else { need })
    };
    regions.iter().map(one).collect()
}

/// The region with the least headroom, and how much that is.
pub fn scarcest<'a>(regions: &'a [Region], configured: &str) -> Option<(&'a Region, u64)> {
    let each = regions.iter().map(|region| (region, region.decisive(configured).1));
    each.min_by_key(|(_, percent)| *percent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::rules::headroom::CellHeadroom::{Closed, Coming, Failed, GivenUp, Open};

    /// The regions of a fleet in `us`, where the next cells are of blueprint `small`.
    fn fleet(cells: &[(&str, &str, CellHeadroom)]) -> Vec<Region> {
        let standing = |(region, blueprint, headroom): &(&str, &str, CellHeadroom)| RegionCell {
            region: (*region).into(),
            blueprint: (*blueprint).into(),
            headroom: *headroom,
        };
        Region::all(cells.iter().map(standing).collect(), "us", "small")
    }

    fn needs(cells: &[(&str, &str, CellHeadroom)]) -> Vec<(String, u64, Need)> {
        let regions = fleet(cells);
        let one = |(region, need): (&Region, Need)| (region.name.clone(), region.decisive("small").1, need);
        super::needs(&regions, "small", 50, true).into_iter().map(one).collect()
    }

    #[test]
    fn an_account_without_a_region_goes_to_the_fleets_own_or_the_only_one_and_is_refused_before_it_is_guessed() {
        let home = |own, has_cells: &[&'static str]| home(own, &has_cells.iter().copied().collect());
        assert_eq!(home("us", &[]), Ok("us"));
        assert_eq!(home("us", &["eu"]), Ok("eu"));
        assert_eq!(home("us", &["eu", "us"]), Ok("us"));
        let refused = home("us", &["ap", "eu"]).expect_err("either could be wrong");
        assert!(refused.contains("cells in ap, eu but none") && refused.contains("`--region ap`"), "{refused}");
    }

    #[test]
    fn room_in_one_region_does_not_help_another() {
        let open = Open { percent: 100 };
        let cells = [("us", "small", Closed), ("eu", "small", open), ("eu", "small", Open { percent: 14 })];
        assert_eq!(needs(&cells), [("eu".into(), 114, Need::Nothing), ("us".into(), 0, Need::Stamp)]);
        assert_eq!(
            scarcest(&fleet(&cells), "small").map(|(region, percent)| (region.name.as_str(), percent)),
            Some(("us", 0))
        );
        let coming = [&cells[..], &[("us", "small", Coming)]].concat();
        assert_eq!(needs(&coming)[1], ("us".into(), 100, Need::Wait));
        let failed = [&cells[..], &[("us", "small", Failed)]].concat();
        assert_eq!(needs(&failed)[1], ("us".into(), 0, Need::Retry));
    }

    #[test]
    fn regions_get_their_cells_one_after_the_other() {
        let short = [("eu", "small", Closed), ("us", "small", Closed)];
        let after =
            |more: &[_]| needs(&[&short[..], more].concat()).into_iter().map(|(.., need)| need).collect::<Vec<_>>();
        assert_eq!(after(&[]), [Need::Stamp, Need::Wait]);
        assert_eq!(after(&[("us", "small", Coming)]), [Need::Wait, Need::Wait]);
        assert_eq!(after(&[("eu", "small", Failed)]), [Need::Retry, Need::Stamp]);
        assert_eq!(after(&[("eu", "small", Failed), ("us", "small", Coming)]), [Need::Wait, Need::Wait]);
    }

    #[test]
    fn cells_of_different_sizes_are_not_added_up() {
        let of =
            |small, large| needs(&[("us", "small", Open { percent: small }), ("us", "large", Open { percent: large })]);
        assert_eq!(of(49, 300), [("us".into(), 49, Need::Stamp)]);
        assert_eq!(of(50, 0), [("us".into(), 50, Need::Nothing)], "the next cells are small ones");
        let without = needs(&[("us", "old", Closed), ("us", "large", Open { percent: 300 })]);
        assert_eq!(without, [("us".into(), 0, Need::Stamp)], "no cell is of the configured blueprint");
    }

    #[test]
    fn a_region_in_which_no_cell_was_ever_made_gets_none() {
        let open = Open { percent: 100 };
        assert_eq!(needs(&[("us", "small", open), ("uss", "small", Failed)]), [("us".into(), 100, Need::Nothing)]);
        assert_eq!(needs(&[]), [("us".into(), 0, Need::Stamp)]);
        assert_eq!(needs(&[("us", "small", Failed), ("eu", "small", GivenUp)]), [("us".into(), 0, Need::Retry)]);
    }
}
