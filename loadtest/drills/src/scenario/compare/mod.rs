//! `compare`: runs the same work on two S3 services, called sides A and B, in measurement windows that alternate in the
//! order A, B, B, A. Reports the ratio of their rates with its confidence interval.

mod side;
mod table;

use anyhow::Context as _;
use bulkhead_loadtest::{
    compare::{self, CaseMatrix, Operation, WindowOptions},
    report::parse_size,
};
use clap::Args;
use side::SideOptions;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct CompareOptions {
    /// http://HOST:PORT of each node of side A, separated by commas, or the data directory of a fleet on this machine
    #[arg(long)]
    a: String,
    /// http://HOST:PORT of each node of side B, separated by commas, or the data directory of a fleet on this machine
    #[arg(long)]
    b: String,
    #[arg(long, default_value = "A")]
    a_name: String,
    #[arg(long, default_value = "B")]
    b_name: String,
    #[arg(long, env = "COMPARE_A_ACCESS_KEY_ID")]
    a_access_key_id: Option<String>,
    #[arg(long, env = "COMPARE_A_SECRET_ACCESS_KEY", hide_env_values = true)]
    a_secret_access_key: Option<String>,
    #[arg(long, env = "COMPARE_A_REGION")]
    a_region: Option<String>,
    #[arg(long, env = "COMPARE_B_ACCESS_KEY_ID")]
    b_access_key_id: Option<String>,
    #[arg(long, env = "COMPARE_B_SECRET_ACCESS_KEY", hide_env_values = true)]
    b_secret_access_key: Option<String>,
    #[arg(long, env = "COMPARE_B_REGION")]
    b_region: Option<String>,
    /// Process IDs of side A's local servers, used to measure CPU time [default: the fleet's processes]
    #[arg(long, value_delimiter = ',')]
    a_pids: Vec<u32>,
    /// Process IDs of side B's local servers, used to measure CPU time [default: the fleet's processes]
    #[arg(long, value_delimiter = ',')]
    b_pids: Vec<u32>,
    /// Data directory of side A, used to count disk flushes
    #[arg(long)]
    a_data: Option<PathBuf>,
    /// Data directory of side B, used to count disk flushes
    #[arg(long)]
    b_data: Option<PathBuf>,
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
    /// Keys deleted per window
    #[arg(long, default_value_t = 1_000)]
    delete_keys: u64,
    /// Seconds per measurement window; ramp-up adds another 25%
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Number of rounds; each measures the sides in the order A, B, B, A
    #[arg(long, default_value_t = 2)]
    rounds: u32,
    /// Pause between windows in milliseconds, so that background work of one side does not slow the other
    #[arg(long, default_value_t = 300)]
    pause_ms: u64,
    /// Also write all results to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Runs the comparison and prints its table.
///
/// # Errors
/// Fails if a service cannot be used, or returned wrong bytes. Other request errors are only counted.
pub async fn run(options: &CompareOptions) -> anyhow::Result<()> {
    anyhow::ensure!(options.seconds > 0.0 && options.seconds <= 600.0, "--seconds must be above 0 and at most 600");
    anyhow::ensure!((1..=100).contains(&options.rounds), "--rounds must be 1 to 100");
    let [a, b] =
        [side::connect(options.side_a_options(), 'A').await?, side::connect(options.side_b_options(), 'B').await?];
    let window_options = WindowOptions {
        duration: Duration::from_secs_f64(options.seconds),
        rounds: options.rounds,
        pause: Duration::from_millis(options.pause_ms),
        deletes_per_window: options.delete_keys,
    };

    let case_matrix = CaseMatrix {
        operations: options.operations.clone(),
        sizes: options.sizes.clone(),
        client_counts: options.clients.clone(),
        list_key_counts: options.list_keys.clone(),
        mixed_object_bytes: options.mixed_size,
        listed_object_bytes: options.list_size,
        deleted_object_bytes: options.delete_size,
    };

    println!("{}", table::header(&a.name, &b.name));
    let mut comparisons = Vec::new();
    for case in case_matrix.cases() {
        let comparison = compare::compare(case, [&a, &b], window_options).await.with_context(|| case.to_string())?;
        println!("{}", table::format_row(&comparison));
        comparisons.push(comparison);
        // Written after each case, so that an interrupted run keeps its results.
        if let Some(path) = &options.json {
            let text = serde_json::to_vec_pretty(&comparisons)?;
            std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))?;
        }
    }

    println!("{}", table::footer());
    table::check_no_wrong_reads(&comparisons)
}

impl CompareOptions {
    fn side_a_options(&self) -> SideOptions {
        SideOptions {
            location: self.a.clone(),
            name: Some(self.a_name.clone()),
            access_key_id: self.a_access_key_id.clone(),
            secret_access_key: self.a_secret_access_key.clone(),
            region: self.a_region.clone(),
            pids: self.a_pids.clone(),
            data_dir: self.a_data.clone(),
        }
    }

    fn side_b_options(&self) -> SideOptions {
        SideOptions {
            location: self.b.clone(),
            name: Some(self.b_name.clone()),
            access_key_id: self.b_access_key_id.clone(),
            secret_access_key: self.b_secret_access_key.clone(),
            region: self.b_region.clone(),
            pids: self.b_pids.clone(),
            data_dir: self.b_data.clone(),
        }
    }
}
