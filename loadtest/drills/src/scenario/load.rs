//! `load`: runs a workload on accounts that it creates. The load is open-loop: requests are sent on a schedule, without
//! waiting for earlier responses.

use crate::service_under_test::{ServiceOptions, ServiceUnderTest};
use anyhow::Context;
use bulkhead_loadtest::{
    client::S3Target,
    clock,
    limits::ACCOUNT_CREATION_ATTEMPTS_MAX,
    load::{LoadAccount, LoadEngine, LoadPhase, ProgressDisplay, ProgressMode, Workload},
};
use bulkhead_model::CellId;
use clap::Args;
use std::{path::PathBuf, sync::Arc, time::Duration};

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
    let accounts = create_accounts(
        &service,
        &workload,
        if options.one_account { AccountSource::Configured } else { AccountSource::New },
    )
    .await?;

    eprintln!("filling {} accounts", accounts.len());
    let engine = LoadEngine::prepare(workload, accounts, options.seed).await?;
    let phase = |name: &str, seconds| LoadPhase::new(name, Duration::from_secs(seconds), options.scale);
    let mut progress_display = ProgressDisplay::with_mode(options.progress);
    let report = engine
        .run(&[phase("ramp-up", options.ramp_up), phase("hold", options.seconds)], |progress| {
            progress_display.print_tick(progress)
        })
        .await?;

    progress_display.finish();
    println!("{}", report.to_text_table());
    if let Some(path) = &options.json {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| format!("writing {}", path.display()))?;
    }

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

/// Creates the accounts of all of the workload's account groups, each with its own bucket.
///
/// # Errors
/// Fails if an account or a bucket cannot be created.
pub async fn create_accounts(
    service: &ServiceUnderTest,
    workload: &Workload,
    source: AccountSource,
) -> anyhow::Result<Vec<LoadAccount>> {
    let timestamp = clock::unix_millis();
    let mut accounts = Vec::new();
    let mut cell = None;
    for group in &workload.groups {
        for number in 0..group.account_count {
            let target = match source {
                AccountSource::Configured => service.target.clone(),
                AccountSource::New => service.new_account_target_and_cell(&format!("load-{}", group.name)).await?.0,
                AccountSource::NewInOneCell => {
                    create_account_in_cell(service, &mut cell, &format!("load-{}", group.name)).await?
                }
            };

            let bucket = format!("load-{timestamp}-{}-{number}", group.name);
            super::create_first_bucket(&target, &bucket).await?;
            accounts.push(LoadAccount { target, bucket });
        }
    }

    Ok(accounts)
}

/// Creates accounts until one is placed in `cell`, and returns that one. If `cell` is `None`, it is set to the cell of
/// the first account.
async fn create_account_in_cell(
    service: &ServiceUnderTest,
    cell: &mut Option<CellId>,
    name: &str,
) -> anyhow::Result<Arc<S3Target>> {
    for _ in 0..ACCOUNT_CREATION_ATTEMPTS_MAX {
        let (target, assigned_cell) = service.new_account_target_and_cell(name).await?;
        if *cell.get_or_insert_with(|| assigned_cell.clone()) == assigned_cell {
            return Ok(target);
        }
    }
    anyhow::bail!("none of {ACCOUNT_CREATION_ATTEMPTS_MAX} accounts was placed in cell {cell:?}")
}
