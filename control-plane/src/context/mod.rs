//! Shared state for API handlers and controllers: the directory, the cell client, the provisioner and this node's
//! observations.

pub mod config;
pub mod controller;
pub mod dns;
pub mod endpoint_url;
pub mod health;
pub mod observation;
pub mod outage;
pub mod progress;
pub mod rounds;
pub mod tls_expiry;
pub mod trust;
pub mod watch;
pub mod workers;

use crate::{
    cell_client::CellAdminClient, certification::CertificateVerifier, directory::Directory, dispatch::Dispatcher,
    provision::Provisioner,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, jobs::JobRunner};
use config::{HeadroomConfig, MovesConfig};
use dns::DnsConfig;
use endpoint_url::EndpointUrlTemplate;
use health::HealthState;
use std::{net::SocketAddr, sync::Arc};
use tls_expiry::TlsExpiryTracker;
use tokio::sync::Notify;
use trust::DirectoryTrust;
use watch::CellMonitor;

/// The state of handlers and controllers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub directory: Directory,
    pub cell_admin: CellAdminClient,
    pub dispatcher: Dispatcher,
    pub provisioner: Provisioner,
    pub certifier: CertificateVerifier,
    pub cell_monitor: CellMonitor,
    pub tls_expiry_tracker: TlsExpiryTracker,
    pub headroom_config: HeadroomConfig,
    pub moves_config: MovesConfig,
    /// Published DNS names; `None` when the configuration has none.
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
    pub running_backups: progress::RunningBackups,
    pub directory_trust: DirectoryTrust,
    pub health: HealthState,
    /// The addresses at which the control plane serves its API.
    pub api_addresses: Vec<SocketAddr>,
}
