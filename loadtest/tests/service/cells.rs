//! Tests of the control plane with real processes: quotas, suspension and purge, service while it is down, and automatic stamping of cells.

use crate::support::{
    fleet::Fleet,
    suite::{Case, Verdict},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Put, Session, Target},
    clock,
    faults::{ClusterOptions, PrivateCluster, Role, binaries},
    scenario::first_bucket,
    settings::{NewAccount, Site},
};
use bulkhead_model::api::control_plane::{Account, CellCertificate, CellState, CreatedAccount, Fleet as Shown};
use futures::FutureExt;
use std::{convert::Infallible, sync::Arc, time::Duration};

pub const CASES: &[Case] = &[
    ("an_account_is_bounded_suspended_and_purged", |fleet| bounded(fleet).boxed_local()),
    ("without_a_control_plane_everything_goes_on_but_creation", |fleet| static_stability(fleet).boxed_local()),
    ("the_next_cell_takes_accounts_before_anybody_is_refused", |_| next_cell().boxed_local()),
];

/// The quota of each account, in bytes. A cell has 14 GiB for quotas, enough for 112 accounts.
const QUOTA: &str = "134217728";
/// As many accounts as two cells take. One more needs a third cell.
const ACCOUNTS_MAX: usize = 224;
/// The pause between accounts while the third cell is being made, so that about a hundred come in that time and not a thousand.
const BETWEEN: Duration = Duration::from_secs(1);
/// The pause between two writes of the tenant that runs all the time.
const BETWEEN_WRITES: Duration = Duration::from_millis(50);
/// How long a change may take to reach all nodes.
const SOON: Duration = Duration::from_secs(20);

/// Starts a fleet as `make up` does, in which every cell needs a certificate. Creates accounts with reserved quotas until one is placed in a
/// cell that the control plane has stamped by itself. A tenant writes all the time.
async fn next_cell() -> anyhow::Result<Verdict> {
    let ground = ClusterOptions { floor_percent: 100, certified: true, modest: true, ..ClusterOptions::default() };
    let site = Site::of(PrivateCluster::up_on(&binaries()?, ground).await?)?;
    first_bucket(&site.target, "grows").await?;
    tokio::select! {
        broken = writes(&site.target, "grows", "a write while a cell is made") => broken.map(|never| match never {}),
        grown = grow(&site) => match grown {
            Ok(verdict) => Ok(verdict),
            Err(error) => {
                // The output of `fleet` says why a cell was not certified.
                let cells = site.cluster.command(&["fleet"]).await.unwrap_or_else(|error| format!("{error:#}"));
                Err(error.context(format!("{}\n{cells}", site.logs())))
            }
        },
    }
}

/// Writes until cancelled, at a low rate, so that certification gets most of the machine. Fails as soon as a write fails.
pub async fn writes(target: &Arc<Target>, bucket: &str, what: &str) -> anyhow::Result<Infallible> {
    let mut session = Session::new(target.clone(), PayloadHash::Signed);
    for version in 1.. {
        let put = Put::generated(bucket, "key", version, 4_096);
        session.put(&put).await.required(what)?;
        tokio::time::sleep(BETWEEN_WRITES).await;
    }
    anyhow::bail!("there are more versions")
}

async fn grow(site: &Site) -> anyhow::Result<Verdict> {
    let cluster = &site.cluster;
    let begun = clock::now();
    let (mut stamped, mut homes) = (None, Vec::new());
    for index in 0..=ACCOUNTS_MAX {
        let (name, email) = (format!("a{index}"), format!("a{index}@example.com"));
        let arguments = ["account", "create", "--name", &name, "--email", &email, "--bytes", QUOTA, "--json"];
        let created = cluster.command(&arguments).await.with_context(|| format!("account {index} was refused"))?;
        let created: CreatedAccount = serde_json::from_str(&created)?;
        homes.push((created.account_id, created.cell.clone()));
        if created.cell.as_str() == "c3" {
            stamped = Some(index);
            break;
        }
        let next = async || -> anyhow::Result<Option<CellState>> {
            let shown: Shown = serde_json::from_str(&cluster.command(&["fleet", "--json"]).await?)?;
            Ok(shown.cells.into_iter().find(|cell| cell.cell.as_str() == "c3").map(|cell| cell.state))
        };
        if next().await?.is_some() {
            clock::wait_until(BETWEEN, async || next().await.is_ok_and(|state| state == Some(CellState::Active))).await;
        }
    }
    let seconds = (clock::now() - begun).as_secs_f64();
    let index = stamped.with_context(|| format!("{ACCOUNTS_MAX} accounts, and no third cell"))?;
    let shown: Shown = serde_json::from_str(&cluster.command(&["fleet", "--json"]).await?)?;
    println!(
        "account {index} went to c3 after {seconds:.1} s; headroom {}%, next: {}",
        shown.headroom_percent, shown.next
    );
    ensure!(shown.cells.len() == 3, "{} cells", shown.cells.len());
    let listed: Vec<Account> = serde_json::from_str(&cluster.command(&["account", "list", "--json"]).await?)?;
    for (account, home) in homes {
        let now = listed.iter().find(|listed| listed.account_id == account).map(|listed| &listed.cell);
        ensure!(now == Some(&home), "account {account} was placed in {home} and is in {now:?}");
    }
    for cell in &shown.cells {
        ensure!(matches!(cell.certificate, CellCertificate::Held { .. }), "{}: {:?}", cell.cell, cell.certificate);
    }
    Ok(Verdict::Passed)
}

/// Without a control plane, objects are served, also after a router and a leader crash. Calls that need it fail with a clear error.
async fn static_stability(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (target, cell) = fleet.site.new_account("static").await?;
    first_bucket(&target, "static").await?;
    let cluster = fleet.cluster();
    // A router saves its table every second, and less often on a slow disk. What it has not saved it can only learn from the control plane.
    let router = cluster.of(Role::Router, None).await?.into_iter().next().context("there is a router")?;
    let table = router.data()?.join("routing.table");
    let knows = |table: Vec<u8>| table.windows(6).any(|name| name == b"static");
    let is_saved = clock::wait_until(SOON, async || std::fs::read(&table).is_ok_and(knows)).await;
    ensure!(is_saved, "{} never has the new bucket", table.display());
    for process in cluster.of(Role::ControlPlane, None).await? {
        cluster.stop(&process.name).await?;
    }
    let outcome = gone(fleet, &target, &cell).await;
    for process in cluster.of(Role::ControlPlane, None).await? {
        cluster.start(&process.name).await?;
    }
    cluster.expect_ready(SOON, "not ready again").await?;
    outcome?;
    cluster.create_account(&format!("after-{}", clock::stamp())).await?;
    Ok(Verdict::Passed)
}

async fn gone(fleet: &Fleet, target: &Arc<Target>, cell: &bulkhead_model::CellId) -> anyhow::Result<()> {
    let cluster = fleet.cluster();
    let leader = cluster.leader(cell).await?.context("the cell has a leader")?;
    let router = cluster.of(Role::Router, None).await?.into_iter().next().context("there is a router")?;
    for (number, process) in [&leader.name, &router.name].into_iter().enumerate() {
        cluster.kill(&[process]).await?;
        cluster.start(process).await?;
        let key = format!("after-{process}");
        let put = Put::generated("static", &key, 1, 10_000);
        let write = async || Session::new(target.clone(), PayloadHash::Signed).put(&put).await.required("a write");
        clock::retry(SOON, write).await.with_context(|| format!("{number}: no write after {process} died"))?;
        let mut session = Session::new(target.clone(), PayloadHash::Signed);
        session.get_verified("static", &key, put.content).await.required("a read")??;
    }
    let mut session = Session::new(target.clone(), PayloadHash::Signed);
    match session.create_bucket("static-second").await {
        Outcome::Refused(refusal) if refusal.status == 503 => {}
        other => anyhow::bail!("a bucket without a control plane: {:?}", other.required("a bucket")),
    }
    for arguments in
        [&["account", "create", "--name", "x", "--email", "x@example.com"][..], &["cell", "stamp", "--name", "c9"][..]]
    {
        let said = cluster.command(arguments).await.err().context("it was done without a control plane")?.to_string();
        ensure!(said.contains("the control plane at ") && said.contains("cannot be reached"), "{said}");
    }
    Ok(())
}

/// A tenant's view of quota, suspension, deletion, a disabled key and purge.
async fn bounded(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let NewAccount { id, target, .. } = fleet.site.account("bounded").await?;
    let id = id.to_string();
    first_bucket(&target, "bounded").await?;
    let cluster = fleet.cluster();
    let key = target.credentials().access_key_id.clone();
    let mut session = Session::new(target.clone(), PayloadHash::Signed);
    let put = |key: &'static str, bytes| Put::generated("bounded", key, 1, bytes);
    cluster.command(&["account", "quota", &id, "--bytes", "20000"]).await?;
    session.put(&put("fits", 20_000)).await.required("what fits")?;
    refused(session.put(&put("more", 1)).await, "QuotaExceeded")?;
    cluster.command(&["account", "quota", &id, "--bytes", "none"]).await?;
    session.put(&put("more", 1)).await.required("without a quota")?;
    for (lock, code, unlock) in [
        (["account", "suspend", &id, ""], "AccessDenied", ["account", "resume", &id, ""]),
        (["account", "delete", &id, "--purge"], "AccessDenied", ["account", "undelete", &id, ""]),
        (["key", "disable", &id, &key], "AccessDenied", ["key", "enable", &id, &key]),
    ] {
        let command = async |words: [&str; 4]| {
            let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
            cluster.command(&words).await
        };
        command(lock).await?;
        // Followers apply the change a moment later.
        let locked =
            clock::wait_until(SOON, async || refused(session.get("bounded", "fits").await, code).is_ok()).await;
        ensure!(locked, "{lock:?} locks nobody out");
        command(unlock).await?;
        let open =
            clock::wait_until(SOON, async || session.get("bounded", "fits").await.required("a read").is_ok()).await;
        ensure!(open, "{unlock:?} lets nobody in");
        session = Session::new(target.clone(), PayloadHash::Signed);
    }
    let purged = cluster.command(&["account", "delete", &id, "--purge", "--now"]).await?;
    ensure!(purged.contains("deleted bucket bounded"), "{purged}");
    let listed = cluster.command(&["account", "list"]).await?;
    ensure!(!listed.contains(&id), "{listed}");
    Ok(Verdict::Passed)
}

fn refused<T>(outcome: Outcome<T>, code: &str) -> anyhow::Result<()> {
    match outcome {
        Outcome::Refused(refusal) if refusal.code == code => Ok(()),
        Outcome::Refused(refusal) => anyhow::bail!("refused with {} instead of {code}", refusal.code),
        Outcome::Ok(_) => anyhow::bail!("it was not refused with {code}"),
        other => other.map(|_| ()).required("a refusal"),
    }
}
