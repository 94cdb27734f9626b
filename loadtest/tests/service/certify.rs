//! Tests of certification: a quick run on an empty cell, reasons to refuse its certificate, and defects that certification must detect.

use crate::support::{
    fleet::Fleet,
    suite::{Case, Verdict},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    certify::{CellUnderTest, read_or_make},
    client::{PayloadHash, Put, Session},
    clock,
    faults::{ClusterOptions, PrivateCluster, binaries},
    settings::Site,
};
use bulkhead_model::{
    Blueprint, Certificate,
    api::faults::{Fault, Mark, Purpose},
    blueprint::{Redundancy, hardware::Disks},
    certificate::{Statement, Threshold},
    certification::Phase,
    erasure::Erasure,
};
use futures::FutureExt;
use std::{path::Path, process::Stdio, sync::Arc, time::Duration};
use tokio::{process::Command, time::timeout};

pub const CASES: &[Case] = &[
    ("a_quick_certificate_is_good_and_no_other", |fleet| quick(fleet).boxed_local()),
    ("a_node_is_cut_off_and_stopped_by_its_admin_api_and_comes_back", |fleet| from_afar(fleet).boxed_local()),
    ("a_lost_disk_returns_after_a_killed_run_and_is_never_taken_from_tenants", |_| lost_disk().boxed_local()),
    ("the_certificate_of_a_coded_cell_has_its_read_rate_with_an_az_down", |_| coded().boxed_local()),
    ("a_cell_with_a_bucket_is_not_broken_on_purpose", |fleet| occupied(fleet).boxed_local()),
    ("a_cell_that_is_broken_is_not_certified_and_the_criterion_says_why", |fleet| broken(fleet).boxed_local()),
];

/// The timeout of a run. It is generous, for busy machines.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Suffixes of criteria that a busy machine may miss: latencies and refused requests.
const SLOWNESS: [&str; 3] = ["_us", "_ms", "refused"];

/// How long a cell may take to serve again after it lost a node or got it back.
const SOON: Duration = Duration::from_secs(20);
/// How long a node is paused.
const PAUSE: Duration = Duration::from_secs(2);
/// The offset of a node's clock: more than the age that signatures may have, and than the mark's validity.
const OFFSET_MS: i64 = 60 * 60 * 1_000;

struct Ended {
    success: bool,
    said: String,
}

async fn loadtest(arguments: &[&str]) -> anyhow::Result<Ended> {
    let mut command = Command::new(binaries()?.join("bulkhead-loadtest"));
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await.context("bulkhead-loadtest took too long")??;
    let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Ok(Ended { success: output.status.success(), said })
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

/// Certifies cell c1, which must have no buckets.
async fn quick(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let out = fleet.scratch().join("certified");
    let key = fleet.scratch().join("certify.key");
    let data = fleet.cluster().data();
    // An object that a killed run has left, whose mark has expired, must not prevent certification.
    let killed = CellUnderTest::local(fleet.cluster(), &"c1".parse()?).await?;
    killed.mark(Duration::from_secs(1)).await?;
    let made = killed.account("killed").await?;
    let mut session = Session::new(made.target.clone(), PayloadHash::Unsigned);
    let put = Put::generated(&made.bucket, "left", 1, 100);
    session.put(&put).await.required("an object that is left")?;
    for node in &killed.nodes {
        node.admin.unmark().await?;
    }
    let arguments = ["certify", "--cell", "c1", "--data", text(data), "--out", text(&out), "--signing-key", text(&key)];
    // As the first cell of a kind is with the profile `full`, only shorter.
    let ended = loadtest(&[&arguments[..], &["--fill-seconds", "2"]].concat()).await?;
    println!("{}", ended.said);
    let (certificate, public) = (out.join("certificate.json"), fleet.scratch().join("certify.key.pub"));
    let written = std::fs::read(&certificate).with_context(|| format!("no certificate: {}", ended.said))?;
    let written = Certificate::parse(&written)?;
    let filled = written.statement.figure(Phase::Full, "real_objects");
    ensure!(filled.is_some_and(|objects| objects > 0), "the cell was not filled: {}", ended.said);
    let rate = written.statement.figure(Phase::SlowDisk, "disk_loss_repair_bytes_per_second");
    ensure!(rate.is_some_and(|rate| rate > 0), "no lost disk was repaired: {}", ended.said);
    for node in killed.storage().await? {
        ensure!(node.corrupt == 0 && node.trash.rescued == 0, "the run left damage on node {}", node.node);
    }
    let is_good = written.statement.judge().is_ok();
    ensure!(ended.success == is_good, "the verdict and the exit code differ: {}", ended.said);
    std::fs::write(&certificate, as_on_an_idle_machine(written)?.sign(&read_or_make(&key)?).to_json())?;

    let blueprint = data.join("cells/c1/blueprint.toml");
    let verify = async |certificate: &Path, more: &[&str]| {
        let mut arguments = vec!["verify", text(certificate), "--key", text(&public)];
        arguments.extend(more);
        if !more.contains(&"--blueprint") {
            arguments.extend(["--blueprint", text(&blueprint)]);
        }
        loadtest(&arguments).await
    };
    let good = verify(&certificate, &["--cell", "c1"]).await?;
    ensure!(good.success && good.said.starts_with("good: cell c1"), "{}", good.said);

    let tampered = fleet.scratch().join("tampered.json");
    let mut changed = Certificate::parse(&std::fs::read(&certificate)?)?;
    changed.statement.expires.0 += 1;
    std::fs::write(&tampered, changed.to_json())?;
    let other_blueprint = fleet.scratch().join("other.toml");
    let mut other = Blueprint::parse(&std::fs::read_to_string(&blueprint)?)?;
    other.capacity.objects += 1;
    std::fs::write(&other_blueprint, toml::to_string(&other)?)?;
    let expired = (changed.statement.expires.0 + 1).to_string();
    for (why, certificate, more) in [
        ("it was tampered with", &tampered, vec![]),
        ("it expired", &certificate, vec!["--at", expired.as_str()]),
        ("it was issued for another blueprint", &certificate, vec!["--blueprint", text(&other_blueprint)]),
        ("it was issued for another build", &certificate, vec!["--build", "9.9.9"]),
        ("it was issued for another cell", &certificate, vec!["--cell", "c2"]),
    ] {
        let refused = verify(certificate, &more).await?;
        ensure!(!refused.success && refused.said.contains(why), "{why}: {}", refused.said);
    }
    let report = std::fs::read_to_string(out.join("report.html"))?;
    ensure!(report.contains("<svg") && !report.contains("NaN") && !report.contains("<script"), "the report is not one");
    ensure!(report.contains("lost disk repaired at"), "the report has no repair rate");
    let same = loadtest(&["diff", text(&certificate), text(&certificate)]).await?;
    ensure!(same.success, "{}", same.said);
    Ok(Verdict::Passed)
}

/// Uses the delays of a production cell, which certification must not wait for.
async fn coded() -> anyhow::Result<Verdict> {
    let options = ClusterOptions { small: true, modest: true, ..ClusterOptions::default() };
    let declare = |dev: &mut Blueprint| {
        dev.redundancy = Redundancy::Erasure(Erasure::default());
        dev.background.grace_seconds = 4 * 60 * 60;
        dev.sizes.extent_bytes = 16 << 20;
    };
    let private = PrivateCluster::up_with(&binaries()?, options, declare).await?;
    let data = private.cluster().data();
    let out = data.join("certified");
    let ended = loadtest(&["certify", "--data", text(data), "--out", text(&out)]).await?;
    println!("{}", ended.said);
    let written = std::fs::read(out.join("certificate.json")).with_context(|| ended.said.clone())?;
    let statement = as_on_an_idle_machine(Certificate::parse(&written)?)?;
    for name in ["coded_read_bytes_per_second", "coded_chunks_reconstructed", "disk_loss_repaired_chunks"] {
        let criterion = statement.criteria.iter().find(|criterion| criterion.what == name);
        ensure!(criterion.is_some_and(|criterion| !criterion.threshold.admits(0)), "{name} is not required");
    }
    let report = std::fs::read_to_string(out.join("report.html"))?;
    ensure!(report.contains("coded data read at"), "the report has no rate for coded data");
    Ok(Verdict::Passed)
}

/// Sets each missed criterion of speed to its bound: the test checks that certification works, not that this machine is fast.
///
/// # Errors
/// When a criterion that does not depend on speed is missed.
fn as_on_an_idle_machine(certificate: Certificate) -> anyhow::Result<Statement> {
    let mut statement = certificate.statement;
    for criterion in &mut statement.criteria {
        // A rate above its bound does not depend on speed: an account got more than its limit.
        let of_speed = match criterion.threshold {
            Threshold::AtLeast(_) => criterion.what.ends_with("per_second"),
            Threshold::AtMost(_) => SLOWNESS.iter().any(|unit| criterion.what.ends_with(unit)),
        };
        ensure!(criterion.passed || of_speed, "{} of {}: {}", criterion.what, criterion.phase, criterion.found);
        let (Threshold::AtLeast(bound) | Threshold::AtMost(bound)) = criterion.threshold;
        if !criterion.passed {
            (criterion.found, criterion.passed) = (bound, true);
        }
    }
    Ok(statement)
}

async fn occupied(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let account = fleet.site.account("tenant").await?;
    bulkhead_loadtest::scenario::first_bucket(&account.target, &format!("tenant-{}", clock::stamp())).await?;
    let out = fleet.scratch().join("occupied");
    let data = fleet.cluster().data();
    let cell = account.cell.to_string();
    let ended = loadtest(&["certify", "--cell", &cell, "--data", text(data), "--out", text(&out)]).await?;
    ensure!(!ended.success && ended.said.contains("only an empty cell can be certified"), "{}", ended.said);
    let subject = CellUnderTest::local(fleet.cluster(), &account.cell).await?;
    for fault in [Fault::Kill, Fault::SlowDisk { ms: 1 }, Fault::DropChunks { drop: true }] {
        let refused = subject.fault(&subject.nodes[0], &fault).await;
        ensure!(
            refused.is_err_and(|error| format!("{error:#}").contains("is not marked")),
            "{fault:?} was not refused"
        );
    }
    ensure!(subject.statuses().await.len() == subject.nodes.len(), "a node that was not marked is gone");
    Ok(Verdict::Passed)
}

async fn lost_disk() -> anyhow::Result<Verdict> {
    let disks = Disks { count: 2, bytes: 1 << 40, bytes_per_second: 1 << 30, seek_ms: 0 };
    let options = ClusterOptions { small: true, ..ClusterOptions::default() };
    let private = PrivateCluster::up_with(&binaries()?, options, |dev| dev.hardware.disks = Some(disks)).await?;
    let site = Site::of(private)?;
    let (tenant, cell) = site.new_account("tenant").await?;
    let subject = CellUnderTest::local(&site.cluster, &cell).await?;
    let (node, unmarked) = (&subject.nodes[0].admin, &subject.nodes[1]);
    let disk = async || node.storage().await?.disks.into_iter().find(|disk| !disk.has_index).context("a second disk");
    let lose = Fault::LoseDisk { path: disk().await?.path.into() };
    let mark = async |purpose, seconds| node.mark(&Mark { purpose, seconds }).await;
    let is_refused = async |why: &str| node.fault(&lose).await.is_err_and(|error| error.to_string().contains(why));

    ensure!(is_refused("not marked for fault injection").await, "an unmarked node lost a disk");
    mark(Purpose::Test, 600).await?;
    ensure!(is_refused("not marked for certification").await, "a disk was lost outside of a certification");
    for is_killed in [false, true] {
        mark(Purpose::Certify, 600).await?;
        node.fault(&lose).await?;
        ensure!(!disk().await?.state.is_in_service(), "the lost disk is still in service");
        // A killed run leaves its mark to expire.
        if is_killed {
            mark(Purpose::Certify, 1).await?
        } else {
            node.fault(&Fault::Mend).await?
        }
        subject.wait_until_whole().await?;
    }

    mark(Purpose::Certify, 600).await?;
    bulkhead_loadtest::scenario::first_bucket(&Arc::new(tenant.at(unmarked.s3)), "tenant").await?;
    ensure!(is_refused("only an empty cell").await, "a cell with a tenant lost a disk");
    ensure!(disk().await?.state.is_in_service(), "a refused fault took the disk out");
    Ok(Verdict::Passed)
}

/// Injects faults through the admin API, as for a cell on other machines.
async fn from_afar(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let subject = CellUnderTest::local(fleet.cluster(), &"c1".parse()?).await?;
    subject.mark(TIMEOUT).await?;
    let seen = faults(&subject).await;
    subject.clean().await?;
    seen.map(|()| Verdict::Passed)
}

async fn faults(subject: &CellUnderTest) -> anyhow::Result<()> {
    let made = subject.account("afar").await?;
    let leader = subject.leader().await?;
    let other = subject.nodes.iter().find(|node| node.id != leader.id).context("a cell has more than one node")?;
    let mut session = Session::new(Arc::new(made.target.at(other.s3)), PayloadHash::Signed);
    let mut writes = async |key: &str| {
        clock::wait_until(SOON, async || {
            let put = Put::generated(&made.bucket, key, 1, 4_096);
            session.put(&put).await.required(key).is_ok()
        })
        .await
    };
    let others = subject.nodes.iter().map(|node| node.id).filter(|id| *id != leader.id).collect();
    subject.fault(&leader, &Fault::Partition { from: others }).await?;
    let led = clock::wait_until(SOON, async || {
        let statuses = subject.statuses().await;
        statuses.iter().any(|(node, status)| node.id != leader.id && status.leader == Some(node.id))
    });
    ensure!(led.await, "nobody hears node {}, and nobody else leads", leader.id);
    ensure!(writes("beside-one-that-is-cut-off").await, "no write without node {}", leader.id);
    subject.fault(&leader, &Fault::Mend).await?;
    leader.admin.ready(SOON).await?;

    let begun = clock::now();
    subject.fault(&leader, &Fault::Pause { ms: PAUSE.as_millis() as u64 }).await?;
    // The node may pause before it has answered the call.
    let has_stood = begun.elapsed() > PAUSE / 2;
    let stands_still = clock::wait_until(PAUSE, async || timeout(PAUSE / 4, leader.admin.status()).await.is_err());
    ensure!(has_stood || stands_still.await, "node {} does not stand still", leader.id);
    ensure!(writes("beside-one-that-stands-still").await, "no write while node {} stands still", leader.id);
    leader.admin.ready(SOON).await?;

    subject.fault(&leader, &Fault::ClockJump { ms: OFFSET_MS }).await?;
    ensure!(
        leader.admin.fault_status().await?.clock_offset_ms == OFFSET_MS,
        "the clock of node {} is right",
        leader.id
    );
    for key in ["one", "two", "three"] {
        ensure!(writes(key).await, "the cell does not know the time because node {} does not", leader.id);
    }
    Ok(())
}

/// Tests only the defect that does not depend on the machine's speed. docs/concepts/certification.md has the commands for the others.
async fn broken(fleet: &Fleet) -> anyhow::Result<Verdict> {
    for (broken, phase) in [("drops-chunks", "hold")] {
        let out = fleet.scratch().join(broken);
        let ended = loadtest(&["certify", "--private-cluster", "--broken", broken, "--out", text(&out)]).await?;
        ensure!(!ended.success, "a cell with {broken} was certified: {}", ended.said);
        let certificate = std::fs::read(out.join("certificate.json"));
        let certificate = certificate.with_context(|| format!("{broken}: no certificate: {}", ended.said))?;
        let certificate = Certificate::parse(&certificate)?;
        let failed: Vec<String> = certificate
            .statement
            .criteria
            .iter()
            .filter(|criterion| !criterion.passed)
            .map(|criterion| {
                format!("{} {}: {}, {}", criterion.phase, criterion.what, criterion.found, criterion.threshold)
            })
            .collect();
        println!("{broken}: {}", failed.join("; "));
        ensure!(failed.iter().any(|what| what.starts_with(phase)), "{broken} did not show in {phase}: {failed:?}");
    }
    Ok(Verdict::Passed)
}
