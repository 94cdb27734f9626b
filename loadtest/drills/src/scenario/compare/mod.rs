//! `compare`: runs the same work on two S3 services, called sides A and B, in measurement windows that alternate in the
//! order A, B, B, A. Reports the ratio of their rates with its confidence interval.

pub mod fairness;
pub mod measure;
mod options;
mod side;
mod table;

use anyhow::Context as _;
use bulkhead_loadtest::{
    closed_loop::check_no_wrong_reads,
    compare::{self, CaseMatrix, Comparison},
};
use clap::Args;
use options::RunOptions;
use side::SideOptions;
use std::path::PathBuf;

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
    /// CA certificate file of side A, for endpoints of the form https://IP:PORT
    #[arg(long, value_name = "FILE")]
    a_ca: Option<PathBuf>,
    /// CA certificate file of side B, for endpoints of the form https://IP:PORT
    #[arg(long, value_name = "FILE")]
    b_ca: Option<PathBuf>,
    #[command(flatten)]
    cases: CaseMatrix,
    #[command(flatten)]
    run: RunOptions,
    /// Fail if a case is invalid, or if its whole confidence interval is below this ratio of A to B, such as 0.97
    #[arg(long, value_name = "RATIO")]
    fail_below: Option<f64>,
}

/// Runs the comparison and prints its table.
///
/// # Errors
/// Fails if a service cannot be used, or returned wrong bytes. Without `--fail-below`, other request errors are only
/// counted.
pub async fn run(options: &CompareOptions) -> anyhow::Result<()> {
    let window_options = options.run.window_options(options.cases.delete_keys)?;
    anyhow::ensure!(options.fail_below.is_none_or(|ratio| ratio > 0.0), "--fail-below must be above 0");
    let a = side::connect(options.side_a_options(), &options.a_name, side::unique_bucket("compare-a")).await?;
    let b = side::connect(options.side_b_options(), &options.b_name, side::unique_bucket("compare-b")).await?;

    println!("{}", table::header(&a.name, &b.name));
    let mut comparisons = Vec::new();
    for case in options.cases.cases() {
        let mut comparison =
            compare::compare(case, [&a, &b], window_options).await.with_context(|| case.to_string())?;
        if comparison.has_errors() {
            comparison.ratio = None;
        }

        println!("{}", table::format_row(&comparison));
        comparisons.push(comparison);
        options.run.save(&comparisons)?;
    }

    println!("{}", table::footer());
    let windows = comparisons.iter().flat_map(|comparison| comparison.windows_a.iter().chain(&comparison.windows_b));
    check_no_wrong_reads(windows.flat_map(|window| &window.errors))?;
    options.fail_below.map_or(Ok(()), |ratio_min| check_not_slower(&comparisons, ratio_min))
}

fn check_not_slower(comparisons: &[Comparison], ratio_min: f64) -> anyhow::Result<()> {
    let describe_failure = |comparison: &Comparison| match comparison.ratio {
        None => Some(format!("{} is invalid, because a request failed or a window had none", comparison.case)),
        Some(ratio) if ratio.high < ratio_min => {
            Some(format!("{} has a ratio of at most {:.3}, which is below {ratio_min}", comparison.case, ratio.high))
        }
        Some(_) => None,
    };

    let failures: Vec<String> = comparisons.iter().filter_map(describe_failure).collect();
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

impl CompareOptions {
    fn side_a_options(&self) -> SideOptions {
        SideOptions {
            location: self.a.clone(),
            flag_prefix: "a-",
            ca: self.a_ca.clone(),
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
            flag_prefix: "b-",
            ca: self.b_ca.clone(),
            access_key_id: self.b_access_key_id.clone(),
            secret_access_key: self.b_secret_access_key.clone(),
            region: self.b_region.clone(),
            pids: self.b_pids.clone(),
            data_dir: self.b_data.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_loadtest::compare::{BenchmarkCase, Operation, RateRatio};

    fn passes(pairs: &[(f64, f64)]) -> bool {
        let comparison = Comparison {
            case: BenchmarkCase::new(Operation::Head, 0, 1),
            unit: "requests",
            object_bytes: None,
            windows_a: Vec::new(),
            windows_b: Vec::new(),
            ratio: RateRatio::from_pairs(pairs),
        };
        check_not_slower(&[comparison], 0.97).is_ok()
    }

    #[test]
    fn comparison_fails_only_if_it_is_certainly_slower_or_invalid() {
        assert!(!passes(&[(90.0, 100.0), (91.0, 100.0), (92.0, 100.0)]));
        assert!(!passes(&[(100.0, 0.0), (100.0, 100.0)]));
        assert!(passes(&[(80.0, 100.0), (91.0, 100.0), (102.0, 100.0)]));
        assert!(passes(&[(98.0, 100.0), (98.0, 100.0)]));
    }
}
