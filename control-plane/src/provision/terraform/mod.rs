//! The Terraform provisioner: creates a machine for each node of a cell. Each cell has its own Terraform state.
//!
//! The desired machines are derived from the cell's record, so running Terraform is idempotent. Runs that are in
//! progress are tracked in memory only. After a crash of the control plane they start again, and wait for any surviving
//! Terraform process to release its lock.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod command;
mod machines;
mod nodes;
pub mod supervisors;

pub use command::TerraformError;

use super::blueprints::BlueprintStore;
use crate::limits::TERRAFORM_RETRY_PAUSE;
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, NodeId};
use bulkhead_service::Env;
use machines::DesiredMachines;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::Arc,
};
use tokio::time::Instant;

/// Creates a machine for each node of a cell with a Terraform module, as an alternative to `[provision.local]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TerraformConfig {
    /// Directory containing one subdirectory per cell.
    pub dir: PathBuf,
    /// Directory containing `bulkhead-loadtest`, which certifies cells.
    pub binaries: PathBuf,
    /// Default region for new cells.
    pub region: String,
    /// Directory containing the Terraform modules. Each cell gets a copy, so that later changes do not affect it.
    pub modules: PathBuf,
    /// The path of a cell's root module below `modules`.
    #[serde(default)]
    pub root: PathBuf,
    /// A JSON file with the variables that all cells share.
    #[serde(default)]
    pub variables: Option<PathBuf>,
    /// Settings of the backend for Terraform states; `{cell}` is replaced by the cell's name. Every control plane node
    /// must reach the backend, since a new leader continues the work of the old one.
    #[serde(default)]
    pub backend: BTreeMap<String, String>,
    /// A command that prints a cell's admin token; `{cell}` is replaced by the cell's name. Keeps the token out of
    /// configuration and state.
    pub admin_token: Vec<String>,
    /// Path to the `terraform` executable.
    #[serde(default = "default_program")]
    pub program: PathBuf,
    /// A directory with Terraform's providers, to use instead of the registry.
    #[serde(default)]
    pub plugins: Option<PathBuf>,
    /// The directory of this machine's supervisor (`bulkhead-host --supervise`), from which the other machines fetch
    /// builds.
    #[serde(default = "default_supervisor_dir")]
    pub supervisor_dir: PathBuf,
}

fn default_supervisor_dir() -> PathBuf {
    "/var/lib/bulkhead-supervisor".into()
}

fn default_program() -> PathBuf {
    "terraform".into()
}

impl TerraformConfig {
    /// # Errors
    /// Fails if a setting is invalid. The message names the setting.
    pub fn validate(&self) -> Result<(), String> {
        if self.admin_token.is_empty() {
            return Err(
                "provision.terraform.admin_token is empty, but must be a command that prints a cell's admin token"
                    .into(),
            );
        }

        if self.root.is_absolute() {
            return Err(format!(
                "provision.terraform.root is {}, but must be a path below modules",
                self.root.display()
            ));
        }

        Ok(())
    }
}

/// The last run of Terraform for a cell.
#[derive(Debug)]
struct TerraformRun {
    /// The machines to create; `None` to destroy all.
    desired: Option<DesiredMachines>,
    state: RunState,
}

#[derive(Debug)]
enum RunState {
    Running,
    Succeeded(Vec<CellNode>),
    /// The run has failed. Holds the error until it has been returned to a caller once, and the earliest time of the
    /// next attempt.
    Failed(Option<TerraformError>, Instant),
}

/// The Terraform provisioner.
pub struct TerraformProvisioner {
    config: Arc<TerraformConfig>,
    blueprints: BlueprintStore,
    /// The last run for each cell.
    runs: Arc<Mutex<HashMap<CellId, TerraformRun>>>,
    env: Env,
}

impl TerraformProvisioner {
    pub fn new(config: TerraformConfig, blueprints: BlueprintStore, env: Env) -> Self {
        Self { config: Arc::new(config), blueprints, runs: Arc::default(), env }
    }

    /// Whether a node may still have a machine. Returns `false` only after a run without that node has succeeded.
    fn may_have_machine(&self, id: &CellId, node: NodeId) -> bool {
        match self.runs.lock().get(id) {
            Some(TerraformRun { desired: Some(desired), state: RunState::Succeeded(_) }) => desired.has_node(node),
            Some(_) | None => true,
        }
    }

    /// Brings a cell's machines to the desired state and returns the addresses of its nodes; `None` while Terraform is
    /// running.
    fn reconcile(&self, id: &CellId, desired: DesiredMachines) -> Result<Option<Vec<CellNode>>, TerraformError> {
        let config = Arc::clone(&self.config);
        let machines = desired.clone();
        self.start_or_poll(id, Some(desired), async move { machines::reconcile(&config, &machines).await })
    }

    /// Returns the result of the last run if it had the same `desired` machines, and otherwise starts `work` as a new
    /// run. Returns `None` while a run is in progress.
    ///
    /// # Errors
    /// Returns the error of the last attempt, once. Later calls start another attempt after [`TERRAFORM_RETRY_PAUSE`].
    fn start_or_poll<F>(
        &self,
        id: &CellId,
        desired: Option<DesiredMachines>,
        work: F,
    ) -> Result<Option<Vec<CellNode>>, TerraformError>
    where
        F: Future<Output = Result<Vec<CellNode>, TerraformError>> + Send + 'static,
    {
        let mut runs = self.runs.lock();
        let now = self.env.clock.now();
        match runs.get_mut(id) {
            Some(TerraformRun { state: RunState::Running, .. }) => return Ok(None),
            Some(TerraformRun { desired: previous, state }) if *previous == desired => match state {
                RunState::Succeeded(nodes) => return Ok(Some(nodes.clone())),
                RunState::Failed(error, retry_at) => match error.take() {
                    Some(error) => return Err(error),
                    None if now < *retry_at => return Ok(None),
                    None => {}
                },
                RunState::Running => return Ok(None),
            },
            Some(_) | None => {}
        }

        runs.insert(id.clone(), TerraformRun { desired, state: RunState::Running });
        drop(runs);
        tracing::info!(cell = %id, "terraform started");

        let runs = Arc::clone(&self.runs);
        let id = id.clone();
        let env = self.env.clone();
        self.env.tasks.spawn("terraform", async move {
            // When this process stops, Terraform is left to finish by itself.
            let Some(result) = env.tasks.stop_token().run_until_cancelled(work).await else { return };
            tracing::info!(cell = %id, ok = result.is_ok(), "terraform finished");
            if let Some(run) = runs.lock().get_mut(&id) {
                run.state = match result {
                    Ok(nodes) => RunState::Succeeded(nodes),
                    Err(error) => RunState::Failed(Some(error), env.clock.now() + TERRAFORM_RETRY_PAUSE),
                };
            }
        });

        Ok(None)
    }
}
