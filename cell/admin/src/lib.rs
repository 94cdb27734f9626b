//! The admin API for the control plane and operators (`bulkhead_model::api::cell`), and the node's health.
//!
//! A call that changes the index is answered after its commit. Must not know objects.

mod access;
mod accounts;
mod cell;
mod changes;
mod coding;
mod damage;
mod destinations;
pub mod disks;
mod error;
pub mod faults;
mod fleet;
mod gauges;
mod jobs;
mod lifecycle;
mod load;
mod locks;
mod members;
pub mod moves;
mod probe;
mod purge;
mod quarantine;
mod recovery;
mod reserved;
mod restrictions;
mod rewind;
mod storage;
pub mod summary;
mod timers;
mod usage;
mod users;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware::from_fn_with_state,
    routing::{delete, get, post, put},
};
use bulkhead_cell_admission::{Admission, poison::Poison};
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    command::{Command, Done},
    index::{IndexHandle, Origin},
    seal::CellKey,
    view::IndexView,
};
use bulkhead_cell_jobs::{Runner, figures::Figures, purge::Purges};
use bulkhead_cell_limits::{ADMIN_BODY_BYTES_MAX, ADMIN_TIMEOUT, FLEET_NOTES_BYTES_MAX};
use bulkhead_cell_ops::{NodeContext, faults::FaultInjector};
use bulkhead_model::{Az, CellId, Limits, NodeId, blueprint::Capacity};
use bulkhead_replica::{MembershipError, StoreError};
use bulkhead_service::{
    Env,
    auth::{self, Token},
    health::{self, Waits},
    telemetry::Metrics,
};
use error::AdminError;
pub use gauges::with_gauges;
use moves::Moves;
pub use reserved::Reserved;
use std::{net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// Identity of the node.
#[derive(Debug, Clone)]
pub struct Identity {
    pub cell: CellId,
    pub node: NodeId,
    pub az: Az,
    pub blueprint_hash: String,
    /// The number of voters with which the cell is formed.
    pub voters: usize,
    /// False if the blueprint declares its disks, which may hold too many extents for one storage report.
    pub lists_all_extents: bool,
    /// The number of data disks that the node needs to keep the shards of a chunk apart.
    pub disks_min: u32,
    /// `None` in a replicated cell.
    pub scheme: Option<bulkhead_model::erasure::Scheme>,
    pub build: String,
    pub region: String,
    pub s3: SocketAddr,
}

/// What the admin API needs from its node.
#[derive(Clone)]
pub struct Admin {
    pub identity: Identity,
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub disks: disks::DiskChanges,
    /// Progress and results of the jobs.
    pub figures: Arc<Figures>,
    /// The jobs themselves.
    pub jobs: Runner,
    /// Accounts whose data one of them deletes.
    pub purges: Purges,
    /// Admission control: running, waiting and refused requests.
    pub admission: Admission,
    pub cell_key: CellKey,
    /// For what is done as S3 and IAM calls do it.
    pub calls: NodeContext,
    pub moves: Moves,
    /// Limits of an account for which none are set.
    pub account_limits: Limits,
    pub capacity: Capacity,
    /// Capacity that accounts have reserved and do not hold yet.
    pub reserved: Arc<Reserved>,
    pub poison: Poison,
    /// The guard of fault injection.
    pub injector: FaultInjector,
    pub env: Env,
    /// What the node waits for before it is ready.
    pub waits: Waits,
}

impl Admin {
    /// Deadline of a call that begins now.
    fn deadline(&self) -> Instant {
        self.env.clock.now() + ADMIN_TIMEOUT
    }

    /// Waits for a change of the membership. When that takes longer than a call may, the change continues by itself.
    async fn in_time(&self, change: impl Future<Output = Result<(), MembershipError>>) -> Result<(), AdminError> {
        match tokio::time::timeout_at(self.deadline(), change).await {
            Ok(changed) => Ok(changed?),
            Err(_) => Err(AdminError::Unconfirmed),
        }
    }

    /// Answers `404`, as an older node would, until all nodes of the cell read `format`.
    fn needs_format(&self, format: u8) -> Result<(), AdminError> {
        if self.index.replica().version() < format {
            return Err(AdminError::Missing(
                "a node in the cell runs an older build that does not support this request; finish the upgrade first"
                    .into(),
            ));
        }
        Ok(())
    }

    async fn execute(&self, command: Command) -> Result<Done, AdminError> {
        Ok(self.index.execute(Origin::default(), command, self.deadline()).await??)
    }

    /// Reads the current state of the index, on a thread where a long read does not delay requests.
    async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&IndexView) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, AdminError> {
        self.query_view(self.index.read(self.deadline()).await?, read).await
    }

    async fn query_view<T: Send + 'static>(
        &self,
        view: IndexView,
        read: impl FnOnce(&IndexView) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, AdminError> {
        match self.env.tasks.blocking(move || read(&view)).await {
            Ok(found) => Ok(found?),
            Err(error) => Err(StoreError::Store(format!("the read did not finish: {error}")).into()),
        }
    }
}

/// All routes of the admin listener: the API, which requires `token`, and health, which is open to anyone. Only the route of transfers
/// also accepts tickets.
pub fn routes(admin: Admin, token: Token, metrics: Metrics) -> Router {
    let gate = moves::tickets::Gate::new(&admin.identity.cell, token.clone(), admin.env.clock.clone());
    let transfers = admin.moves.clone().routes::<Admin>().route_layer(from_fn_with_state(admin.clone(), fleet::check));
    let health = health::routes(metrics, Arc::clone(&admin.waits));
    recovery::routes()
        .merge(restrictions::routes())
        .route("/admin/v1/form", post(cell::form))
        .route("/admin/v1/status", get(cell::status))
        .route("/admin/v1/replica", get(cell::replica))
        .route("/admin/v1/fleet", put(fleet::join))
        .route("/admin/v1/holdings", get(fleet::sum))
        .route("/admin/v1/holdings/accounts", get(fleet::accounts))
        .route("/admin/v1/holdings/buckets", get(fleet::buckets))
        .route("/admin/v1/holdings/copies", get(fleet::copies))
        .route("/admin/v1/holdings/tombstones", get(fleet::tombstones))
        .route("/admin/v1/holdings/configuration", get(fleet::configuration))
        .route("/admin/v1/fleet/notes", put(fleet::put_notes).layer(DefaultBodyLimit::max(FLEET_NOTES_BYTES_MAX)))
        .route("/admin/v1/holdings/largest", get(fleet::largest))
        .route("/admin/v1/storage", get(storage::show))
        .route("/admin/v1/disks", post(disks::add))
        .route("/admin/v1/disks/remove", post(disks::remove))
        .route("/admin/v1/disks/replace", post(disks::replace))
        .route(bulkhead_moves::damage::LOST_CHUNKS_PATH, get(damage::list))
        .route(bulkhead_moves::damage::UNAVAILABLE_CHUNKS_PATH, get(damage::list_unavailable))
        .route("/admin/v1/load", get(load::show))
        .route("/admin/v1/jobs", get(jobs::list))
        .route("/admin/v1/changes", post(changes::find))
        .route("/admin/v1/probe", post(probe::prepare))
        .route("/admin/v1/lifecycle", get(lifecycle::show))
        .route("/admin/v1/quarantine", get(quarantine::list))
        .route("/admin/v1/quarantine/{shape}", delete(quarantine::lift))
        .route("/admin/v1/drill", put(faults::mark).get(faults::show).delete(faults::end))
        .route("/admin/v1/drill/left", get(faults::left))
        .route("/admin/v1/drill/fault", post(faults::fault))
        .route("/admin/v1/drill/ballast", put(faults::ballast))
        .route("/admin/v1/claims/settle", post(cell::settle_claim))
        .route("/admin/v1/destinations/check", post(destinations::check))
        .route("/admin/v1/accounts/{account}/resend", post(destinations::resend))
        .route("/admin/v1/accounts/{account}/principals", post(users::principal_ids))
        .route("/admin/v1/members", post(members::add))
        .route("/admin/v1/scrub", post(members::scrub))
        .route("/admin/v1/voters", put(members::set_voters))
        .route("/admin/v1/accounts/{account}", put(accounts::put).get(accounts::show).delete(accounts::delete))
        .route("/admin/v1/accounts/{account}/document", put(accounts::put_document))
        .route("/admin/v1/accounts/{account}/locks", post(locks::find))
        .route("/admin/v1/accounts/{account}/usage", post(usage::of_account))
        .route("/admin/v1/usage", post(usage::of_all))
        .route("/admin/v1/accounts/{account}/purge", post(purge::run))
        .route("/admin/v1/accounts/{account}/undo-log", get(rewind::show).put(rewind::set_days))
        .route("/admin/v1/accounts/{account}/restores", post(rewind::begin))
        .route("/admin/v1/accounts/{account}/restores/plan", post(rewind::plan))
        .route("/admin/v1/accounts/{account}/restores/cancel", post(rewind::cancel))
        .route("/admin/v1/accounts/{account}/timers", get(timers::show))
        .route("/admin/v1/accounts/{account}/timers/confirm", post(timers::confirm))
        .route("/admin/v1/accounts/{account}/users", get(users::list).post(users::change))
        .route("/admin/v1/accounts/{account}/access", post(access::explain))
        .route("/admin/v1/accounts/{account}/limits", put(accounts::put_limits))
        .route("/admin/v1/accounts/{account}/settings", put(accounts::put_settings))
        .route("/admin/v1/accounts/{account}/keys/{key}", put(accounts::put_key).delete(accounts::delete_key))
        .route(bulkhead_moves::ticket::PUBLIC_KEY_PATH, post(moves::key_pair::public_key))
        .route_layer(from_fn_with_state(admin.clone(), fleet::check))
        .route_layer(from_fn_with_state(Arc::<[Token]>::from([token]), auth::require))
        .merge(transfers.route_layer(from_fn_with_state(gate, moves::tickets::authenticate)))
        .layer(DefaultBodyLimit::max(ADMIN_BODY_BYTES_MAX))
        .with_state(admin)
        .merge(health)
}
