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

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::from_fn_with_state,
    routing::{delete, get, post, put},
};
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
use bulkhead_model::{Az, CellId, EffectiveLimits, NodeId, blueprint::Capacity};
use bulkhead_raft_store::{MembershipError, StoreError};
use bulkhead_service::{
    Env,
    auth::{self, Token},
    health::{self, ReadinessCheck},
    listed,
    telemetry::Metrics,
};
use error::AdminError;
pub use gauges::with_gauges;
pub use reserved_capacity::ReservedCapacity;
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
    recovery::routes()
        .merge(restrictions::routes())
        .merge(custom_keys::routes())
        .merge(upgrade::routes())
        .route(listed!("/admin/v1/form"), post(cell::form_raft_group))
        .route(listed!("/admin/v1/status"), get(cell::status))
        .route(listed!("/admin/v1/replica"), get(cell::replica_status))
        .route(listed!("/admin/v1/fleet"), put(fleet::join))
        .route(listed!("/admin/v1/holdings"), get(fleet::inventory_digest))
        .route(listed!("/admin/v1/holdings/accounts"), get(fleet::list_accounts))
        .route(listed!("/admin/v1/holdings/buckets"), get(fleet::list_buckets))
        .route(listed!("/admin/v1/holdings/copies"), get(fleet::list_copies))
        .route(listed!("/admin/v1/holdings/tombstones"), get(fleet::list_tombstones))
        .route(listed!("/admin/v1/holdings/configuration"), get(fleet::get_fleet_configuration))
        .route(
            listed!("/admin/v1/fleet/notes"),
            put(fleet::put_fleet_recovery_notes).layer(DefaultBodyLimit::max(FLEET_RECOVERY_DATA_BYTES_MAX)),
        )
        .route(listed!("/admin/v1/holdings/largest"), get(fleet::list_largest_accounts))
        .route(listed!("/admin/v1/storage"), get(storage::get_report))
        .route(listed!("/admin/v1/disks"), post(disks::add))
        .route(listed!("/admin/v1/disks/remove"), post(disks::remove))
        .route(listed!("/admin/v1/disks/replace"), post(disks::replace))
        .route(listed!(bulkhead_transfer::damage::LOST_CHUNKS_PATH), get(damage::list_lost_chunks))
        .route(listed!(bulkhead_transfer::damage::UNAVAILABLE_CHUNKS_PATH), get(damage::list_unavailable_chunks))
        .route(listed!("/admin/v1/secrets/rotate"), post(secrets::rotate))
        .route(listed!("/admin/v1/accounts/{account}/rekey"), post(secrets::rekey_account))
        .route(listed!("/admin/v1/load"), get(load::get_load))
        .route(listed!("/admin/v1/jobs"), get(jobs::list))
        .route(listed!("/admin/v1/changes"), post(audit_log::search))
        .route(listed!("/admin/v1/probe"), post(probe::create_probe_account))
        .route(listed!("/admin/v1/lifecycle"), get(lifecycle::get_reports))
        .route(listed!("/admin/v1/quarantine"), get(quarantine::list))
        .route(listed!("/admin/v1/quarantine/{shape}"), delete(quarantine::lift))
        .route(
            listed!("/admin/v1/drill"),
            put(faults::enable_faults).get(faults::status).delete(faults::disable_faults),
        )
        .route(listed!("/admin/v1/drill/left"), get(faults::list_leftover_buckets))
        .route(listed!("/admin/v1/drill/fault"), post(faults::inject_fault))
        .route(listed!("/admin/v1/drill/ballast"), put(faults::set_simulated_usage))
        .route(listed!("/admin/v1/claims/settle"), post(cell::resolve_claim))
        .route(listed!("/admin/v1/destinations/check"), post(destinations::check_object_lock))
        .route(listed!("/admin/v1/accounts/{account}/resend"), post(destinations::resend))
        .route(listed!("/admin/v1/accounts/{account}/principals"), post(users::principal_ids))
        .route(listed!("/admin/v1/members"), post(members::add))
        .route(listed!("/admin/v1/scrub"), post(members::request_scrub))
        .route(listed!("/admin/v1/voters"), put(members::set_voters))
        .route(listed!("/admin/v1/accounts/{account}"), get(accounts::get_usage).delete(accounts::delete))
        .route(listed!("/admin/v1/accounts/{account}/document"), put(accounts::put_desired_state))
        .route(listed!("/admin/v1/accounts/{account}/locks"), post(locks::find_locks))
        .route(listed!("/admin/v1/accounts/{account}/usage"), post(usage::for_account))
        .route(listed!("/admin/v1/usage"), post(usage::for_all_accounts))
        .route(listed!("/admin/v1/accounts/{account}/purge"), post(purge::continue_purge))
        .route(
            listed!("/admin/v1/accounts/{account}/undo-log"),
            get(rewind::get_undo_log).put(rewind::set_retention_days),
        )
        .route(listed!("/admin/v1/accounts/{account}/undo-log/bucket"), put(bucket_history::set_days))
        .route(listed!("/admin/v1/accounts/{account}/undo-log/erase"), post(bucket_history::erase))
        .route(listed!("/admin/v1/accounts/{account}/restores"), post(rewind::start))
        .route(listed!("/admin/v1/accounts/{account}/restores/plan"), post(rewind::preview_rewind))
        .route(listed!("/admin/v1/accounts/{account}/restores/cancel"), post(rewind::cancel))
        .route(listed!("/admin/v1/accounts/{account}/timers"), get(paused_actions::get_paused_actions))
        .route(listed!("/admin/v1/accounts/{account}/timers/confirm"), post(paused_actions::resume_paused_actions))
        .route(listed!("/admin/v1/accounts/{account}/users"), get(users::list).post(users::change))
        .route(listed!("/admin/v1/accounts/{account}/access"), post(access::explain))
        .route(
            listed!("/admin/v1/accounts/{account}/keys/{key}"),
            put(accounts::put_access_key).delete(accounts::delete_access_key),
        )
        .route(listed!(bulkhead_transfer::ticket::PUBLIC_KEY_PATH), post(secrets::public_key))
        .route_layer(from_fn_with_state(admin.clone(), fleet::reject_other_fleets))
        .route_layer(from_fn_with_state(Arc::<[Token]>::from([token]), auth::require_token))
        .merge(transfer_routes.route_layer(from_fn_with_state(auth_state, tickets::authenticate)))
        .layer(DefaultBodyLimit::max(ADMIN_BODY_BYTES_MAX))
        .with_state(admin)
        .merge(health_routes)
}
