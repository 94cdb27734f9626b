//! The private cluster that a group of tests shares.

use anyhow::Context as _;
use bulkhead_loadtest::{
    client::Target,
    faults::{Cluster, ClusterOptions, PrivateCluster, Role, binaries},
    settings::Site,
};
use bulkhead_model::CellId;
use std::{path::Path, sync::Arc};
use tempfile::TempDir;

/// Whether clients connect to a cell endpoint instead of the router.
pub fn uses_cell_endpoint() -> bool {
    std::env::var("CELL_ENDPOINT").is_ok_and(|value| value == "1")
}

/// A running cluster, and a directory for test files.
pub struct Fleet {
    pub site: Site,
    scratch: TempDir,
}

impl Fleet {
    /// Starts a cluster.
    pub async fn start(ground: ClusterOptions) -> anyhow::Result<Self> {
        let private = PrivateCluster::up_on(&binaries()?, ground).await?;
        let mut site = Site::of(private)?;
        if uses_cell_endpoint() {
            let account = site.cluster.command(&["--json", "account", "show", "dev"]).await?;
            let mut account: serde_json::Value = serde_json::from_str(&account)?;
            let cell: CellId = serde_json::from_value(account["cell"].take())?;
            let nodes = site.cluster.of(Role::Cell, Some(&cell)).await?;
            let address = nodes.last().context("the account's cell has no nodes")?.address("endpoint")?;
            site.target = Arc::new(site.target.at(address));
        }
        Ok(Self { site, scratch: tempfile::tempdir()? })
    }

    /// The endpoint for clients, with the credentials of the cluster's first account.
    pub fn target(&self) -> &Arc<Target> {
        &self.site.target
    }

    /// The cluster's processes.
    pub fn cluster(&self) -> &Cluster {
        &self.site.cluster
    }

    /// A directory for test files, deleted at the end.
    pub fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// The last lines of every log.
    pub fn logs(&self) -> String {
        self.site.logs()
    }
}
