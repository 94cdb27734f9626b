//! Writes off a lost cell (declares it permanently lost) while the control plane crashes after each step.

use super::fleet::{Fleet, FleetProvisioner, WaitOutcome};
use anyhow::Context as _;
use bulkhead_api::{CellState, CreateAccount, CreatedAccount, WrittenOffAccount};
use bulkhead_model::api::control_plane::{ClaimBucket, ClaimResponse};
use http::Method;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const BUCKETS: [&str; 2] = ["films", "photos"];
/// The number of steps in a write-off: releasing the accounts, releasing the bucket names, finishing the write-off, and
/// removing the cell.
const WRITE_OFF_STEPS: u64 = 4;

/// Runs the test, and returns the number of steps at which the control plane crashed.
pub async fn run() -> anyhow::Result<u64> {
    let mut fleet = Fleet::new(1, FleetProvisioner::Local)?;
    let mut steps = 0;
    while write_off_with_crash(&mut fleet, &format!("l{steps}"), steps + 1).await? {
        steps += 1;
        anyhow::ensure!(steps <= WRITE_OFF_STEPS, "there are more than {WRITE_OFF_STEPS} steps");
    }
    anyhow::ensure!(steps == WRITE_OFF_STEPS, "only {steps} steps were met: the walk does not see all of them");
    Ok(steps)
}

/// Destroys a cell, and writes it off with a control plane that aborts after step number `crash_step`. Returns whether
/// it aborted.
async fn write_off_with_crash(fleet: &mut Fleet, cell: &str, crash_step: u64) -> anyhow::Result<bool> {
    fleet.start_control_plane(None).await?;
    fleet.request_stamp(cell).await?;
    fleet.wait_for_state(cell, |state| *state == CellState::Active).await?;

    // Every round uses the same names, which checks that the previous write-off released them.
    create_account_with_buckets(fleet).await?;
    let running_cell_error = fleet.request_cell_action(cell, "write-off").await.err().context("its nodes are alive")?;
    anyhow::ensure!(
        format!("{running_cell_error:#}").contains("is running and still has data"),
        "{running_cell_error:#}"
    );
    fleet.kill_control_plane()?;
    std::fs::remove_dir_all(fleet.path("cells").join(cell))?;
    fleet.kill_nodes(cell);
    fleet.start_control_plane(Some(&format!("cell-step-recorded:{crash_step}"))).await?;
    fleet.request_cell_action(cell, "write-off").await?;

    let has_crashed = match fleet.wait_for_state_or_crash(cell, |state| *state == CellState::Retired).await? {
        WaitOutcome::ControlPlaneDied => {
            fleet.start_control_plane(None).await?;
            fleet.wait_for_state(cell, |state| *state == CellState::Retired).await?;
            true
        }
        WaitOutcome::StateReached => false,
    };

    fleet.check_removed(cell)?;
    let path = format!("/v1/cells/{cell}/written-off");
    let accounts: Vec<WrittenOffAccount> =
        fleet.api_client().call_json(Method::GET, &path, None::<&()>, CALL_TIMEOUT).await?;
    let emails_and_buckets: Vec<_> =
        accounts.iter().map(|account| (account.email.as_str(), account.bucket_names.clone())).collect();
    anyhow::ensure!(
        emails_and_buckets == [("ada@example.com", BUCKETS.map(str::to_owned).to_vec())],
        "{emails_and_buckets:?}"
    );

    fleet.kill_control_plane()?;
    println!(
        "killed after step {crash_step}: {}",
        if has_crashed { "written off all the same" } else { "there is no such step" }
    );
    Ok(has_crashed)
}

/// Creates an account, and claims the bucket names in `BUCKETS` for it.
async fn create_account_with_buckets(fleet: &Fleet) -> anyhow::Result<()> {
    let api = fleet.api_client();
    let email = "ada@example.com".to_owned();
    let request = CreateAccount { name: "Ada".into(), email, ..CreateAccount::default() };

    let created: CreatedAccount = api.call_json(Method::POST, "/v1/accounts", Some(&request), CALL_TIMEOUT).await?;
    for bucket in BUCKETS {
        let request = ClaimBucket { bucket: bucket.into(), account: created.account_id };
        let _: ClaimResponse = api.call_json(Method::POST, "/v1/buckets", Some(&request), CALL_TIMEOUT).await?;
    }
    Ok(())
}
