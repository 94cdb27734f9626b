//! What every subject may use: the directory, the client of cells, the provisioner, and what this node has observed.

pub mod config;
pub mod dns;
pub mod expiries;
pub mod health;
pub mod leader;
pub mod observation;
pub mod outage;
pub mod trust;
pub mod watch;

use crate::{
    access::api::tokens,
    cell_client::Cells,
    certification::Certifier,
    directory::Directory,
    hosts::{self, api::servers},
    http::{
        access::{self, Gatekeeper, Tokens},
        error::Failure,
        extract, names, openapi,
        routes::Routes,
    },
    limits::BODY_BYTES_MAX,
    provision::Provisioner,
    rewind, rollouts,
    routing::controller::Publisher,
    server::{
        of_accounts, of_auditors, of_cells, of_identities, of_keys, of_lost_cells, of_machines, of_settings,
        of_the_fleet,
    },
    transfers::{
        backups, moves,
        standbys::{self, api::unsent},
    },
};
use axum::{Json, Router, extract::DefaultBodyLimit, middleware};
use bulkhead_model::NodeId;
use bulkhead_service::Env;
use config::{HeadroomConfig, MovesConfig};
use dns::DnsConfig;
use expiries::Expiries;
use health::HealthWatch;
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::Notify;
use tower::ServiceExt as _;
use trust::Standing;
use watch::Watch;

/// State of the handlers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub directory: Directory,
    pub publisher: Arc<Publisher>,
    pub cells: Cells,
    pub provisioner: Provisioner,
    pub certifier: Certifier,
    pub watch: Watch,
    pub expiries: Expiries,
    pub headroom: HeadroomConfig,
    pub moves: MovesConfig,
    /// Published DNS names; `None` when the configuration has none.
    pub dns: Option<Arc<DnsConfig>>,
    pub env: Env,
    /// Days for which an account that is deleted with its data can be restored.
    pub restore_days: u64,
    /// This node of the control plane.
    pub node: NodeId,
    /// Wakes the reconcilers before their next interval.
    pub wake: Arc<Notify>,
    pub standing: Standing,
    pub health: HealthWatch,
    /// The addresses at which the control plane serves its API.
    pub apis: Vec<SocketAddr>,
}

impl Context {
    /// Refuses what would give something away, move it or delete it, while the directory may lack what cells hold.
    pub async fn relies_on_directory(&self) -> Result<(), Failure> {
        self.relies_on_routing().await?;
        self.standing.why_on_hold(&self.directory)?.map_or(Ok(()), |why| Err(Failure::unavailable(why)))
    }

    /// Refuses until routers may rely on the directory. For calls that must work while a recovery waits for a lost cell.
    pub async fn relies_on_routing(&self) -> Result<(), Failure> {
        match self.standing.settled_doubt(&self.directory, &self.env.clock).await? {
            None => Ok(()),
            Some(why) => Err(Failure::unavailable(why)),
        }
    }

    /// All routes, each behind the check of its caller.
    pub fn router(self, tokens: Tokens) -> Router {
        let first = tokens::FirstToken { digest: access::digest(tokens.admin.as_bytes()) };
        let gatekeeper = Arc::new(Gatekeeper { tokens, directory: self.directory.clone() });
        let routes = rewind::api::routes(of_identities(of_keys(of_accounts(Routes::new(Arc::clone(&gatekeeper))))));
        let routes = of_lost_cells(of_cells(hosts::api::routes(moves::api::routes(rollouts::api::routes(
            servers::routes(routes),
        )))));
        let routes = backups::api::routes(unsent::routes(standbys::api::routes(routes)));
        let (router, calls) = of_machines(of_settings(of_auditors(of_the_fleet(routes)))).finish();
        let document = Arc::new(openapi::document(&calls));
        let calls = router
            // Public: it describes the API and reveals nothing about the fleet.
            .route("/v1/openapi.json", axum::routing::get(async move || Json(document.as_ref().clone())))
            .fallback(async || Failure::not_found("there is no such resource; GET /v1/openapi.json lists all of them"))
            .method_not_allowed_fallback(async || Failure::method_not_allowed())
            .layer(axum::Extension(first))
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(middleware::from_fn(names::explain))
            .layer(middleware::from_fn(extract::traced))
            .with_state(self);
        Router::new().fallback_service(calls.map_request(move |request| names::with_id(&gatekeeper, request)))
    }
}
