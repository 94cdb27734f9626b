//! Kills the leader of a three-node control plane while it creates accounts, claims bucket names and stamps (creates) a
//! cell.

use super::fleet::{Fleet, FleetProvisioner, TIMEOUT};
use anyhow::Context as _;
use bulkhead_api::{Account, Bucket, CellState, CreateAccount, CreatedAccount};
use bulkhead_model::{
    AccountId,
    api::control_plane::{ClaimBucket, ClaimResponse},
};
use bulkhead_service::{client::FailoverClient, env::Clock};
use http::Method;
use std::{cell::RefCell, time::Duration};
use tokio::time::Instant;

/// The states of the new cell in which the leader is killed.
const KILL_STATES: [CellState; 3] = [CellState::Provisioning, CellState::Forming, CellState::Certifying];
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const BUCKETS_PER_ACCOUNT: usize = 20;
/// The number of bucket names to claim before the leader is killed, and again afterwards.
const CLAIMS_PER_PHASE: usize = 40;

/// The state of the workload, including the writes that the control plane has acknowledged.
#[derive(Default)]
struct Workload {
    accounts: Vec<AccountId>,
    claimed_buckets: Vec<(String, AccountId)>,
    /// The time of the last acknowledged claim, and the longest interval between two claims.
    last_claim_at: Option<Instant>,
    longest_gap: Duration,
    should_stop: bool,
}

/// Runs the test, and returns the longest interval in which no bucket name could be claimed.
pub async fn run() -> anyhow::Result<Duration> {
    let mut fleet = Fleet::new(3, FleetProvisioner::Local)?;
    fleet.start_control_plane(None).await?;
    fleet.request_stamp("c1").await?;
    fleet.wait_for_state("c1", |state| *state == CellState::Active).await?;
    anyhow::ensure!(
        !fleet.certification_arguments("c1")?.contains("--fill-seconds"),
        "the first cell of a kind is filled"
    );

    let workload = RefCell::new(Workload::default());
    for (round, kill_state) in KILL_STATES.iter().enumerate() {
        workload.borrow_mut().should_stop = false;
        workload.borrow_mut().last_claim_at = None;
        let api = fleet.api_client();
        let (result, ()) = futures::future::join(
            kill_leader_during_stamp(&mut fleet, round, kill_state, &workload),
            run_workload(&api, round, &workload),
        )
        .await;

        result?;
        fleet.start_control_plane(None).await?;
    }

    let workload = workload.into_inner();
    for node_client in fleet.node_clients() {
        let accounts: Vec<Account> =
            node_client.call_json(Method::GET, "/v1/accounts", None::<&()>, CALL_TIMEOUT).await?;
        for account in &workload.accounts {
            anyhow::ensure!(
                accounts.iter().any(|listed_account| listed_account.account_id == *account),
                "account {account} is lost"
            );
        }

        for (name, account) in &workload.claimed_buckets {
            let bucket: Bucket =
                node_client.call_json(Method::GET, &format!("/v1/buckets/{name}"), None::<&()>, CALL_TIMEOUT).await?;
            anyhow::ensure!(bucket.account == *account, "{name} is another account's");
        }
    }

    Ok(workload.longest_gap)
}

/// Stamps a cell, and kills the leader when the cell is in `kill_state`. Returns once the cell is active and enough
/// names have been claimed after the kill.
async fn kill_leader_during_stamp(
    fleet: &mut Fleet,
    round: usize,
    kill_state: &CellState,
    workload: &RefCell<Workload>,
) -> anyhow::Result<()> {
    let scenario = async {
        wait_for_more_claims(workload).await?;
        let cell = format!("s{round}");
        fleet.request_stamp(&cell).await?;
        fleet.wait_for_state(&cell, |state| state == kill_state || *state == CellState::Active).await?;

        let killed_node = fleet.kill_leader().await?;
        println!("killed node {killed_node}, which led, while {cell} was {kill_state:?}");
        wait_for_more_claims(workload).await?;
        fleet.wait_for_state(&cell, |state| *state == CellState::Active).await?;
        fleet.check_stamped_once(&cell)?;
        anyhow::ensure!(
            fleet.certification_arguments(&cell)?.contains("--fill-seconds 0"),
            "{cell} is filled, as c1 was"
        );
        Ok(())
    };

    let result = scenario.await;
    workload.borrow_mut().should_stop = true;
    result
}

/// Waits until another `CLAIMS_PER_PHASE` bucket names have been claimed.
async fn wait_for_more_claims(workload: &RefCell<Workload>) -> anyhow::Result<()> {
    let clock = Clock::system();
    let initial_count = workload.borrow().claimed_buckets.len();
    let deadline = clock.now() + TIMEOUT;
    while workload.borrow().claimed_buckets.len() < initial_count + CLAIMS_PER_PHASE {
        anyhow::ensure!(clock.now() < deadline, "nothing is made any more");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Creates accounts and claims bucket names until `should_stop` is set. A failed request is not recorded, although it
/// may have taken effect.
async fn run_workload(api: &FailoverClient, round: usize, workload: &RefCell<Workload>) {
    let clock = Clock::system();
    for number in 0.. {
        if workload.borrow().should_stop {
            return;
        }

        let Ok(account) = create_account(api, &format!("{round}-{number}")).await else { continue };
        workload.borrow_mut().accounts.push(account);
        for bucket_number in 0..BUCKETS_PER_ACCOUNT {
            let bucket = format!("b{round}-{number}-{bucket_number}");
            let request = ClaimBucket { bucket: bucket.clone(), account };
            // Retry the claim in the same way as a cell does.
            let result: Result<ClaimResponse, _> =
                api.call_json_idempotent(Method::POST, "/v1/buckets", Some(&request), CALL_TIMEOUT).await;

            if result.is_ok() {
                let mut workload = workload.borrow_mut();
                let now = clock.now();
                let gap = workload
                    .last_claim_at
                    .map_or(Duration::ZERO, |last_claim_at| now.saturating_duration_since(last_claim_at));
                workload.longest_gap = workload.longest_gap.max(gap);
                workload.last_claim_at = Some(now);
                workload.claimed_buckets.push((bucket, account));
            }
        }
    }
}

async fn create_account(api: &FailoverClient, name: &str) -> anyhow::Result<AccountId> {
    let request = CreateAccount { name: name.into(), email: format!("{name}@example.com"), ..CreateAccount::default() };

    let created: CreatedAccount = api
        .call_json(Method::POST, "/v1/accounts", Some(&request), CALL_TIMEOUT)
        .await
        .with_context(|| format!("account {name}"))?;
    Ok(created.account_id)
}
