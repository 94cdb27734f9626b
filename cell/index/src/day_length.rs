//! The length of a day for lifecycle rules and for the waiting and rotation periods of KMS keys. It is 24 hours, but
//! can be shorter in test cells.

use crate::lifecycle::DayLength;
use bulkhead_model::settings::LIFECYCLE_DAY_SECONDS;
use bulkhead_service::settings::LiveSettings;
use std::time::Duration;

/// Provides the length of a day. In a test cell, the length comes from the setting `cell.lifecycle-day-seconds`.
#[derive(Clone, Default)]
pub struct DayLengthSource(Option<LiveSettings>);

impl DayLengthSource {
    /// Pass `None` for a production cell, so that its days cannot be shortened.
    pub fn new(settings: Option<LiveSettings>) -> Self {
        Self(settings)
    }

    pub fn day_length(&self) -> DayLength {
        let length = self.0.as_ref().map(|settings| Duration::from_secs(settings.number(&LIFECYCLE_DAY_SECONDS, None)));
        length.map_or_else(DayLength::default, DayLength::with_length)
    }
}
