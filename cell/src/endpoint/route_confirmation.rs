//! Confirms after a restart that a node's saved routes are still valid, for the case that neither the control plane nor
//! an up-to-date router can be reached.
//!
//! Accounts may have failed over to another cell while this whole cell was down, so the saved routes cannot simply be
//! trusted. The node therefore copies the routes of a peer whose routes are confirmed. Without such a peer, only an
//! operator can confirm the routes.

use super::{PublicEndpoint, known_routes::KnownRoutes, routes::Routes};
use crate::config::Config;
use axum::{Json, middleware::from_fn_with_state, routing::get};
use bulkhead_cell_index::{index::IndexHandle, ownership_gate::FleetRouting as _};
use bulkhead_cell_limits::endpoint::{LOOKUP_TIMEOUT, ROUTER_DISCOVERY_INTERVAL, ROUTER_DISCOVERY_RETRY_INTERVAL};
use bulkhead_service::{
    auth::{self, Token},
    client::Client,
    env::Clock,
    listed,
    tls::TransportSecurity,
};
use futures::future::join_all;
use http::Method;
use std::{
    fs, io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

const PEER_ROUTES_PATH: &str = "/routes";
/// The file that an operator creates in a node's data directory to confirm the saved routes.
const OPERATOR_CONFIRMATION_FILE: &str = "confirm-routes";

impl PublicEndpoint {
    /// Returns the HTTP handler with which the other nodes of the cell fetch this node's routes, if they are confirmed.
    pub fn peer_api(&self, token: Token) -> axum::Router {
        let routes = Arc::clone(&self.routes);
        let handler =
            get(async move || Json(routes.is_confirmed.load(Relaxed).then(|| routes.known_routes.borrow().clone())));
        let tokens = Arc::<[Token]>::from([token]);
        axum::Router::new()
            .route(listed!(PEER_ROUTES_PATH), handler)
            .route_layer(from_fn_with_state(tokens, auth::require_token))
    }
}

pub struct RouteConfirmer {
    routes: Arc<Routes>,
    index: IndexHandle,
    peer_client: Client,
    confirmation_file: PathBuf,
}

impl RouteConfirmer {
    pub fn new(config: &Config, routes: Arc<Routes>, index: IndexHandle, transport: &TransportSecurity) -> Self {
        let peer_client = Client::new(Some(&config.peer_token), transport.client_config());
        let confirmer =
            Self { routes, index, peer_client, confirmation_file: config.file.data.join(OPERATOR_CONFIRMATION_FILE) };
        // Remove any file left over from an earlier outage, because it does not apply to this one.
        confirmer.consume_confirmation_file();
        confirmer
    }

    pub async fn run(self, clock: Clock) {
        let mut warn_at = Some(clock.now() + ROUTER_DISCOVERY_INTERVAL);
        while !self.routes.has_checked_routes() {
            if self.merge_confirmed_peer_routes().await || self.consume_confirmation_file() {
                return self.routes.is_confirmed.store(true, Relaxed);
            }

            if warn_at.take_if(|deadline| *deadline <= clock.now()).is_some() {
                tracing::warn!(
                    file = %self.confirmation_file.display(),
                    "waiting for the control plane to confirm this cell's accounts; if none of them has failed over or \
                     been restored elsewhere, create this file to serve them"
                );
            }

            clock.sleep_coarse(ROUTER_DISCOVERY_RETRY_INTERVAL).await;
        }
    }

    async fn merge_confirmed_peer_routes(&self) -> bool {
        let request = |peer| {
            self.peer_client.call_json::<(), Option<KnownRoutes>>(
                Method::GET,
                peer,
                PEER_ROUTES_PATH,
                None,
                LOOKUP_TIMEOUT,
            )
        };
        let peer_requests: Vec<_> =
            self.index.replica().status().members.iter().map(|member| request(member.peer_address)).collect();
        // Peers that do not respond are ignored.
        let peer_routes: Vec<_> = join_all(peer_requests).await.into_iter().flatten().flatten().collect();

        let is_confirmed = !peer_routes.is_empty();
        self.routes
            .update_and_save(|known_routes| peer_routes.into_iter().for_each(|other| known_routes.merge(other)))
            .await;
        is_confirmed
    }

    fn consume_confirmation_file(&self) -> bool {
        let file = self.confirmation_file.display();
        match fs::remove_file(&self.confirmation_file) {
            Ok(()) => return true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%file, %error, "cannot remove the file that confirms the routes"),
        }
        false
    }
}
