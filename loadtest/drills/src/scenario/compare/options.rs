//! The command-line options that select the cases and the windows of `compare`, `measure` and `fairness`.

use bulkhead_loadtest::{
    compare::{BenchmarkCase, CaseMatrix, Operation, WindowOptions},
    report::{parse_size, write_json},
};
use clap::Args;
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct CaseOptions {
    /// Operations to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,head,mixed,list,prefixes,delete")]
    operations: Vec<Operation>,
    /// Object sizes
    #[arg(long, value_delimiter = ',', value_parser = parse_size, default_value = "4KiB,64KiB,1MiB,16MiB")]
    sizes: Vec<u64>,
    /// Client counts to test
    #[arg(long, value_delimiter = ',', default_value = "1,16,64")]
    clients: Vec<usize>,
    /// Number of keys in the listed buckets; each is filled once
    #[arg(long, value_delimiter = ',', default_value = "10000,100000")]
    list_keys: Vec<u64>,
    /// Object size for the mixed workload
    #[arg(long, value_parser = parse_size, default_value = "64KiB")]
    mixed_size: u64,
    /// Size of the listed objects
    #[arg(long, value_parser = parse_size, default_value = "0")]
    list_size: u64,
    /// Size of the deleted objects
    #[arg(long, value_parser = parse_size, default_value = "64")]
    delete_size: u64,
    /// Keys deleted per window [default: as many as take --seconds]
    #[arg(long)]
    pub delete_keys: Option<u64>,
}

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

impl CaseOptions {
    pub fn cases(&self) -> Vec<BenchmarkCase> {
        let matrix = CaseMatrix {
            operations: self.operations.clone(),
            sizes: self.sizes.clone(),
            client_counts: self.clients.clone(),
            list_key_counts: self.list_keys.clone(),
            mixed_object_bytes: self.mixed_size,
            listed_object_bytes: self.list_size,
            deleted_object_bytes: self.delete_size,
        };
        matrix.cases()
    }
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
