//! Records an error in a cell's operation after several consecutive passes have failed.

use crate::limits::FAILED_PASSES_TOLD;
use bulkhead_model::{CellId, error_text::CANNOT_GO_ON};
use std::collections::BTreeMap;

/// Failed passes in a row, by cell.
#[derive(Debug, Default)]
pub struct Troubles(BTreeMap<CellId, u32>);

impl Troubles {
    /// Counts a pass. Returns what is to be said about it, if anything.
    pub fn count(&mut self, cell: &CellId, failure: Option<&str>) -> Option<String> {
        let Some(why) = failure else {
            let last = self.0.remove(cell)?;
            return (last >= FAILED_PASSES_TOLD).then(|| "resumed".into());
        };
        let count = self.0.entry(cell.clone()).or_default();
        *count = count.saturating_add(1);
        (*count == FAILED_PASSES_TOLD).then(|| format!("{CANNOT_GO_ON} (will retry): {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_that_lasts_is_told_once_and_so_is_its_end() {
        let mut troubles = Troubles::default();
        let cell = "c1".parse().expect("a label");
        let failures = |troubles: &mut Troubles, count| -> Vec<String> {
            (0..count).filter_map(|_| troubles.count(&cell, Some("no disk"))).collect()
        };
        assert!(failures(&mut troubles, FAILED_PASSES_TOLD - 1).is_empty());
        assert_eq!(troubles.count(&cell, None), None, "nobody was told");
        let told = failures(&mut troubles, FAILED_PASSES_TOLD * 3);
        assert!(matches!(&told[..], [one] if one.ends_with("no disk")), "{told:?}");
        assert_eq!(troubles.count(&cell, None).as_deref(), Some("resumed"));
        assert_eq!(troubles.count(&cell, None), None);
    }
}
