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
    cell_client::Cells, certification::Certifier, directory::Directory, dispatch::Dispatcher, provision::Provisioner,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, jobs::Runner};
use config::{HeadroomConfig, MovesConfig};
use dns::DnsConfig;
use endpoint_url::EndpointUrl;
use health::HealthState;
use std::{net::SocketAddr, sync::Arc};
use tls_expiry::TlsExpiryTracker;
use tokio::sync::Notify;
use trust::DirectoryTrust;
use watch::CellWatch;

/// The state of handlers and controllers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub directory: Directory,
    pub cells: Cells,
    pub dispatcher: Dispatcher,
    pub provisioner: Provisioner,
    pub certifier: Certifier,
    pub watch: CellWatch,
    pub tls_expiry_tracker: TlsExpiryTracker,
    pub headroom: HeadroomConfig,
    pub moves: MovesConfig,
    /// Published DNS names; `None` when the configuration has none.
    pub dns: Option<Arc<DnsConfig>>,
    pub endpoint_url: Option<EndpointUrl>,
    pub env: Env,
    /// Days for which an account that is deleted with its data can be undeleted.
    pub restore_days: u64,
    /// The id of this control plane node.
    pub node: NodeId,
    /// Wakes the controllers before their next interval.
    pub wake: Arc<Notify>,
    /// The background jobs of this node.
    pub jobs: Runner,
    pub backups: progress::RunningBackups,
    pub trust: DirectoryTrust,
    pub health: HealthState,
    /// The addresses at which the control plane serves its API.
    pub apis: Vec<SocketAddr>,
}
