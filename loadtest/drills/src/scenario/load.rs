//! `load`: runs a workload in an open loop, on its own accounts.

use crate::settings::{Service, Site};
use anyhow::Context;
use bulkhead_loadtest::{
    client::Target,
    clock,
    limits::ACCOUNTS_TRIED,
    load::{Account, Engine, Mode, Phase, View, Workload},
};
use bulkhead_model::CellId;
use clap::Args;
use std::{path::PathBuf, sync::Arc, time::Duration};

#[derive(Debug, Args)]
pub struct Load {
    #[command(flatten)]
    service: Service,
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
    progress: Mode,
}

/// Runs the workload and prints its report.
///
/// # Errors
/// When the service cannot be reached, or an answer was wrong. Other failures are counted.
pub async fn run(load: &Load) -> anyhow::Result<()> {
    anyhow::ensure!(load.scale > 0.0 && load.scale.is_finite(), "--scale must be above zero, not {}", load.scale);
    let workload = read(&load.workload)?;
    let site = load.service.open().await?;
    let accounts = accounts(&site, &workload, if load.one_account { Whose::Given } else { Whose::New }).await?;
    eprintln!("filling {} accounts", accounts.len());
    let engine = Engine::prepare(workload, accounts, load.seed).await?;
    let phase = |name: &str, seconds| Phase::new(name, Duration::from_secs(seconds), load.scale);
    let mut view = View::of(load.progress);
    let report = engine
        .run(&[phase("ramp-up", load.ramp_up), phase("hold", load.seconds)], |progress| view.tick(progress))
        .await?;
    view.end();
    println!("{}", report.text());
    if let Some(path) = &load.json {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| format!("writing {}", path.display()))?;
    }
    anyhow::ensure!(report.wrong.is_empty(), "the service gave wrong answers");
    Ok(())
}

/// Reads a built-in workload, or one from a .toml file.
///
/// # Errors
/// When the workload does not exist or is invalid.
pub fn read(workload: &str) -> anyhow::Result<Workload> {
    if workload.ends_with(".toml") {
        let text = std::fs::read_to_string(workload).with_context(|| format!("reading {workload}"))?;
        return Ok(Workload::parse(&text)?);
    }
    Ok(Workload::known(workload)?)
}

/// The accounts that a workload uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whose {
    /// The given account for all of them.
    Given,
    /// New accounts, in any cell.
    New,
    /// New accounts, all in the cell of the first one.
    OfOneCell,
}

/// Creates the accounts of all groups, each with its own bucket.
///
/// # Errors
/// When an account or a bucket cannot be created.
pub async fn accounts(site: &Site, workload: &Workload, whose: Whose) -> anyhow::Result<Vec<Account>> {
    let stamp = clock::stamp();
    let mut accounts = Vec::new();
    let mut cell = None;
    for group in &workload.groups {
        for number in 0..group.accounts {
            let target = match whose {
                Whose::Given => site.target.clone(),
                Whose::New => site.new_account(&format!("load-{}", group.name)).await?.0,
                Whose::OfOneCell => account_in(site, &mut cell, &format!("load-{}", group.name)).await?,
            };
            let bucket = format!("load-{stamp}-{}-{number}", group.name);
            super::first_bucket(&target, &bucket).await?;
            accounts.push(Account { target, bucket });
        }
    }
    Ok(accounts)
}

/// Creates an account in `cell`. The first account decides which cell that is.
async fn account_in(site: &Site, cell: &mut Option<CellId>, name: &str) -> anyhow::Result<Arc<Target>> {
    for _ in 0..ACCOUNTS_TRIED {
        let (target, placed) = site.new_account(name).await?;
        if *cell.get_or_insert_with(|| placed.clone()) == placed {
            return Ok(target);
        }
    }
    anyhow::bail!("none of {ACCOUNTS_TRIED} accounts was placed in cell {cell:?}")
}
