//! `runbooks`: injects common operational faults, one after another. `bulkhead health` must promptly report each as a
//! single kind of problem, and the steps in its runbook must resolve it.

use super::runner::{Fixture, Scenario, poll};
use crate::{
    faults::{ClusterOptions, check_disks_supported},
    limits::{FULL_DISK_TEST_DISK_BYTES, FULL_REDUNDANCY_TIMEOUT},
    service_under_test::ServiceOptions,
};
use anyhow::{Context, ensure};
use bulkhead_api::health::{HealthReport, ProblemKind};
use bulkhead_loadtest::{
    admin::AdminClient,
    certify::CellUnderTest,
    clock,
    load::{LoadAccount, Request},
};
use bulkhead_model::{
    NodeId,
    api::{
        cell::ALLOW_FAULTS,
        faults::{Fault, FaultPermit, FaultPermitPurpose},
    },
};
use clap::{Args, ValueEnum};
use std::{collections::BTreeSet, convert::Infallible, fs, path::Path, time::Duration};

/// The key and certificate that the router presents to S3 clients, in the fleet's `tls` directory.
const S3_CERTIFICATE_FILES: [&str; 2] = ["s3.key", "s3.crt"];

#[derive(Debug, Args)]
pub struct RunbooksOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Inject only these faults (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<OperationalFault>,
    /// Seconds within which `bulkhead health` must report a fault
    #[arg(long, default_value_t = 10)]
    within: u64,
}

/// A common operational fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OperationalFault {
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

impl OperationalFault {
    /// Returns the kind of problem that `bulkhead health` must report for this fault.
    fn problem_kind(self) -> ProblemKind {
        match self {
            Self::Node => ProblemKind::NodeDown,
            Self::Cell => ProblemKind::CellDown,
            Self::Router => ProblemKind::RouterDown,
            Self::ControlPlane => ProblemKind::ControlPlaneDown,
            Self::Clock => ProblemKind::ClockSkew,
            Self::Certificate => ProblemKind::CertificateExpires,
            Self::Stamp => ProblemKind::OperationStuck,
            Self::SlowDisk => ProblemKind::DiskSlow,
            Self::FullDisk => ProblemKind::DiskFull,
            Self::EmptyDisk => ProblemKind::NodeWiped,
        }
    }
}

/// Injects the faults.
///
/// # Errors
/// Fails if a fault is not reported in time, or its runbook does not resolve it.
pub async fn run(options: &RunbooksOptions) -> anyhow::Result<()> {
    let disk_support = check_disks_supported();
    let cluster_options = ClusterOptions {
        s3_tls: true,
        three_control_plane_nodes: true,
        disk_bytes: disk_support.is_ok().then_some(FULL_DISK_TEST_DISK_BYTES),
        ..ClusterOptions::small()
    };

    let faults = if options.only.is_empty() { OperationalFault::value_variants() } else { &options.only };
    let test_runbooks = async |fixture: &Fixture| {
        let tester = RunbookTester { fixture, report_timeout: Duration::from_secs(options.within) };
        for fault in faults {
            if *fault == OperationalFault::FullDisk && !fixture.cluster.data_dir().join("disks").is_dir() {
                match &disk_support {
                    Ok(()) => println!("SKIPPED: a full disk: no private cluster"),
                    Err(error) => println!("SKIPPED: a full disk: {error:#}"),
                }
                continue;
            }
            tester.test_runbook(*fault).await.with_context(|| format!("{fault:?}"))?;
        }
        anyhow::Ok(())
    };

    // A slow disk can be detected only while the cell serves requests.
    let drill = async |fixture: &mut Fixture| {
        tokio::select! {
            never = write_continuously(&fixture.account) => match never {},
            result = test_runbooks(fixture) => result,
        }
    };
    Scenario::on_any_fleet("runbooks", cluster_options, 0).run(&options.service, drill).await
}

/// Writes until cancelled. Failed writes are ignored.
async fn write_continuously(account: &LoadAccount) -> Infallible {
    const WRITE_INTERVAL: Duration = Duration::from_millis(50);
    let mut client = account.client();
    loop {
        client.send(&Request::Put { key: "key".into(), bytes: 64 << 10 }).await;
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Returns the kinds of the most severe problems. `RequestsFailing` is ignored, because it is a symptom of many faults
/// and not their cause.
fn most_severe_kinds(health: &HealthReport) -> BTreeSet<&'static str> {
    let causes = || health.problems.iter().filter(|problem| problem.kind != ProblemKind::RequestsFailing);
    let max_severity = causes().map(|problem| problem.severity).max();
    causes().filter(|problem| Some(problem.severity) == max_severity).map(|problem| problem.kind.name()).collect()
}

struct RunbookTester<'a> {
    fixture: &'a Fixture,
    report_timeout: Duration,
}

impl RunbookTester<'_> {
    /// Injects a fault, waits until it is reported, follows its runbook, and waits until it is resolved.
    async fn test_runbook(&self, fault: OperationalFault) -> anyhow::Result<()> {
        self.wait_for_health("something else is wrong", FULL_REDUNDANCY_TIMEOUT, |health| health.problems.is_empty())
            .await?;
        let started_at = clock::now();
        self.inject(fault).await.context("making it")?;

        let kind = fault.problem_kind();
        let is_reported = |health: &HealthReport| health.problems.iter().any(|problem| problem.kind == kind);
        let first_report = self.wait_for_health("it is not named", self.report_timeout, is_reported).await?;
        let detection_time = clock::now() - started_at;
        ensure!(
            most_severe_kinds(&first_report).contains(kind.name()),
            "something worse is reported: {:?}",
            first_report.problems
        );

        // A busy machine can cause a brief warning of its own, such as a slow disk.
        let is_only_problem = |health: &HealthReport| most_severe_kinds(health) == BTreeSet::from([kind.name()]);
        if !is_only_problem(&first_report) {
            println!(
                "{:<20} was first reported together with others: {:?}",
                kind.name(),
                most_severe_kinds(&first_report)
            );
            self.wait_for_health("other problems are still reported", self.report_timeout, is_only_problem).await?;
        }

        let runbook_started_at = clock::now();
        self.follow_runbook(fault).await.context("what its runbook says")?;
        self.wait_for_health("it is not over", FULL_REDUNDANCY_TIMEOUT, |health| health.problems.is_empty()).await?;

        let resolution_time = clock::now() - runbook_started_at;
        println!(
            "{:<20} named after {:>4.1} s, over {:>5.1} s after it was mended",
            kind.name(),
            detection_time.as_secs_f64(),
            resolution_time.as_secs_f64()
        );

        Ok(())
    }

    /// Polls `bulkhead health` until `condition` holds. On timeout, the error contains `failure_message` and the last
    /// response.
    async fn wait_for_health(
        &self,
        failure_message: &str,
        timeout: Duration,
        condition: impl Fn(&HealthReport) -> bool,
    ) -> anyhow::Result<HealthReport> {
        let check = async || {
            let health = self.fixture.cluster.health().await?;
            ensure!(condition(&health), "{health:?}");
            Ok(health)
        };
        poll(failure_message, timeout, check).await
    }

    /// The name of a node of the cell, as `bulkhead node list` shows it.
    fn node_name(&self, node: u64) -> String {
        format!("{}-{node}", self.fixture.cell)
    }

    async fn inject(&self, fault: OperationalFault) -> anyhow::Result<()> {
        let cluster = &self.fixture.cluster;
        match fault {
            OperationalFault::Node => cluster.stop(&self.node_name(2)).await,
            OperationalFault::Cell => cluster.kill(&[&self.node_name(2), &self.node_name(3)]).await,
            OperationalFault::Router => cluster.stop("router-1").await,
            OperationalFault::ControlPlane => cluster.stop("control-plane-3").await,
            OperationalFault::Clock => self.inject_node_fault(&Fault::ClockJump { ms: 60_000 }).await,
            OperationalFault::SlowDisk => self.inject_node_fault(&Fault::SlowDisk { ms: 200 }).await,
            OperationalFault::FullDisk => self.inject_node_fault(&Fault::FillDisk { leave_bytes: 512 << 20 }).await,
            OperationalFault::EmptyDisk => {
                let processes = self.fixture.nodes().await?;
                let name = self.node_name(2);
                let data_dir =
                    processes.iter().find(|process| process.name == name).context("it is listed")?.data_dir()?;
                cluster.stop(&name).await?;
                clear_directory(&data_dir)?;
                cluster.start(&name).await
            }
            OperationalFault::Certificate => {
                let tls_dir = cluster.data_dir().join("tls");
                let short_lived_dir = tls_dir.join("short");
                let output_dir = short_lived_dir.to_string_lossy();
                let days = "5";
                cluster.run_cli(&["tls", "authority", "--out", &output_dir, "--days", days]).await?;

                let issue_args = ["--name", "s3", "--address", "127.0.0.1", "--days", days];
                cluster
                    .run_cli(
                        &[&["tls", "issue", "--authority", &output_dir, "--out", &output_dir][..], &issue_args]
                            .concat(),
                    )
                    .await?;

                for name in S3_CERTIFICATE_FILES {
                    fs::copy(tls_dir.join(name), short_lived_dir.join(format!("{name}.good")))?;
                    fs::rename(short_lived_dir.join(name), tls_dir.join(name))?;
                }
                Ok(())
            }
            OperationalFault::Stamp => {
                fs::write(cluster.data_dir().join("cells/c9"), "a file where a directory should be")?;
                let stamp_args = ["cell", "stamp", "--name", "c9", "--blueprint", "dev", "--wait", "0"];
                cluster.run_cli(&stamp_args).await.map(|_| ())
            }
        }
    }

    async fn follow_runbook(&self, fault: OperationalFault) -> anyhow::Result<()> {
        let cluster = &self.fixture.cluster;
        match fault {
            OperationalFault::Node => cluster.start(&self.node_name(2)).await,
            OperationalFault::Cell => cluster.start_all(&[&self.node_name(2), &self.node_name(3)]).await,
            OperationalFault::Router => cluster.start("router-1").await,
            OperationalFault::ControlPlane => cluster.start("control-plane-3").await,
            OperationalFault::Clock | OperationalFault::SlowDisk | OperationalFault::FullDisk => {
                self.inject_node_fault(&Fault::ClearAll).await
            }
            OperationalFault::EmptyDisk => {
                cluster.replace_node(&self.fixture.cell, NodeId(2), FULL_REDUNDANCY_TIMEOUT).await
            }
            OperationalFault::Certificate => {
                let tls_dir = cluster.data_dir().join("tls");
                for name in S3_CERTIFICATE_FILES {
                    fs::rename(tls_dir.join(format!("short/{name}.good")), tls_dir.join(name))?;
                }
                Ok(())
            }
            OperationalFault::Stamp => Ok(fs::remove_file(cluster.data_dir().join("cells/c9"))?),
        }
    }

    /// Injects a fault into the cell's last node.
    async fn inject_node_fault(&self, fault: &Fault) -> anyhow::Result<()> {
        let cell = CellUnderTest::connect_local(&self.fixture.cluster, &self.fixture.cell).await?;
        let admin: &AdminClient = &cell.nodes.last().context("a cell has nodes")?.admin_client;
        admin.call(ALLOW_FAULTS, &FaultPermit { purpose: FaultPermitPurpose::Test, seconds: 600 }).await?;
        Ok(admin.inject_fault(fault).await?)
    }
}

/// Removes the contents of a directory. The directory itself stays, because it may be a mount point.
fn clear_directory(directory: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }
            .with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(())
}
