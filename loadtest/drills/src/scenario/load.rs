//! `load`: runs a workload on accounts that it creates. The load is open-loop: requests are sent on a schedule, without
//! waiting for earlier responses.

use crate::service_under_test::{ServiceOptions, ServiceUnderTest};
use anyhow::Context;
use bulkhead_loadtest::{
    load::{LoadAccount, LoadEngine, LoadPhase, LoadReport, ProgressDisplay, ProgressMode, Workload},
    report::write_json,
};
use clap::Args;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct LoadOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// A built-in workload (mixed, small, writes, large, neighbours, aggressor, cold) or the path of a .toml file
    #[arg(long, default_value = "mixed")]
    workload: String,
    /// Multiply all request rates in the workload by this factor
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Seconds of ramp-up before the measurement
    #[arg(long, default_value_t = 3)]
    ramp_up: u64,
    /// Seed for arrivals, keys and kinds of requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use one account with a bucket per simulated tenant, for S3 services other than Bulkhead
    #[arg(long)]
    one_account: bool,
    /// Also write the report to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
    /// Progress format on standard error
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressMode,
}

/// Runs the workload and prints its report.
///
/// # Errors
/// Fails if the service is unreachable or a response is wrong. Other failures are only counted.
pub async fn run(options: &LoadOptions) -> anyhow::Result<()> {
    anyhow::ensure!(
        options.scale > 0.0 && options.scale.is_finite(),
        "--scale must be above zero, not {}",
        options.scale
    );

    let workload = read_workload(&options.workload)?;
    let service = options.service.connect_or_start().await?;
    let source = if options.one_account { AccountSource::Configured } else { AccountSource::New };
    let engine = prepare_engine(&service, workload, source, options.seed).await?;
    let phase = |name: &str, seconds| LoadPhase::new(name, Duration::from_secs(seconds), options.scale);
    let phases = [phase("ramp-up", options.ramp_up), phase("hold", options.seconds)];
    let report = run_and_print(&engine, &phases, ProgressDisplay::with_mode(options.progress)).await?;

    write_json(options.json.as_deref(), &report)?;
    anyhow::ensure!(report.wrong_responses.is_empty(), "the service gave wrong answers");
    Ok(())
}

/// Reads a built-in workload, or one from a .toml file.
///
/// # Errors
/// Fails if the workload does not exist or is invalid.
pub fn read_workload(workload: &str) -> anyhow::Result<Workload> {
    if workload.ends_with(".toml") {
        let text = std::fs::read_to_string(workload).with_context(|| format!("reading {workload}"))?;
        return Ok(Workload::parse(&text)?);
    }
    Ok(Workload::built_in(workload)?)
}

/// The accounts that a workload uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccountSource {
    /// The configured account, shared by all simulated tenants.
    Configured,
    /// New accounts, in any cell.
    New,
    /// New accounts, all in the cell of the first one.
    NewInOneCell,
}

/// Creates the accounts of all of the workload's groups, each with its own bucket, and writes their objects.
pub async fn prepare_engine(
    service: &ServiceUnderTest,
    workload: Workload,
    source: AccountSource,
    seed: u64,
) -> anyhow::Result<LoadEngine> {
    let mut accounts = Vec::new();
    let mut required_cell = None;
    for group in &workload.groups {
        for number in 0..group.account_count {
            let name = format!("load-{}-{number}", group.name);
            if source == AccountSource::Configured {
                accounts.push(LoadAccount::with_new_bucket(&service.target, &name).await?);
                continue;
            }

            let tenant = service
                .create_tenant_in(&name, |cell| required_cell.as_ref().is_none_or(|required| required == cell))
                .await?;
            required_cell = (source == AccountSource::NewInOneCell).then_some(tenant.cell);
            accounts.push(tenant.account);
        }
    }

    eprintln!("filling {} accounts", accounts.len());
    LoadEngine::prepare(workload, accounts, seed).await
}

/// Runs the phases while showing their progress, and prints the report.
pub async fn run_and_print(
    engine: &LoadEngine,
    phases: &[LoadPhase],
    display: ProgressDisplay,
) -> anyhow::Result<LoadReport> {
    let report = engine.run(phases, |progress| display.print_tick(progress)).await?;
    display.finish();
    println!("{}", report.to_text_table());
    Ok(report)
}
