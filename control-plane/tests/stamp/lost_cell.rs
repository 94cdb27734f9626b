//! Writes off a lost cell while the control plane crashes after each step.

use super::fleet::{End, Fleet, Provisioned};
use anyhow::Context as _;
use bulkhead_api::{CellState, CreateAccount, CreatedAccount, WrittenOffAccount};
use bulkhead_model::{
    AccountLimits,
    api::control_plane::{ClaimBucket, Claimed, Quota, Reservation},
};
use http::Method;
use std::time::Duration;

const CALL: Duration = Duration::from_secs(60);
const BUCKETS: [&str; 2] = ["films", "photos"];
/// Accounts, bucket names, the end of the write-off, the removal.
const STEPS: u64 = 4;

/// Answers how many steps there are.
pub async fn run() -> anyhow::Result<u64> {
    let mut fleet = Fleet::new(1, Provisioned::Here)?;
    let mut steps = 0;
    while write_off(&mut fleet, &format!("l{steps}"), steps + 1).await? {
        steps += 1;
        anyhow::ensure!(steps <= STEPS, "there are more than {STEPS} steps");
    }
    anyhow::ensure!(steps == STEPS, "only {steps} steps were met: the walk does not see all of them");
    Ok(steps)
}

/// Loses a cell, and writes it off with a control plane that dies after its `count`th step. Says whether it died.
async fn write_off(fleet: &mut Fleet, cell: &str, count: u64) -> anyhow::Result<bool> {
    fleet.start(None).await?;
    fleet.request(cell).await?;
    fleet.wait(cell, |state| *state == CellState::Active).await?;
    // The same in each round: what the last cell held is free again.
    hold(fleet).await?;
    let early = fleet.call(cell, "write-off").await.err().context("its nodes are alive")?;
    anyhow::ensure!(format!("{early:#}").contains("is running and still has data"), "{early:#}");
    fleet.kill()?;
    std::fs::remove_dir_all(fleet.at("cells").join(cell))?;
    fleet.kill_nodes(cell);
    fleet.start(Some(&format!("cell-step-recorded:{count}"))).await?;
    fleet.call(cell, "write-off").await?;
    let died = match fleet.end_or(cell, |state| *state == CellState::Retired).await? {
        End::Died => {
            fleet.start(None).await?;
            fleet.wait(cell, |state| *state == CellState::Retired).await?;
            true
        }
        End::There => false,
    };
    fleet.check_nothing(cell)?;
    let path = format!("/v1/cells/{cell}/written-off");
    let listed: Vec<WrittenOffAccount> = fleet.endpoints().json(Method::GET, &path, None::<&()>, CALL).await?;
    let shown: Vec<_> = listed.iter().map(|one| (one.email.as_str(), one.buckets.clone())).collect();
    anyhow::ensure!(shown == [("ada@example.com", BUCKETS.map(str::to_owned).to_vec())], "{shown:?}");
    fleet.kill()?;
    println!("killed after step {count}: {}", if died { "written off all the same" } else { "there is no such step" });
    Ok(died)
}

/// Creates an account with bucket names.
async fn hold(fleet: &Fleet) -> anyhow::Result<()> {
    let api = fleet.endpoints();
    let email = "ada@example.com".to_owned();
    let wanted = CreateAccount {
        name: "Ada".into(),
        email,
        limits: AccountLimits::default(),
        quota: Quota::default(),
        reserve: Reservation::default(),
        unlimited: Vec::new(),
        regions: Vec::new(),
        apart: None,
    };
    let created: CreatedAccount = api.json(Method::POST, "/v1/accounts", Some(&wanted), CALL).await?;
    for bucket in BUCKETS {
        let wanted = ClaimBucket { bucket: bucket.into(), account: created.account_id };
        let _: Claimed = api.json(Method::POST, "/v1/buckets", Some(&wanted), CALL).await?;
    }
    Ok(())
}
