//! A scenario: the control plane's data are lost, and made again from a copy that is older than an account, a bucket, a key and a cell, then from the cells
//! alone. A tenant writes all the time and notices nothing.

use crate::{
    cells::writes,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
    },
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    client::{Credentials, Outcome, PayloadHash, Put, Session, Target},
    clock,
    faults::Cluster,
    scenario::first_bucket,
    settings::NewAccount,
};
use bulkhead_model::api::control_plane::{Account, Cell, CellState, CreatedKey, Recovery};
use futures::FutureExt;
use std::{fs, path::Path, sync::Arc, time::Duration};

pub const CASES: &[Case] =
    &[("a_lost_directory_is_made_again_and_no_tenant_notices", |fleet| lost(fleet).boxed_local())];

/// For a control plane of three nodes.
pub const CASES_OF_THREE: &[Case] =
    &[("a_control_plane_node_that_lost_its_data_is_replaced", |fleet| replaced(fleet).boxed_local())];

const CONTROL_PLANE: &str = "control-plane-1";
/// How long a new key may take to reach the router.
const SOON: Duration = Duration::from_secs(20);

async fn lost(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let steady = fleet.site.account("steady").await?;
    first_bucket(&steady.target, "steady").await?;
    tokio::select! {
        broken = writes(&steady.target, "steady", "a write while the control plane is lost") => broken.map(|never| match never {}),
        ended = scenario(fleet) => ended,
    }
}

async fn scenario(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (cluster, site) = (fleet.cluster(), &fleet.site);
    let first = site.account("first").await?;
    first_bucket(&first.target, "before-the-copy").await?;
    let file = fleet.scratch().join("directory.copy");
    let copy = file.to_string_lossy().into_owned();
    cluster.command(&["control-plane", "backup", &copy]).await?;

    let (data, older) = (cluster.data().join("control-plane"), fleet.scratch().join("older"));
    cluster.stop(CONTROL_PLANE).await?;
    copy_directory(&data, &older)?;
    cluster.start(CONTROL_PLANE).await?;
    whole(cluster).await?;

    // None of these is in the copies.
    let second = site.account("second").await?;
    first_bucket(&second.target, "of-the-second").await?;
    first_bucket(&first.target, "after-the-copy").await?;
    let created = cluster.command(&["key", "create", &first.id.to_string(), "--json"]).await?;
    let key: CreatedKey = serde_json::from_str(&created)?;
    cluster.command(&["cell", "stamp", "--name", "c3", "--blueprint", "dev"]).await?;
    let newer = Arc::new(first.target.signed_by(Credentials {
        access_key_id: key.access_key_id.to_string(),
        secret_access_key: key.secret_access_key,
        region: first.target.credentials().region.clone(),
    }));

    let beside = cluster.command(&["control-plane", "recover", &copy]).await.err().context("beside a living one")?;
    ensure!(beside.to_string().contains("the control plane is running"), "{beside:#}");
    bad_copies(cluster, &file).await?;
    for (round, arguments) in [["restore", copy.as_str()], ["restore", "--from-cells"]].into_iter().enumerate() {
        lose(cluster).await?;
        let refused = cluster.start(CONTROL_PLANE).await.err().context("it began a new fleet")?.to_string();
        ensure!(refused.contains("no control plane data found"), "{refused}");
        let restored = cluster.command(&[&["control-plane"][..], &arguments, &["--json"]].concat()).await?;
        let restored: Recovery = serde_json::from_str(&restored)?;
        ensure!(restored.whole && restored.conflicts.is_empty(), "{restored:?}");
        check(fleet, &first, &second, &newer, round).await.with_context(|| format!("after {arguments:?}"))?;
    }
    // Somebody puts the files of an earlier day back.
    lose(cluster).await?;
    copy_directory(&older, &data)?;
    cluster.start(CONTROL_PLANE).await?;
    whole(cluster).await?;
    check(fleet, &first, &second, &newer, 2).await.context("after older files were put back")?;
    Ok(Verdict::Passed)
}

/// Waits until the directory has what the cells hold.
async fn whole(cluster: &Cluster) -> anyhow::Result<()> {
    clock::retry(SOON, async || {
        let output = cluster.command(&["control-plane", "recovery", "--json"]).await?;
        ensure!(serde_json::from_str(&output).is_ok_and(|recovery: Recovery| recovery.whole), "{output}");
        Ok(())
    })
    .await
}

fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(copied.success(), "cp ended with {copied}");
    Ok(())
}

/// One of three nodes loses its disk. The others give its place to a new one, and a node that does not know says so.
async fn replaced(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let cluster = fleet.cluster();
    cluster.kill(&["control-plane-2"]).await?;
    fs::remove_dir_all(cluster.data().join("control-plane-2"))?;
    ensure!(cluster.start("control-plane-2").await.is_err(), "it started without data");
    cluster.command(&["control-plane", "replace-node", "2"]).await?;
    cluster.expect_ready(SOON, "not ready").await?;
    // The new node counts: with another one down, it is needed for a majority.
    cluster.kill(&["control-plane-1"]).await?;
    let create = async || cluster.create_account(&format!("r-{}", clock::stamp())).await;
    clock::retry(SOON, create).await.context("no account with the new node")?;
    cluster.kill(&["control-plane-3"]).await?;
    let mut last = String::new();
    let says_so = clock::wait_until(SOON, async || {
        last = cluster.command(&["status"]).await.unwrap_or_default();
        last.contains("accounts         unknown")
    });
    ensure!(says_so.await, "a node without a majority counts: {last}");
    cluster.start_all(&["control-plane-1", "control-plane-3"]).await?;
    Ok(Verdict::Passed)
}

/// Copies that are refused, and change nothing.
async fn bad_copies(cluster: &Cluster, file: &Path) -> anyhow::Result<()> {
    let whole = fs::read(file)?;
    let bad = file.with_extension("bad");
    for (bytes, reason) in
        [(&whole[..whole.len() - 100], "truncated"), (&whole[1..], "is not a snapshot"), (b"", "is not a snapshot")]
    {
        fs::write(&bad, bytes)?;
        let refused = cluster.command(&["control-plane", "recover", &bad.to_string_lossy()]).await;
        let refused = refused.err().context("a bad copy was accepted")?.to_string();
        ensure!(refused.contains(reason), "{refused}");
    }
    Ok(())
}

/// Stops the control plane and removes its data, as a lost disk does.
async fn lose(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.stop(CONTROL_PLANE).await?;
    Ok(fs::remove_dir_all(cluster.data().join("control-plane"))?)
}

/// Everything is there and belongs to whom it did.
async fn check(
    fleet: &Fleet,
    first: &NewAccount,
    second: &NewAccount,
    newer: &Arc<Target>,
    round: usize,
) -> anyhow::Result<()> {
    let cluster = fleet.cluster();
    let accounts: Vec<Account> = serde_json::from_str(&cluster.command(&["account", "list", "--json"]).await?)?;
    for one in [first, second] {
        let known = accounts.iter().find(|known| known.account_id == one.id).context("an account is missing")?;
        ensure!(known.cell == one.cell, "{known:?}");
    }
    let cells: Vec<Cell> = serde_json::from_str(&cluster.command(&["cell", "list", "--json"]).await?)?;
    let states: Vec<_> = cells.iter().map(|cell| (cell.cell.to_string(), &cell.state)).collect();
    ensure!(states.iter().all(|(_, state)| **state == CellState::Active) && states.len() == 3, "{states:?}");

    // A third account gets none of the names, neither at once nor when the router has the new table.
    let stranger = fleet.site.account(&format!("stranger-{round}")).await?;
    for name in ["before-the-copy", "after-the-copy", "of-the-second"] {
        let mut last = None;
        let refused = clock::wait_until(SOON, async || {
            let answer = Session::new(stranger.target.clone(), PayloadHash::Signed).create_bucket(name).await;
            let code = match answer {
                Outcome::Refused(refusal) => refusal.code,
                other => format!("{:?}", other.map(drop).required("a refusal")),
            };
            // On a slow machine, the new key may take longer to reach the router than a request waits for it.
            !matches!(last.insert(code).as_str(), "ServiceUnavailable" | "InvalidAccessKeyId")
        });
        ensure!(refused.await && last.as_deref() == Some("BucketAlreadyExists"), "{name} for a stranger: {last:?}");
    }
    for (target, bucket) in
        [(&first.target, "before-the-copy"), (newer, "after-the-copy"), (&second.target, "of-the-second")]
    {
        let name = format!("round-{round}");
        let put = Put::generated(bucket, &name, 1, 100);
        let write = async || Session::new(target.clone(), PayloadHash::Signed).put(&put).await.required("a write");
        clock::retry(SOON, write).await.context(bucket)?;
    }
    first_bucket(&second.target, &format!("new-in-round-{round}")).await?;
    Ok(())
}
