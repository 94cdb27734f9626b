//! A cell node's admin API for the control plane and operators (`bulkhead_model::api::cell`), and the node's health
//! routes.
//!
//! A call that changes the index responds only after the change is committed. This crate must not implement object
//! operations.

mod access;
mod accounts;
mod audit_log;
mod bucket_history;
mod cell;
mod clock;
mod custom_keys;
mod damage;
mod destinations;
pub mod disks;
mod erasure_coding;
mod error;
pub mod faults;
mod fleet;
mod gauges;
mod jobs;
mod lifecycle;
mod load;
mod locks;
mod members;
mod paused_actions;
mod probe;
mod purge;
mod quarantine;
mod recovery;
mod reserved_capacity;
mod restrictions;
mod rewind;
mod routing;
mod secrets;
mod storage;
pub mod summary;
mod upgrade;
mod usage;
mod users;

#[cfg(test)]
#[expect(dead_code, reason = "the tests of transfers use the other helpers")]
#[path = "../../transfer/src/testing.rs"]
mod testing;
#[cfg(test)]
mod tests;

use axum::{Router, extract::DefaultBodyLimit, middleware::from_fn_with_state};
use bulkhead_cell_admission::{AdmissionGate, quarantine::Quarantine};
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    cell_key::CellKey,
    command::{Command, CommandResponse},
    index::{IndexHandle, RequestMetadata},
    view::IndexView,
};
use bulkhead_cell_jobs::{JobRunner, purge::PurgeRequests, stats::SharedJobState};
use bulkhead_cell_limits::{ADMIN_BODY_BYTES_MAX, ADMIN_TIMEOUT, FLEET_RECOVERY_DATA_BYTES_MAX};
use bulkhead_cell_ops::{NodeContext, faults::FaultInjector};
use bulkhead_cell_transfer::{TransferService, tickets};
use bulkhead_model::{Az, CellId, EffectiveLimits, NodeId, api::cell as api, blueprint::Capacity};
use bulkhead_raft_store::{MembershipError, StoreError};
use bulkhead_service::{
    Env,
    auth::{self, Token},
    health::{self, ReadinessCheck},
    telemetry::Metrics,
};
use bulkhead_transfer::endpoints::{LOST_CHUNKS, PUBLIC_KEY, UNAVAILABLE_CHUNKS};
use error::AdminError;
pub use gauges::with_gauges;
pub use reserved_capacity::ReservedCapacity;
use routing::ServeEndpoint as _;
use std::{net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// The identity and fixed properties of this node.
#[derive(Debug, Clone)]
pub struct NodeProperties {
    pub cell: CellId,
    pub node: NodeId,
    pub az: Az,
    pub blueprint_hash: String,
    /// The number of voters with which the cell is formed.
    pub voter_count: usize,
    /// Whether the storage report lists every extent. False if the blueprint specifies data disks, because they may
    /// hold too many extents for one report.
    pub should_report_every_extent: bool,
    /// The number of data disks that the node needs to store the shards of a chunk on separate disks.
    pub min_data_disks: u32,
    /// The erasure coding scheme, or `None` if the cell only replicates chunks.
    pub erasure_scheme: Option<bulkhead_model::erasure::ErasureScheme>,
    pub build: String,
    pub region: String,
    pub s3_address: SocketAddr,
}

/// The parts of the node that the admin API uses.
#[derive(Clone)]
pub struct AdminState {
    pub properties: NodeProperties,
    pub index: IndexHandle,
    pub chunk_store: ChunkStore,
    pub disk_changes: disks::DiskChangeState,
    /// Progress and results of the background jobs. Scrubs are also requested through this state.
    pub job_state: Arc<SharedJobState>,
    pub job_runner: JobRunner,
    /// The accounts whose data the purge job is deleting.
    pub purge_requests: PurgeRequests,
    /// Admission control, which tracks running, waiting and rejected requests.
    pub admission: AdmissionGate,
    pub cell_key: CellKey,
    /// The context for operations that run the same code as S3 and IAM calls.
    pub node_context: NodeContext,
    pub transfer_service: TransferService,
    /// The default limits, for accounts that have none set.
    pub default_account_limits: EffectiveLimits,
    pub capacity: Capacity,
    /// Tracks the capacity that accounts have reserved but do not use yet.
    pub reserved_capacity: Arc<ReservedCapacity>,
    pub quarantine: Quarantine,
    /// Controls whether faults may be injected, and injects them.
    pub fault_injector: FaultInjector,
    pub env: Env,
    /// Returns the conditions that are not yet met for the node to be ready.
    pub readiness_check: ReadinessCheck,
}

impl AdminState {
    /// Returns the deadline of a call that starts now.
    fn deadline(&self) -> Instant {
        self.env.clock.now() + ADMIN_TIMEOUT
    }

    /// Waits for a membership change until the call's deadline. After a timeout, the change continues in the
    /// background.
    async fn await_membership_change(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), AdminError> {
        match tokio::time::timeout_at(self.deadline(), change).await {
            Ok(result) => Ok(result?),
            Err(_) => Err(AdminError::ChangeOutcomeUnknown),
        }
    }

    async fn execute(&self, command: Command) -> Result<CommandResponse, AdminError> {
        Ok(self.index.execute(RequestMetadata::default(), command, self.deadline()).await??)
    }

    /// Runs `read` on a linearizable view of the index, using a blocking thread so that a long read does not delay
    /// other requests.
    async fn run_linearizable_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&IndexView) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, AdminError> {
        self.run_read_on_view(self.index.linearizable_view(self.deadline()).await?, read).await
    }

    async fn run_read_on_view<T: Send + 'static>(
        &self,
        view: IndexView,
        read: impl FnOnce(&IndexView) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, AdminError> {
        match self.env.tasks.run_blocking_work(move || read(&view)).await {
            Ok(result) => Ok(result?),
            Err(error) => Err(StoreError::Store(format!("the read did not finish: {error}")).into()),
        }
    }
}

/// Returns all routes of the admin listener: the API, which requires `token`, and the health routes, which are public.
/// Only the transfer route also accepts tickets (temporary permissions of transfer workers).
pub fn routes(admin: AdminState, token: Token, metrics: Metrics) -> Router {
    let auth_state = tickets::AuthState::new(&admin.properties.cell, token.clone(), admin.env.clock.clone());
    let transfer_routes = admin
        .transfer_service
        .clone()
        .routes::<AdminState>()
        .route_layer(from_fn_with_state(admin.clone(), fleet::reject_other_fleets));

    let health_routes = health::routes(metrics, Arc::clone(&admin.readiness_check));
    Router::new()
        // A layer applies only to the routes before it.
        .serve(api::PUT_RECOVERY_NOTES, fleet::put_fleet_recovery_notes)
        .layer(DefaultBodyLimit::max(FLEET_RECOVERY_DATA_BYTES_MAX))
        .merge(recovery::routes())
        .merge(disks::routes())
        .merge(restrictions::routes())
        .merge(custom_keys::routes())
        .merge(upgrade::routes())
        .serve(api::FORM_RAFT_GROUP, cell::form_raft_group)
        .serve(api::NODE_STATUS, cell::status)
        .serve(api::REPLICA_STATUS, cell::replica_status)
        .serve(api::JOIN_FLEET, fleet::join)
        .serve(api::INVENTORY_DIGEST, fleet::inventory_digest)
        .serve(api::STORED_ACCOUNTS, fleet::list_accounts)
        .serve(api::STORED_BUCKETS, fleet::list_buckets)
        .serve(api::STORED_COPIES, fleet::list_copies)
        .serve(api::STORED_TOMBSTONES, fleet::list_tombstones)
        .serve(api::STORED_CONFIGURATION, fleet::get_fleet_configuration)
        .serve(api::LARGEST_ACCOUNTS, fleet::list_largest_accounts)
        .serve(api::NODE_STORAGE, storage::get_report)
        .serve(LOST_CHUNKS, damage::list_lost_chunks)
        .serve(UNAVAILABLE_CHUNKS, damage::list_unavailable_chunks)
        .serve(api::ROTATE_SECRETS, secrets::rotate)
        .serve(api::REKEY_ACCOUNT, secrets::rekey_account)
        .serve(api::NODE_LOAD, load::get_load)
        .serve(api::NODE_JOBS, jobs::list)
        .serve(api::COMPARE_CLOCK, clock::compare)
        .serve(api::SEARCH_JOURNAL, audit_log::search)
        .serve(api::PROBE_ACCOUNT_KEY, probe::create_probe_account)
        .serve(api::LIFECYCLE_RESULTS, lifecycle::get_reports)
        .serve(api::QUARANTINED_REQUESTS, quarantine::list)
        .serve(api::LIFT_QUARANTINE, quarantine::lift)
        .serve(api::ALLOW_FAULTS, faults::enable_faults)
        .serve(api::FAULT_STATUS, faults::status)
        .serve(api::DISALLOW_FAULTS, faults::disable_faults)
        .serve(api::LEFTOVER_BUCKETS, faults::list_leftover_buckets)
        .serve(api::INJECT_FAULT, faults::inject_fault)
        .serve(api::SET_SIMULATED_USAGE, faults::set_simulated_usage)
        .serve(api::RESOLVE_CLAIM, cell::resolve_claim)
        .serve(api::CHECK_DESTINATION, destinations::check_object_lock)
        .serve(api::RESEND_REPLICAS, destinations::resend)
        .serve(api::PRINCIPAL_IDS, users::principal_ids)
        .serve(api::ADD_LEARNER, members::add)
        .serve(api::SCRUB, members::request_scrub)
        .serve(api::SET_VOTERS, members::set_voters)
        .serve(api::ACCOUNT_USAGE, accounts::get_usage)
        .serve(api::DELETE_ACCOUNT, accounts::delete)
        .serve(api::PUT_ACCOUNT, accounts::put_desired_state)
        .serve(api::FIND_LOCKS, locks::find_locks)
        .serve(api::USAGE_HISTORY, usage::for_account)
        .serve(api::USAGE_HISTORY_PAGE, usage::for_all_accounts)
        .serve(api::PURGE_ACCOUNT, purge::continue_purge)
        .serve(api::UNDO_LOG, rewind::get_undo_log)
        .serve(api::SET_UNDO_DAYS, rewind::set_retention_days)
        .serve(api::SET_BUCKET_UNDO_DAYS, bucket_history::set_days)
        .serve(api::ERASE_HISTORY, bucket_history::erase)
        .serve(api::BEGIN_REWIND, rewind::start)
        .serve(api::PLAN_REWIND, rewind::preview_rewind)
        .serve(api::CANCEL_REWIND, rewind::cancel)
        .serve(api::PAUSED_ACTIONS, paused_actions::get_paused_actions)
        .serve(api::RESUME_PAUSED_ACTIONS, paused_actions::resume_paused_actions)
        .serve(api::USERS, users::list)
        .serve(api::CHANGE_USERS, users::change)
        .serve(api::EXPLAIN_ACCESS, access::explain)
        .serve(api::PUT_KEY, accounts::put_access_key)
        .serve(api::DELETE_KEY, accounts::delete_access_key)
        .serve(PUBLIC_KEY, secrets::public_key)
        .route_layer(from_fn_with_state(admin.clone(), fleet::reject_other_fleets))
        .route_layer(from_fn_with_state(Arc::<[Token]>::from([token]), auth::require_token))
        .merge(transfer_routes.route_layer(from_fn_with_state(auth_state, tickets::authenticate)))
        .layer(DefaultBodyLimit::max(ADMIN_BODY_BYTES_MAX))
        .with_state(admin)
        .merge(health_routes)
}
