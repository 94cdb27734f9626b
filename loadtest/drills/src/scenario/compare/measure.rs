//! `measure`: runs the cases of `compare` on one S3 service. A script can call it to alternate between more than two
//! services.

use super::{
    options::RunOptions,
    side::{self, SideOptions},
};
use anyhow::Context as _;
use bulkhead_loadtest::compare::{self, BenchmarkCase, CaseMatrix, WindowResult};
use clap::Args;
use serde::Serialize;

#[derive(Debug, Args)]
pub struct MeasureOptions {
    #[command(flatten)]
    side: SideOptions,
    /// Use this bucket, and the objects that an earlier run wrote to it for reading [default: a new bucket]
    #[arg(long)]
    bucket: Option<String>,
    #[command(flatten)]
    cases: CaseMatrix,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Serialize)]
struct Measurement {
    case: BenchmarkCase,
    #[serde(flatten)]
    window: WindowResult,
}

/// Measures one window for each case and round, and prints it.
///
/// # Errors
/// Fails if the service cannot be used. After saving all results, also fails if a request failed or was refused.
pub async fn run(options: &MeasureOptions) -> anyhow::Result<()> {
    let window_options = options.run.window_options(options.cases.delete_keys)?;
    let bucket = options.bucket.clone().unwrap_or_else(|| side::unique_bucket("measure"));
    let service = side::connect(options.side.clone(), "the service", bucket).await?;

    let mut measurements = Vec::new();
    for case in options.cases.cases() {
        compare::prepare(case, &service).await.with_context(|| case.to_string())?;
        for _ in 0..window_options.rounds {
            tokio::time::sleep(window_options.pause).await;
            let window =
                compare::measure_window(case, &service, window_options).await.with_context(|| case.to_string())?;
            print_window(case, &window);
            measurements.push(Measurement { case, window });
            options.run.save(&measurements)?;
        }
    }

    let is_valid = measurements.iter().all(|measurement| measurement.window.errors.is_empty());
    anyhow::ensure!(is_valid, "a measurement is invalid, because requests failed or were refused");
    Ok(())
}

fn print_window(case: BenchmarkCase, window: &WindowResult) {
    let cpu_ms = window.cost.server_cpu_ms_per_operation;
    println!(
        "{case:<16} {:>9.1} {}/s for {:.1} s, p50 {:.2} ms, p99 {:.2} ms{}",
        window.per_second,
        case.unit(),
        window.seconds,
        window.p50_ms,
        window.p99_ms,
        cpu_ms.map_or(String::new(), |cpu_ms| format!(", {cpu_ms:.3} ms of server CPU per request")),
    );

    for (error, count) in &window.errors {
        println!("    {count} times {error}");
    }
}
