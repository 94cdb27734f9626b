//! The length of a day for lifecycle rules and for the periods of named keys: 24 hours, or shorter in cells for tests.

use crate::lifecycle::Day;
use bulkhead_model::settings::LIFECYCLE_DAY;
use bulkhead_service::settings::Live;
use std::time::Duration;

/// Follows the setting `cell.lifecycle-day-seconds`, if the cell is for tests.
#[derive(Clone, Default)]
pub struct Days(Option<Live>);

impl Days {
    /// `None` for a cell with tenants, whose days nothing shortens.
    pub fn new(settings: Option<Live>) -> Self {
        Self(settings)
    }

    pub fn day(&self) -> Day {
        let length = self.0.as_ref().map(|settings| Duration::from_secs(settings.number(&LIFECYCLE_DAY, None)));
        length.map_or_else(Day::default, Day::lasting)
    }
}
