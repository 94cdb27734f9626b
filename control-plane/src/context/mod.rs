//! Shared state for API handlers and controllers: the directory, the client for the cells' admin API, the provisioner
//! and this node's observations of the cells.

pub mod backup_progress;
pub mod cell_monitor;
pub mod config;
pub mod controller;
pub mod directory_verification;
pub mod dns;
pub mod endpoint_url;
pub mod health;
pub mod observation;
pub mod outage;
pub mod per_cell_controller;
pub mod process_reports;
pub mod target_claims;
pub mod task_pool;

use crate::{
    cell_client::CellAdminClient,
    certification::CertificateVerifier,
    directory::{Directory, DirectoryError, command::Proposal},
    dispatch::Dispatcher,
    provision::Provisioner,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, jobs::JobRunner};
use cell_monitor::CellMonitor;
use config::{HeadroomConfig, MovesConfig};
use directory_verification::DirectoryVerification;
use dns::DnsConfig;
use endpoint_url::EndpointUrlTemplate;
use health::HealthState;
use process_reports::ProcessReportTracker;
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::Notify;

/// The state of handlers and controllers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub directory: Directory,
    pub cell_admin: CellAdminClient,
    pub transfer_dispatcher: Dispatcher,
    pub provisioner: Provisioner,
    pub certificate_verifier: CertificateVerifier,
    pub cell_monitor: CellMonitor,
    pub process_reports: ProcessReportTracker,
    pub headroom_config: HeadroomConfig,
    pub moves_config: MovesConfig,
    /// The configuration of the accounts' DNS names, or `None` if no names are published.
    pub dns_config: Option<Arc<DnsConfig>>,
    pub endpoint_url: Option<EndpointUrlTemplate>,
    pub env: Env,
    /// Days for which an account that is deleted with its data can be undeleted.
    pub undelete_window_days: u64,
    /// The id of this control plane node.
    pub node_id: NodeId,
    /// Wakes the controllers before their next interval.
    pub controller_wakeup: Arc<Notify>,
    /// The background jobs of this node.
    pub job_runner: JobRunner,
    pub running_backups: backup_progress::RunningBackups,
    pub target_claims: target_claims::TargetClaimState,
    pub directory_verification: DirectoryVerification,
    pub health: HealthState,
    /// The addresses at which the control plane serves its API.
    pub api_addresses: Vec<SocketAddr>,
}

impl Context {
    /// Proposes a command whose result is not needed.
    pub async fn propose(&self, command: impl Into<Proposal>) -> Result<(), DirectoryError> {
        self.directory.propose(command).await.map(drop)
    }

    /// Like [`Self::propose`], and then wakes the controllers, so that they act on the change at once.
    pub async fn propose_and_wake(&self, command: impl Into<Proposal>) -> Result<(), DirectoryError> {
        self.directory.propose(command).await?;
        self.controller_wakeup.notify_waiters();
        Ok(())
    }
}
