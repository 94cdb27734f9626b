//! A provisioner's part in rollouts. The rollout's record says which build each process is to run, and which one may be restarted for it.

use super::ProvisionError;
use crate::{directory::record::rollout::BuildRollout, domain::build_rollout::Process};
use async_trait::async_trait;
use std::path::PathBuf;

#[async_trait]
pub trait Programs: Send + Sync {
    /// The directory of this machine that has `builds/`.
    fn home(&self) -> PathBuf;

    /// Whether this process has run for so long that it has heard of every machine that reports.
    fn has_listened(&self) -> bool;

    /// All nodes, routers and control planes, without what only they know: whether they are ready. `build` is that of the rollout.
    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError>;

    /// Carries out what the record says. Called in every pass.
    async fn follow(&self, rollout: &BuildRollout) -> Result<(), ProvisionError>;
}
