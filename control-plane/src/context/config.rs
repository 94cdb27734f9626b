//! The configuration sections that API handlers and controllers read.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::limits::{BACKUP_DAYS_MAX, BACKUP_SECONDS_MIN, KEEP_DAYS_MAX, MOVE_BYTES_PER_SECOND_MIN, MOVES_MAX};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{path::PathBuf, time::Duration};

/// When another cell is stamped by itself.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeadroomConfig {
    /// Stamps a new cell when a region's free capacity falls below this percentage of one cell. 0 disables automatic stamping.
    pub floor_percent: u64,
    /// Maximum number of cells in all regions, failed ones included.
    pub cells_max: u64,
    /// Blueprint for automatically stamped cells.
    pub blueprint: String,
}

impl Default for HeadroomConfig {
    fn default() -> Self {
        Self { floor_percent: 0, cells_max: 8, blueprint: "dev".into() }
    }
}

/// How accounts move between cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MovesConfig {
    /// Number of days that the source cell keeps its copy after a move, so that the move can be undone. A drained cell keeps no copies.
    pub keep_days: u64,
    /// Number of concurrent moves while a cell is drained.
    pub at_once: usize,
    /// Maximum transfer rate of one move or other transfer job.
    pub bytes_per_second: u64,
    /// Automatically starts the moves that `bulkhead fleet` proposes, one at a time.
    pub automatic: bool,
}

impl Default for MovesConfig {
    fn default() -> Self {
        Self { keep_days: 7, at_once: 4, bytes_per_second: 256 << 20, automatic: false }
    }
}

impl MovesConfig {
    /// # Errors
    /// Names a key that is out of its range.
    pub fn validate(&self) -> Result<(), String> {
        let Self { keep_days, at_once, bytes_per_second, automatic: _ } = *self;
        if keep_days > KEEP_DAYS_MAX {
            return Err(format!("moves.keep_days is {keep_days}, but must be at most {KEEP_DAYS_MAX}"));
        }
        if !(1..=MOVES_MAX).contains(&at_once) {
            return Err(format!("moves.at_once is {at_once}, but must be from 1 to {MOVES_MAX}"));
        }
        if bytes_per_second < MOVE_BYTES_PER_SECOND_MIN {
            return Err(format!(
                "moves.bytes_per_second is {bytes_per_second}, but must be at least {MOVE_BYTES_PER_SECOND_MIN}"
            ));
        }
        Ok(())
    }

    pub fn keep(&self) -> Duration {
        Duration::from_secs(self.keep_days * 24 * 60 * 60)
    }
}

/// Copies of the control plane's directory on a schedule. Without this table none are made.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotConfig {
    /// Where snapshots are stored. Use a different disk from `data` if possible.
    pub dir: PathBuf,
    /// Seconds between snapshots.
    #[serde(default = "every_hour")]
    pub every_seconds: u64,
    /// Number of days to keep snapshots. All snapshots from the last day are kept, and one per day before that.
    #[serde(default = "four_weeks")]
    pub keep_days: u64,
}

impl SnapshotConfig {
    /// # Errors
    /// Names the wrong setting.
    pub fn validate(&self) -> Result<(), String> {
        if self.every_seconds < BACKUP_SECONDS_MIN {
            let given = self.every_seconds;
            return Err(format!("backup.every_seconds is {given}, but must be at least {BACKUP_SECONDS_MIN}"));
        }
        if !(1..=BACKUP_DAYS_MAX).contains(&self.keep_days) {
            let given = self.keep_days;
            return Err(format!("backup.keep_days is {given}, but must be between 1 and {BACKUP_DAYS_MAX}"));
        }
        Ok(())
    }
}

fn every_hour() -> u64 {
    HOUR / 1_000
}

fn four_weeks() -> u64 {
    28
}

pub const HOUR: u64 = 60 * 60 * 1_000;
