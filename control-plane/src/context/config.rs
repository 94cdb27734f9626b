//! The configuration sections that API handlers and controllers read.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::limits::{
    CONCURRENT_MOVES_MAX, KEPT_COPY_DAYS_MAX, MOVE_BYTES_PER_SECOND_MIN, SNAPSHOT_INTERVAL_SECONDS_MIN,
    SNAPSHOT_RETENTION_DAYS_MAX,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{path::PathBuf, time::Duration};

/// Settings for stamping cells automatically.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeadroomConfig {
    /// Stamps a new cell when a region's free capacity falls below this percentage of one cell. 0 disables automatic
    /// stamping.
    pub floor_percent: u64,
    /// Maximum number of cells in all regions, failed ones included.
    pub cells_max: u64,
    /// Blueprint for new cells. Default: that of the newest cell, unless it is for development.
    pub blueprint: Option<String>,
}

impl Default for HeadroomConfig {
    fn default() -> Self {
        Self { floor_percent: 0, cells_max: 8, blueprint: None }
    }
}

/// How accounts move between cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MovesConfig {
    /// Number of days that the source cell keeps its copy after a move, so that the move can be undone. A drained cell
    /// keeps no copies.
    pub keep_days: u64,
    /// Number of concurrent moves while a cell is drained.
    #[serde(rename = "at_once")]
    pub concurrency: usize,
    /// Maximum transfer rate of one move or other transfer job.
    pub bytes_per_second: u64,
    /// Automatically starts the moves that `bulkhead fleet` proposes, one at a time.
    pub automatic: bool,
}

impl Default for MovesConfig {
    fn default() -> Self {
        Self { keep_days: 7, concurrency: 4, bytes_per_second: 256 << 20, automatic: false }
    }
}

impl MovesConfig {
    /// # Errors
    /// Fails if a setting is out of range. The message identifies the setting.
    pub fn validate(&self) -> Result<(), String> {
        let Self { keep_days, concurrency, bytes_per_second, automatic: _ } = *self;
        if keep_days > KEPT_COPY_DAYS_MAX {
            return Err(format!("moves.keep_days is {keep_days}, but must be at most {KEPT_COPY_DAYS_MAX}"));
        }
        if !(1..=CONCURRENT_MOVES_MAX).contains(&concurrency) {
            return Err(format!("moves.at_once is {concurrency}, but must be from 1 to {CONCURRENT_MOVES_MAX}"));
        }

        if bytes_per_second < MOVE_BYTES_PER_SECOND_MIN {
            return Err(format!(
                "moves.bytes_per_second is {bytes_per_second}, but must be at least {MOVE_BYTES_PER_SECOND_MIN}"
            ));
        }

        Ok(())
    }

    pub fn kept_copy_retention(&self) -> Duration {
        Duration::from_secs(self.keep_days * 24 * 60 * 60)
    }
}

/// Scheduled snapshots of the directory. No snapshots are taken if this table is omitted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotConfig {
    /// Where snapshots are stored. Use a different disk from `data` if possible.
    pub dir: PathBuf,
    /// Seconds between snapshots.
    #[serde(default = "default_interval_seconds")]
    #[serde(rename = "every_seconds")]
    pub interval_seconds: u64,
    /// Number of days to keep snapshots. All snapshots from the last day are kept, and one per day before that.
    #[serde(default = "default_keep_days")]
    pub keep_days: u64,
}

impl SnapshotConfig {
    /// # Errors
    /// Fails if a setting is out of range. The message identifies the setting.
    pub fn validate(&self) -> Result<(), String> {
        if self.interval_seconds < SNAPSHOT_INTERVAL_SECONDS_MIN {
            let value = self.interval_seconds;
            return Err(format!(
                "backup.every_seconds is {value}, but must be at least {SNAPSHOT_INTERVAL_SECONDS_MIN}"
            ));
        }

        if !(1..=SNAPSHOT_RETENTION_DAYS_MAX).contains(&self.keep_days) {
            let value = self.keep_days;
            return Err(format!(
                "backup.keep_days is {value}, but must be between 1 and {SNAPSHOT_RETENTION_DAYS_MAX}"
            ));
        }
        Ok(())
    }
}

fn default_interval_seconds() -> u64 {
    HOUR_MILLIS / 1_000
}

fn default_keep_days() -> u64 {
    28
}

pub const HOUR_MILLIS: u64 = 60 * 60 * 1_000;
