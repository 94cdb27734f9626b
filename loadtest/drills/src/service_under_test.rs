//! Finds the endpoint and account of the service under test in the options, the environment, or the file that
//! `bulkhead dev up` writes. Alternatively, starts a private cluster: a temporary local fleet for this run.

use crate::{
    faults::{ClusterOptions, PrivateCluster},
    limits::PLACEMENT_ATTEMPTS_MAX,
};
use anyhow::Context;
use bulkhead_loadtest::{
    client::{Credentials, S3Target},
    clock,
    fleet::{LocalCluster, binaries_dir},
    load::LoadAccount,
};
use bulkhead_model::{AccountId, CellId};
use clap::Args;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Options that select the S3 endpoint, the account and the local cluster.
#[derive(Debug, Clone, Args)]
pub struct ServiceOptions {
    /// The router's endpoint, for example http://127.0.0.1:9000 [default: from DATA/dev.env]
    #[arg(long, env = "AWS_ENDPOINT_URL")]
    endpoint: Option<String>,
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key_id: Option<String>,
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret_access_key: Option<String>,
    #[arg(long, env = "AWS_REGION")]
    region: Option<String>,
    /// Data directory of the local fleet
    #[arg(long, env = "BULKHEAD_DATA", default_value = ".bulkhead")]
    data: PathBuf,
    /// Start a temporary fleet for this run, ignoring the other connection options
    #[arg(long)]
    private_cluster: bool,
}

/// The service under test.
#[derive(Debug)]
pub struct ServiceUnderTest {
    /// The router's address, with the account's credentials.
    pub target: Arc<S3Target>,
    /// The local cluster. It has no processes if the service runs elsewhere.
    pub cluster: LocalCluster,
    /// The temporary local fleet, if this run started one. It is stopped when dropped.
    private_cluster: Option<PrivateCluster>,
}

/// An account created for a run.
#[derive(Debug)]
pub struct NewAccount {
    pub id: AccountId,
    /// The router's address, with this account's credentials.
    pub target: Arc<S3Target>,
    /// The cell in which it was placed.
    pub cell: CellId,
}

/// An account created for a run, with a bucket.
#[derive(Debug)]
pub struct Tenant {
    pub id: AccountId,
    pub cell: CellId,
    pub account: LoadAccount,
}

impl ServiceOptions {
    /// Finds the service, or starts a private cluster.
    ///
    /// # Errors
    /// Reports a missing setting and where it was looked for.
    pub async fn connect_or_start(&self) -> anyhow::Result<ServiceUnderTest> {
        self.connect_or_start_with(ClusterOptions::default()).await
    }

    /// Like [`Self::connect_or_start`], but a private cluster is started with the given options.
    ///
    /// # Errors
    /// See [`Self::connect_or_start`].
    pub async fn connect_or_start_with(&self, cluster_options: ClusterOptions) -> anyhow::Result<ServiceUnderTest> {
        let binaries = binaries_dir()?;
        if self.private_cluster {
            return ServiceUnderTest::from_private_cluster(PrivateCluster::start(&binaries, cluster_options).await?);
        }
        let target = read_target(&self.data.join("dev.env"), self.explicit_settings())?;
        let cluster = LocalCluster::new(binaries.join("bulkhead"), self.data.clone());
        Ok(ServiceUnderTest { target, cluster, private_cluster: None })
    }

    /// Starts a private cluster with the given options.
    ///
    /// # Errors
    /// Fails without `--private-cluster`, or if the cluster does not start.
    pub async fn start_private_cluster(&self, cluster_options: ClusterOptions) -> anyhow::Result<ServiceUnderTest> {
        anyhow::ensure!(self.private_cluster, "this test needs its own cluster: add --private-cluster");
        ServiceUnderTest::from_private_cluster(PrivateCluster::start(&binaries_dir()?, cluster_options).await?)
    }

    fn explicit_settings(&self) -> BTreeMap<String, String> {
        let options = [
            ("AWS_ENDPOINT_URL", &self.endpoint),
            ("AWS_ACCESS_KEY_ID", &self.access_key_id),
            ("AWS_SECRET_ACCESS_KEY", &self.secret_access_key),
            ("AWS_REGION", &self.region),
        ];
        let explicit_settings = options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)));
        explicit_settings.collect()
    }
}

impl ServiceUnderTest {
    /// Uses a private cluster, with its first account, as the service under test.
    ///
    /// # Errors
    /// Fails if the cluster's settings cannot be read.
    pub fn from_private_cluster(private_cluster: PrivateCluster) -> anyhow::Result<Self> {
        Ok(Self {
            target: read_dev_env(&private_cluster.fleet().data_dir().join("dev.env"))?,
            cluster: private_cluster.fleet().cluster().clone(),
            private_cluster: Some(private_cluster),
        })
    }

    /// Creates an account without a bucket. Requires a local cluster with a control plane.
    pub async fn create_account(&self, name: &str) -> anyhow::Result<NewAccount> {
        let account = self.cluster.create_account(&format!("{name}-{}", clock::unix_millis())).await?;
        let credentials = Credentials {
            access_key_id: account.access_key_id.to_string(),
            secret_access_key: account.secret_access_key,
            region: self.target.credentials().region.clone(),
        };
        let target = Arc::new(self.target.with_credentials(credentials));
        Ok(NewAccount { id: account.account_id, target, cell: account.cell })
    }

    /// Creates an account with a bucket, in any cell.
    pub async fn create_tenant(&self, name: &str) -> anyhow::Result<Tenant> {
        self.create_tenant_in(name, |_| true).await
    }

    /// Creates accounts until the control plane places one in a suitable cell, and gives that account a bucket.
    pub async fn create_tenant_in(&self, name: &str, is_suitable: impl Fn(&CellId) -> bool) -> anyhow::Result<Tenant> {
        for _ in 0..PLACEMENT_ATTEMPTS_MAX {
            let NewAccount { id, target, cell } = self.create_account(name).await?;
            if is_suitable(&cell) {
                return Ok(Tenant { id, cell, account: LoadAccount::with_new_bucket(&target, name).await? });
            }
        }
        anyhow::bail!("none of {PLACEMENT_ATTEMPTS_MAX} accounts for {name} was placed in the required cell")
    }

    /// The private cluster. Fails if the service does not run on one.
    pub fn private_cluster(&mut self) -> anyhow::Result<&mut PrivateCluster> {
        self.private_cluster.as_mut().context("there is no private cluster")
    }

    /// The last lines of all logs of a private cluster, for failure reports.
    pub fn log_tails(&self) -> String {
        self.private_cluster.as_ref().map(|private_cluster| private_cluster.fleet().log_tails()).unwrap_or_default()
    }
}

/// Reads the endpoint and account from a file such as `dev.env`.
///
/// # Errors
/// Fails if a setting is missing.
pub fn read_dev_env(file: &Path) -> anyhow::Result<Arc<S3Target>> {
    read_target(file, BTreeMap::new())
}

/// Uses the settings from the command line, and `file` for the missing ones.
fn read_target(file: &Path, explicit_settings: BTreeMap<String, String>) -> anyhow::Result<Arc<S3Target>> {
    let mut settings = read_assignments(file);
    settings.extend(explicit_settings);
    let setting = |name: &str| {
        let file = file.display();
        settings
            .get(name)
            .cloned()
            .with_context(|| format!("{name} is neither given nor in {file}; start a cluster with `make up`"))
    };

    let credentials = Credentials {
        access_key_id: setting("AWS_ACCESS_KEY_ID")?,
        secret_access_key: setting("AWS_SECRET_ACCESS_KEY")?,
        region: setting("AWS_REGION").unwrap_or_else(|_| "us-east-1".to_owned()),
    };
    Ok(Arc::new(S3Target::new(&setting("AWS_ENDPOINT_URL")?, credentials)?))
}

/// Reads shell assignments: `NAME=value` or `export NAME=value`, with or without quotes. A missing file counts as
/// empty.
fn read_assignments(file: &Path) -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    bulkhead_model::text::without_bom(&text).lines().filter_map(parse_assignment).collect()
}

fn parse_assignment(line: &str) -> Option<(String, String)> {
    let line = line.trim();
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let value = value.trim_matches(['"', '\'']);
    (!name.starts_with('#')).then(|| (name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_assignments_are_read_with_and_without_export_and_quotes() {
        let read = |line| parse_assignment(line).map(|(name, value)| format!("{name}:{value}"));
        assert_eq!(read("export A=b").as_deref(), Some("A:b"));
        assert_eq!(read("A='http://x:1/?a=b'").as_deref(), Some("A:http://x:1/?a=b"));
        assert_eq!(read("# A=b"), None);
        assert_eq!(read(""), None);
    }
}
