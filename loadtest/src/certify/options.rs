//! The options of `certify`.

use super::{
    PhaseTrace,
    cell_under_test::{CellUnderTest, RemoteCell},
    reference,
};
use crate::{
    fleet::{LocalCluster, TemporaryFleet, binaries_dir},
    limits::{FILL_DURATION_MAX, TEMPORARY_FLEET_FREE_BYTES_MIN},
    load::ProgressMode,
    tls::TlsOptions,
};
use anyhow::Context as _;
use bulkhead_model::{CellId, api::faults::Fault, certification::CertificationProfile};
use clap::{Args, ValueEnum};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// The delay added to every flush with `--broken slow-fsync`, in milliseconds.
const SLOW_FLUSH_MS: u64 = 200;

#[derive(Debug, Args)]
pub struct CertifyArgs {
    /// Name of the cell to certify
    #[arg(long, default_value = "c1")]
    cell: CellId,
    /// Data directory of the local fleet that the cell belongs to
    #[arg(long, env = "BULKHEAD_DATA", default_value = ".bulkhead")]
    data: PathBuf,
    /// Start a temporary fleet for this run
    #[arg(long, conflicts_with = "nodes")]
    private_cluster: bool,
    /// S3 and admin addresses of a node, for a cell outside the local fleet; repeat for each node
    #[arg(long = "node", value_name = "S3,ADMIN", value_parser = parse_node_addresses, requires_all = ["admin_token_file", "blueprint"])]
    nodes: Vec<(SocketAddr, SocketAddr)>,
    /// File containing the token for the nodes' admin API; required with --node
    #[arg(long)]
    admin_token_file: Option<PathBuf>,
    /// Blueprint file of the cell; required with --node
    #[arg(long)]
    blueprint: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsOptions,
    /// Test length: each phase takes seconds with quick, and up to minutes with full
    #[arg(long, value_enum, default_value_t)]
    profile: ProfileName,
    /// Time limit in seconds for filling the cell with objects; 0 skips this step [default: 600 with --profile full, 0
    /// with quick]
    #[arg(long, value_name = "SECONDS")]
    fill_seconds: Option<u64>,
    /// Directory for certificate.json, report.html and trace.json
    #[arg(long, default_value = "certification")]
    pub(super) out: PathBuf,
    /// File containing the signing key, created if missing [default: DATA/certify.key, or OUT/certify.key with
    /// --private-cluster]
    #[arg(long, env = "BULKHEAD_CERTIFY_KEY")]
    signing_key: Option<PathBuf>,
    /// Reference certificate; results must be within the blueprint's band_percent of it
    #[arg(long)]
    reference: Option<PathBuf>,
    /// Another empty cell in the same fleet to compare with; the two are measured alternately
    #[arg(long)]
    reference_cell: Option<CellId>,
    /// Progress format on standard error
    #[arg(long, value_enum, default_value_t)]
    pub(super) progress: ProgressMode,
    /// Inject a defect into the temporary fleet to check that certification fails
    #[arg(long, value_enum, requires = "private_cluster")]
    broken: Option<InjectedDefect>,
}

/// A defect that must make certification fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InjectedDefect {
    /// No admission control and no account limits.
    NoAdmission,
    /// Every flush on every node takes 200 ms longer.
    SlowFsync,
    /// One node acknowledges chunks without storing them.
    DropsChunks,
    /// All accounts share one queue. Only the full profile detects this.
    UnfairQueue,
}

/// The command-line form of [`CertificationProfile`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum ProfileName {
    #[default]
    Quick,
    Full,
}

/// The cell under test, and the temporary fleet that it belongs to if `--private-cluster` was given.
pub struct TestEnvironment {
    pub tested_cell: CellUnderTest,
    temporary_fleet: Option<TemporaryFleet>,
}

impl TestEnvironment {
    /// Returns the last lines of each log of the temporary fleet, if there is one.
    pub fn log_tails(&self) -> String {
        self.temporary_fleet.as_ref().map(TemporaryFleet::log_tails).unwrap_or_default()
    }
}

impl CertifyArgs {
    /// Connects to the cell, or starts a temporary fleet.
    ///
    /// # Errors
    /// Fails if the cell does not exist or does not respond.
    pub(super) async fn open_test_environment(&self) -> anyhow::Result<TestEnvironment> {
        if self.private_cluster {
            let mut blueprint = TemporaryFleet::blueprint()?;
            blueprint.isolation.enabled = self.broken != Some(InjectedDefect::NoAdmission);

            let binaries = binaries_dir()?;
            let directory = TemporaryFleet::create_directory(&binaries, TEMPORARY_FLEET_FREE_BYTES_MIN)?;
            let temporary_fleet = TemporaryFleet::start(&binaries, directory, &blueprint, &[]).await?;
            let tested_cell = CellUnderTest::connect_local(temporary_fleet.cluster(), &self.cell).await?;
            return Ok(TestEnvironment { tested_cell, temporary_fleet: Some(temporary_fleet) });
        }

        let tested_cell = match (&self.admin_token_file, &self.blueprint) {
            (Some(admin_token_file), Some(blueprint)) if !self.nodes.is_empty() => {
                let remote_cell = RemoteCell {
                    cell: self.cell.clone(),
                    nodes: self.nodes.clone(),
                    admin_token_file: admin_token_file.clone(),
                    blueprint: blueprint.clone(),
                    tls: self.tls.files(),
                };
                CellUnderTest::connect_remote(&remote_cell).await?
            }
            _ => CellUnderTest::connect_local(&self.local_cluster()?, &self.cell).await?,
        };

        Ok(TestEnvironment { tested_cell, temporary_fleet: None })
    }

    fn local_cluster(&self) -> anyhow::Result<LocalCluster> {
        Ok(LocalCluster::new(binaries_dir()?.join("bulkhead"), self.data.clone()))
    }

    pub(super) fn profile(&self) -> CertificationProfile {
        match self.profile {
            ProfileName::Quick => CertificationProfile::Quick,
            ProfileName::Full => CertificationProfile::Full,
        }
    }

    /// Returns the time limit for filling the cell with real objects. Zero skips the fill.
    pub(super) fn fill_time_limit(&self) -> Duration {
        let default = match self.profile() {
            CertificationProfile::Quick => Duration::ZERO,
            CertificationProfile::Full => FILL_DURATION_MAX,
        };
        self.fill_seconds.map_or(default, Duration::from_secs)
    }

    pub(super) fn signing_key_path(&self) -> PathBuf {
        match &self.signing_key {
            Some(file) => file.clone(),
            // Keep the key with the results, because the data directory of a temporary fleet is deleted.
            None if self.private_cluster => self.out.join("certify.key"),
            None => self.data.join("certify.key"),
        }
    }

    /// Injects the defect selected by `--broken`.
    ///
    /// # Errors
    /// Fails if a node rejects the fault.
    pub(super) async fn inject_defect(&self, tested_cell: &CellUnderTest) -> anyhow::Result<()> {
        match self.broken {
            // `open_test_environment` has started the cell without admission control.
            None | Some(InjectedDefect::NoAdmission) => Ok(()),
            Some(InjectedDefect::SlowFsync) => {
                for node in &tested_cell.nodes {
                    tested_cell.inject_fault(node, &Fault::SlowDisk { ms: SLOW_FLUSH_MS }).await?;
                }
                Ok(())
            }
            Some(InjectedDefect::DropsChunks) => {
                let node = tested_cell.nodes.last().context("a cell has nodes")?;
                tested_cell.inject_fault(node, &Fault::DropChunks { drop: true }).await
            }
            Some(InjectedDefect::UnfairQueue) => {
                for node in &tested_cell.nodes {
                    tested_cell.inject_fault(node, &Fault::UnfairQueue { unfair: true }).await?;
                }
                Ok(())
            }
        }
    }

    /// Compares the stats with those of the reference certificate and the reference cell, if they are given.
    ///
    /// # Errors
    /// Fails if the certificate cannot be read, or the reference cell cannot be measured.
    pub(super) async fn compare_with_reference(
        &self,
        tested_cell: &CellUnderTest,
        phases: &mut [PhaseTrace],
    ) -> anyhow::Result<()> {
        if let Some(file) = &self.reference {
            reference::compare_with_certificate(file, tested_cell, phases)?;
        }
        if let Some(cell) = &self.reference_cell {
            let reference_cell = CellUnderTest::connect_local(&self.local_cluster()?, cell).await?;
            reference::compare_with_cell(tested_cell, &reference_cell, self.profile(), phases).await?;
        }
        Ok(())
    }
}

fn parse_node_addresses(text: &str) -> Result<(SocketAddr, SocketAddr), String> {
    let malformed = || format!("{text:?} is not S3,ADMIN: two addresses separated by a comma");
    let (s3, admin) = text.split_once(',').ok_or_else(malformed)?;
    let parse = |address: &str| address.trim().replacen("localhost:", "127.0.0.1:", 1).parse().map_err(|_| malformed());
    Ok((parse(s3)?, parse(admin)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_argument_requires_s3_and_admin_addresses() {
        let addresses = parse_node_addresses("127.0.0.1:9001, 127.0.0.1:9002").expect("both addresses are valid");
        assert_eq!((addresses.0.port(), addresses.1.port()), (9001, 9002));
        assert!(parse_node_addresses("127.0.0.1:9001").is_err() && parse_node_addresses("a,b").is_err());
    }
}
