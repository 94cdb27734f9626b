//! Kills the leader of a three-node control plane while it creates accounts, claims bucket names and stamps a cell.

use super::fleet::{Fleet, Provisioned, TIMEOUT};
use anyhow::Context as _;
use bulkhead_api::{Account, Bucket, CellState, CreateAccount, CreatedAccount};
use bulkhead_model::{
    AccountId, AccountLimits,
    api::control_plane::{ClaimBucket, Claimed, Quota, Reservation},
};
use bulkhead_service::{client::Endpoints, env::Clock};
use http::Method;
use std::{cell::RefCell, time::Duration};
use tokio::time::Instant;

/// Where a stamp is when the leader is lost.
const MOMENTS: [CellState; 3] = [CellState::Provisioning, CellState::Forming, CellState::Certifying];
const CALL: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
const NAMES_PER_ACCOUNT: usize = 20;
/// Made before the leader is lost, and after.
const NAMES_MIN: usize = 40;

/// What was acknowledged.
#[derive(Default)]
struct Made {
    accounts: Vec<AccountId>,
    names: Vec<(String, AccountId)>,
    /// When the last name was, and the longest time between two.
    last: Option<Instant>,
    silence: Duration,
    enough: bool,
}

/// Answers the longest time in which nothing could be made.
pub async fn run() -> anyhow::Result<Duration> {
    let mut fleet = Fleet::new(3, Provisioned::Here)?;
    fleet.start(None).await?;
    fleet.request("c1").await?;
    fleet.wait("c1", |state| *state == CellState::Active).await?;
    anyhow::ensure!(!fleet.certification("c1")?.contains("--fill-seconds"), "the first cell of a kind is filled");
    let made = RefCell::new(Made::default());
    for (round, moment) in MOMENTS.iter().enumerate() {
        made.borrow_mut().enough = false;
        made.borrow_mut().last = None;
        let api = fleet.endpoints();
        let (lost, ()) =
            futures::future::join(lose_leader(&mut fleet, round, moment, &made), make(&api, round, &made)).await;
        lost?;
        fleet.start(None).await?;
    }
    let made = made.into_inner();
    for node in fleet.each() {
        let accounts: Vec<Account> = node.json(Method::GET, "/v1/accounts", None::<&()>, CALL).await?;
        for account in &made.accounts {
            anyhow::ensure!(accounts.iter().any(|known| known.account_id == *account), "account {account} is lost");
        }
        for (name, account) in &made.names {
            let found: Bucket = node.json(Method::GET, &format!("/v1/buckets/{name}"), None::<&()>, CALL).await?;
            anyhow::ensure!(found.account == *account, "{name} is another account's");
        }
    }
    Ok(made.silence)
}

/// Stamps a cell, and kills the leader when that is at `moment`. Ends once the cell is whole and enough was made afterwards.
async fn lose_leader(fleet: &mut Fleet, round: usize, moment: &CellState, made: &RefCell<Made>) -> anyhow::Result<()> {
    let ended = async {
        enough(made).await?;
        let cell = format!("s{round}");
        fleet.request(&cell).await?;
        fleet.wait(&cell, |state| state == moment || *state == CellState::Active).await?;
        let lost = fleet.kill_leader().await?;
        println!("killed node {lost}, which led, while {cell} was {moment:?}");
        enough(made).await?;
        fleet.wait(&cell, |state| *state == CellState::Active).await?;
        fleet.check_whole(&cell)?;
        anyhow::ensure!(fleet.certification(&cell)?.contains("--fill-seconds 0"), "{cell} is filled, as c1 was");
        Ok(())
    };
    let ended = ended.await;
    made.borrow_mut().enough = true;
    ended
}

/// Waits until some more names are made.
async fn enough(made: &RefCell<Made>) -> anyhow::Result<()> {
    let clock = Clock::system();
    let before = made.borrow().names.len();
    let deadline = clock.now() + TIMEOUT;
    while made.borrow().names.len() < before + NAMES_MIN {
        anyhow::ensure!(clock.now() < deadline, "nothing is made any more");
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Makes accounts and names until there are enough. What fails may have been made, and is not counted.
async fn make(api: &Endpoints, round: usize, made: &RefCell<Made>) {
    let clock = Clock::system();
    for number in 0.. {
        if made.borrow().enough {
            return;
        }
        let Ok(account) = account(api, &format!("{round}-{number}")).await else { continue };
        made.borrow_mut().accounts.push(account);
        for name in 0..NAMES_PER_ACCOUNT {
            let bucket = format!("b{round}-{number}-{name}");
            let wanted = ClaimBucket { bucket: bucket.clone(), account };
            // As a cell does it.
            let claimed: Result<Claimed, _> = api.repeatable(Method::POST, "/v1/buckets", Some(&wanted), CALL).await;
            if claimed.is_ok() {
                let mut made = made.borrow_mut();
                let now = clock.now();
                let silence = made.last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
                made.silence = made.silence.max(silence);
                made.last = Some(now);
                made.names.push((bucket, account));
            }
        }
    }
}

async fn account(api: &Endpoints, name: &str) -> anyhow::Result<AccountId> {
    let wanted = CreateAccount {
        name: name.into(),
        email: format!("{name}@example.com"),
        limits: AccountLimits::default(),
        quota: Quota::default(),
        reserve: Reservation::default(),
        unlimited: Vec::new(),
        regions: Vec::new(),
        apart: None,
    };
    let created: CreatedAccount =
        api.json(Method::POST, "/v1/accounts", Some(&wanted), CALL).await.with_context(|| format!("account {name}"))?;
    Ok(created.account_id)
}
