//! The command-line options that select the windows of `compare`, `measure` and `fairness`.

use bulkhead_loadtest::{compare::WindowOptions, report::write_json};
use clap::Args;
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct RunOptions {
    /// Seconds per measurement window; ramp-up adds another 25%, up to half a second
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Number of rounds
    #[arg(long, default_value_t = 2)]
    rounds: u32,
    /// Pause between windows in milliseconds, so that background work from one window does not slow the next
    #[arg(long, default_value_t = 300)]
    pause_ms: u64,
    /// Also write all results to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

impl RunOptions {
    pub fn window_options(&self, deletes_per_window: Option<u64>) -> anyhow::Result<WindowOptions> {
        anyhow::ensure!(self.seconds > 0.0 && self.seconds <= 600.0, "--seconds must be above 0 and at most 600");
        anyhow::ensure!((1..=100).contains(&self.rounds), "--rounds must be 1 to 100");
        Ok(WindowOptions {
            duration: Duration::from_secs_f64(self.seconds),
            rounds: self.rounds,
            pause: Duration::from_millis(self.pause_ms),
            deletes_per_window,
        })
    }

    /// Writes the results to the `--json` file. Call it after each case, so that an interrupted run keeps its results.
    pub fn save(&self, results: &[impl Serialize]) -> anyhow::Result<()> {
        write_json(self.json.as_deref(), results)
    }
}
