//! `runbooks`: makes the faults that operators meet, one after the other. `bulkhead health` must soon name each as one kind of problem, and what its runbook
//! says must end it.

use crate::{
    faults::{ClusterOptions, disks_work_here},
    limits::{LOOK, SCENARIO_DISK_BYTES, WHOLE_TIMEOUT},
    settings::{Service, Site},
};
use anyhow::{Context, ensure};
use bulkhead_api::health::{Health, Kind};
use bulkhead_loadtest::{
    admin::Admin,
    certify::CellUnderTest,
    client::{PayloadHash, Put, Session, Target, first_bucket},
    clock,
    fleet::Role,
};
use bulkhead_model::{
    CellId, NodeId,
    api::faults::{Fault, Mark, Purpose},
};
use clap::{Args, ValueEnum};
use std::{collections::BTreeSet, convert::Infallible, fs, path::Path, sync::Arc, time::Duration};

/// The files that the router shows S3 clients, below the fleet's `tls`.
const S3_CERTIFICATE: [&str; 2] = ["s3.key", "s3.crt"];

#[derive(Debug, Args)]
pub struct Runbooks {
    #[command(flatten)]
    service: Service,
    /// Inject only these faults (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Incident>,
    /// Seconds within which `bulkhead health` must report a fault
    #[arg(long, default_value_t = 10)]
    within: u64,
}

/// A fault that operators meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Incident {
    /// A node of a cell is down
    Node,
    /// Two of a cell's three nodes are down
    Cell,
    /// The router is down
    Router,
    /// A node of the control plane is down
    ControlPlane,
    /// A clock is a minute fast
    Clock,
    /// A TLS certificate expires within days
    Certificate,
    /// Stamping a cell fails
    Stamp,
    /// Disk flushes are slow
    SlowDisk,
    /// A disk is full (requires --private-cluster and root)
    FullDisk,
    /// A node has lost its data
    EmptyDisk,
}

impl Incident {
    /// The kind of problem that it must be named as.
    fn kind(self) -> Kind {
        match self {
            Self::Node => Kind::NodeDown,
            Self::Cell => Kind::CellDown,
            Self::Router => Kind::RouterDown,
            Self::ControlPlane => Kind::ControlPlaneDown,
            Self::Clock => Kind::ClockApart,
            Self::Certificate => Kind::CertificateExpires,
            Self::Stamp => Kind::OperationStuck,
            Self::SlowDisk => Kind::DiskSlow,
            Self::FullDisk => Kind::DiskFull,
            Self::EmptyDisk => Kind::NodeWiped,
        }
    }
}

/// Makes the faults.
///
/// # Errors
/// When one is not named in time, or what its runbook says does not end it.
pub async fn run(options: &Runbooks) -> anyhow::Result<()> {
    let disks = disks_work_here();
    let ground = ClusterOptions {
        small: true,
        s3_tls: true,
        three_control_planes: true,
        disk_bytes: disks.is_ok().then_some(SCENARIO_DISK_BYTES),
        ..ClusterOptions::default()
    };
    let site = options.service.open_with(ground).await?;
    let has_disks = site.cluster.data().join("disks").is_dir();
    let (target, cell) = site.new_account("runbooks").await?;
    first_bucket(&target, "runbooks").await?;
    let scene = Scene { site: &site, cell, within: Duration::from_secs(options.within) };
    let all = if options.only.is_empty() { Incident::value_variants() } else { &options.only };
    let played = async {
        for incident in all {
            if *incident == Incident::FullDisk && !has_disks {
                let why =
                    disks.as_ref().err().map_or_else(|| "no private cluster".to_owned(), |error| format!("{error:#}"));
                println!("SKIPPED: a full disk: {why}");
                continue;
            }
            scene.play(*incident).await.with_context(|| format!("{incident:?}"))?;
        }
        anyhow::Ok(())
    };
    // How fast a disk is shows only while the cell works.
    let played = tokio::select! {
        broken = writes(&target) => broken.map(|never| match never {}),
        played = played => played,
    };
    if played.is_err() {
        eprintln!("{}", site.logs());
    }
    played
}

/// Writes until cancelled. Writes that fail meanwhile are no matter.
async fn writes(target: &Arc<Target>) -> anyhow::Result<Infallible> {
    const BETWEEN: Duration = Duration::from_millis(50);
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned);
    for version in 1.. {
        let put = Put::generated("runbooks", "key", version, 64 << 10);
        session.put(&put).await;
        tokio::time::sleep(BETWEEN).await;
    }
    anyhow::bail!("there are more versions")
}

/// The kinds of the most severe problems. Failing requests are a symptom of many incidents, and not their cause.
fn worst(health: &Health) -> BTreeSet<&'static str> {
    let causes = || health.problems.iter().filter(|problem| problem.kind != Kind::RequestsFail);
    let worst = causes().map(|problem| problem.severity).max();
    causes().filter(|problem| Some(problem.severity) == worst).map(|problem| problem.kind.name()).collect()
}

struct Scene<'a> {
    site: &'a Site,
    cell: CellId,
    within: Duration,
}

impl Scene<'_> {
    /// Makes a fault, waits until it is named, does what its runbook says, and waits until it is over.
    async fn play(&self, incident: Incident) -> anyhow::Result<()> {
        self.until("something else is wrong", WHOLE_TIMEOUT, |health| health.problems.is_empty()).await?;
        let begun = clock::now();
        self.make(incident).await.context("making it")?;
        let kind = incident.kind();
        let names = |health: &Health| health.problems.iter().any(|problem| problem.kind == kind);
        let named = self.until("it is not named", self.within, names).await?;
        let took = clock::now() - begun;
        ensure!(worst(&named).contains(kind.name()), "something worse is reported: {:?}", named.problems);
        // A busy machine can cause a brief warning of its own, such as a slow disk.
        let is_alone = |health: &Health| worst(health) == BTreeSet::from([kind.name()]);
        if !is_alone(&named) {
            println!("{:<20} was first reported together with others: {:?}", kind.name(), worst(&named));
            self.until("other problems are still reported", self.within, is_alone).await?;
        }
        let mended = clock::now();
        self.mend(incident).await.context("what its runbook says")?;
        self.until("it is not over", WHOLE_TIMEOUT, |health| health.problems.is_empty()).await?;
        let over = clock::now() - mended;
        println!(
            "{:<20} named after {:>4.1} s, over {:>5.1} s after it was mended",
            kind.name(),
            took.as_secs_f64(),
            over.as_secs_f64()
        );
        Ok(())
    }

    /// Waits for an answer of `bulkhead health`. Fails with the last one.
    async fn until(&self, else_: &str, patience: Duration, is_so: impl Fn(&Health) -> bool) -> anyhow::Result<Health> {
        let deadline = clock::now() + patience;
        loop {
            let health = self.site.cluster.health().await;
            match health {
                Ok(health) if is_so(&health) => return Ok(health),
                health if clock::now() >= deadline => anyhow::bail!("{else_} after {patience:?}: {health:?}"),
                Ok(_) | Err(_) => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// The name of a node of the cell, as `bulkhead node list` shows it.
    fn name(&self, node: u64) -> String {
        format!("{}-{node}", self.cell)
    }

    async fn make(&self, incident: Incident) -> anyhow::Result<()> {
        let cluster = &self.site.cluster;
        match incident {
            Incident::Node => cluster.stop(&self.name(2)).await,
            Incident::Cell => cluster.kill(&[&self.name(2), &self.name(3)]).await,
            Incident::Router => cluster.stop("router-1").await,
            Incident::ControlPlane => cluster.stop("control-plane-3").await,
            Incident::Clock => self.inject(&Fault::ClockJump { ms: 60_000 }).await,
            Incident::SlowDisk => self.inject(&Fault::SlowDisk { ms: 200 }).await,
            Incident::FullDisk => self.inject(&Fault::FillDisk { leave_bytes: 512 << 20 }).await,
            Incident::EmptyDisk => {
                let rows = cluster.of(Role::Cell, Some(&self.cell)).await?;
                let name = self.name(2);
                let data = rows.iter().find(|row| row.name == name).context("it is listed")?.data()?;
                cluster.stop(&name).await?;
                empty(&data)?;
                cluster.start(&name).await
            }
            Incident::Certificate => {
                let tls = cluster.data().join("tls");
                let short = tls.join("short");
                let out = short.to_string_lossy();
                let days = "5";
                cluster.command(&["tls", "authority", "--out", &out, "--days", days]).await?;
                let names = ["--name", "s3", "--address", "127.0.0.1", "--days", days];
                cluster.command(&[&["tls", "issue", "--authority", &out, "--out", &out][..], &names].concat()).await?;
                for name in S3_CERTIFICATE {
                    fs::copy(tls.join(name), short.join(format!("{name}.good")))?;
                    fs::rename(short.join(name), tls.join(name))?;
                }
                Ok(())
            }
            Incident::Stamp => {
                fs::write(cluster.data().join("cells/c9"), "a file where a directory should be")?;
                let stamp = ["cell", "stamp", "--name", "c9", "--blueprint", "dev", "--wait", "0"];
                cluster.command(&stamp).await.map(|_| ())
            }
        }
    }

    async fn mend(&self, incident: Incident) -> anyhow::Result<()> {
        let cluster = &self.site.cluster;
        match incident {
            Incident::Node => cluster.start(&self.name(2)).await,
            Incident::Cell => cluster.start_all(&[&self.name(2), &self.name(3)]).await,
            Incident::Router => cluster.start("router-1").await,
            Incident::ControlPlane => cluster.start("control-plane-3").await,
            Incident::Clock | Incident::SlowDisk | Incident::FullDisk => self.inject(&Fault::Mend).await,
            Incident::EmptyDisk => cluster.replace(&self.cell, NodeId(2), WHOLE_TIMEOUT).await,
            Incident::Certificate => {
                let tls = cluster.data().join("tls");
                for name in S3_CERTIFICATE {
                    fs::rename(tls.join(format!("short/{name}.good")), tls.join(name))?;
                }
                Ok(())
            }
            Incident::Stamp => Ok(fs::remove_file(cluster.data().join("cells/c9"))?),
        }
    }

    /// Injects a fault into the cell's last node.
    async fn inject(&self, fault: &Fault) -> anyhow::Result<()> {
        let cell = CellUnderTest::local(&self.site.cluster, &self.cell).await?;
        let admin: &Admin = &cell.nodes.last().context("a cell has nodes")?.admin;
        admin.mark(&Mark { purpose: Purpose::Test, seconds: 600 }).await?;
        Ok(admin.fault(fault).await?)
    }
}

/// Removes what a directory has. It may be a mounted disk, which stays.
fn empty(directory: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }
            .with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(())
}
