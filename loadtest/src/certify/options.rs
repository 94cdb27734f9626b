//! The options of `certify`.

use super::{
    PhaseTrace, reference,
    subject::{CellUnderTest, Elsewhere},
};
use crate::{
    fleet::{Cluster, TemporaryFleet, binaries},
    limits::{CLUSTER_FREE_BYTES, FILLING_MAX},
    load::Mode,
    tls::TlsOptions,
};
use anyhow::Context as _;
use bulkhead_model::{CellId, api::faults::Fault, certification::Profile};
use clap::{Args, ValueEnum};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// The delay added to every flush with `--broken slow-fsync`, in milliseconds.
const SLOW_FLUSH_MS: u64 = 200;

#[derive(Debug, Args)]
pub struct Certify {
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
    #[arg(long = "node", value_name = "S3,ADMIN", value_parser = places, requires_all = ["admin_token_file", "blueprint"])]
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
    /// Time limit in seconds for filling the cell with objects; 0 skips this step [default: 600 with --profile full, 0 with quick]
    #[arg(long, value_name = "SECONDS")]
    fill_seconds: Option<u64>,
    /// Directory for certificate.json, report.html and trace.json
    #[arg(long, default_value = "certification")]
    pub(super) out: PathBuf,
    /// File containing the signing key, created if missing [default: DATA/certify.key, or OUT/certify.key with --private-cluster]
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
    pub(super) progress: Mode,
    /// Inject a defect into the temporary fleet to check that certification fails
    #[arg(long, value_enum, requires = "private_cluster")]
    broken: Option<Broken>,
}

/// A defect that must make certification fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Broken {
    /// No admission control and no account limits.
    NoAdmission,
    /// Every flush on every node takes 200 ms longer.
    SlowFsync,
    /// One node acknowledges chunks without storing them.
    DropsChunks,
    /// All accounts share one queue. Only the full profile detects this.
    UnfairQueue,
}

/// The command-line form of [`Profile`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum ProfileName {
    #[default]
    Quick,
    Full,
}

/// The cell under test, and its private cluster if it has one.
pub struct Site {
    pub subject: CellUnderTest,
    private: Option<TemporaryFleet>,
}

impl Site {
    /// The last lines of each log of the private cluster.
    pub fn logs(&self) -> String {
        self.private.as_ref().map(TemporaryFleet::logs).unwrap_or_default()
    }
}

impl Certify {
    /// Connects to the cell, or starts a private cluster.
    ///
    /// # Errors
    /// When the cell does not exist or does not answer.
    pub(super) async fn open(&self) -> anyhow::Result<Site> {
        if self.private_cluster {
            let mut blueprint = TemporaryFleet::blueprint()?;
            blueprint.isolation.enabled = self.broken != Some(Broken::NoAdmission);

            let binaries = binaries()?;
            let directory = TemporaryFleet::create_directory(&binaries, CLUSTER_FREE_BYTES)?;
            let private = TemporaryFleet::start(&binaries, directory, &blueprint, &[]).await?;
            let subject = CellUnderTest::local(private.cluster(), &self.cell).await?;
            return Ok(Site { subject, private: Some(private) });
        }
        let subject = match (&self.admin_token_file, &self.blueprint) {
            (Some(admin_token_file), Some(blueprint)) if !self.nodes.is_empty() => {
                let at = Elsewhere {
                    cell: self.cell.clone(),
                    nodes: self.nodes.clone(),
                    admin_token_file: admin_token_file.clone(),
                    blueprint: blueprint.clone(),
                    tls: self.tls.files(),
                };
                CellUnderTest::elsewhere(&at).await?
            }
            _ => CellUnderTest::local(&self.fleet()?, &self.cell).await?,
        };
        Ok(Site { subject, private: None })
    }

    fn fleet(&self) -> anyhow::Result<Cluster> {
        Ok(Cluster::new(binaries()?.join("bulkhead"), self.data.clone()))
    }

    pub(super) fn profile(&self) -> Profile {
        match self.profile {
            ProfileName::Quick => Profile::Quick,
            ProfileName::Full => Profile::Full,
        }
    }

    /// How long the cell is filled with real objects at most. Zero does not fill it.
    pub(super) fn filling(&self) -> Duration {
        let default = match self.profile() {
            Profile::Quick => Duration::ZERO,
            Profile::Full => FILLING_MAX,
        };
        self.fill_seconds.map_or(default, Duration::from_secs)
    }

    pub(super) fn signing_key(&self) -> PathBuf {
        match &self.signing_key {
            Some(file) => file.clone(),
            // The data directory of a private cluster is deleted with it.
            None if self.private_cluster => self.out.join("certify.key"),
            None => self.data.join("certify.key"),
        }
    }

    /// Injects the defect that `--broken` names.
    ///
    /// # Errors
    /// When a node refuses.
    pub(super) async fn break_it(&self, subject: &CellUnderTest) -> anyhow::Result<()> {
        match self.broken {
            // `open` has started the cell without admission control.
            None | Some(Broken::NoAdmission) => Ok(()),
            Some(Broken::SlowFsync) => {
                for node in &subject.nodes {
                    subject.fault(node, &Fault::SlowDisk { ms: SLOW_FLUSH_MS }).await?;
                }
                Ok(())
            }
            Some(Broken::DropsChunks) => {
                let node = subject.nodes.last().context("a cell has nodes")?;
                subject.fault(node, &Fault::DropChunks { drop: true }).await
            }
            Some(Broken::UnfairQueue) => {
                for node in &subject.nodes {
                    subject.fault(node, &Fault::UnfairQueue { unfair: true }).await?;
                }
                Ok(())
            }
        }
    }

    /// Compares the figures with those of the reference, if one is given.
    ///
    /// # Errors
    /// When the certificate cannot be read, or the reference cell cannot be measured.
    pub(super) async fn compare(&self, subject: &CellUnderTest, phases: &mut [PhaseTrace]) -> anyhow::Result<()> {
        if let Some(file) = &self.reference {
            reference::certificate(file, subject, phases)?;
        }
        if let Some(cell) = &self.reference_cell {
            let other = CellUnderTest::local(&self.fleet()?, cell).await?;
            reference::cell(subject, &other, self.profile(), phases).await?;
        }
        Ok(())
    }
}

fn places(text: &str) -> Result<(SocketAddr, SocketAddr), String> {
    let malformed = || format!("{text:?} is not S3,ADMIN: two addresses separated by a comma");
    let (s3, admin) = text.split_once(',').ok_or_else(malformed)?;
    let parse = |address: &str| address.trim().replacen("localhost:", "127.0.0.1:", 1).parse().map_err(|_| malformed());
    Ok((parse(s3)?, parse(admin)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_by_its_two_addresses() {
        let found = places("127.0.0.1:9001, 127.0.0.1:9002").expect("two");
        assert_eq!((found.0.port(), found.1.port()), (9001, 9002));
        assert!(places("127.0.0.1:9001").is_err() && places("a,b").is_err());
    }
}
