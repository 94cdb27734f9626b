//! Confirms a node's saved routes after a restart, if neither the control plane nor an up-to-date router does.
//!
//! Accounts may have failed over while the whole cell was down. A node that has kept running shows that it was not, and
//! otherwise only an operator can tell.

use super::{PublicEndpoint, known::KnownRoutes, routes::Routes};
use crate::config::Config;
use axum::{Json, middleware::from_fn_with_state, routing::get};
use bulkhead_cell_index::{gate::Routing as _, index::IndexHandle};
use bulkhead_cell_limits::endpoint::{DISCOVERY_INTERVAL, DISCOVERY_RETRY, LOOKUP_TIMEOUT};
use bulkhead_service::{
    auth::{self, Token},
    client::Client,
    env::Clock,
    tls::Wire,
};
use futures::future::join_all;
use http::Method;
use std::{
    fs, io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

const PEER_PATH: &str = "/routes";
/// An operator creates this file in a node's data directory.
const OVERRIDE_FILE: &str = "confirm-routes";

impl PublicEndpoint {
    /// The route for the peer listener.
    pub fn peer_routes(&self, token: Token) -> axum::Router {
        let routes = Arc::clone(&self.routes);
        let show = get(async move || Json(routes.is_confirmed.load(Relaxed).then(|| routes.known.borrow().clone())));
        let tokens = Arc::<[Token]>::from([token]);
        axum::Router::new().route(PEER_PATH, show).route_layer(from_fn_with_state(tokens, auth::require))
    }
}

pub struct Confirmation {
    routes: Arc<Routes>,
    index: IndexHandle,
    peers: Client,
    override_file: PathBuf,
}

impl Confirmation {
    pub fn new(config: &Config, routes: Arc<Routes>, index: IndexHandle, wire: &Wire) -> Self {
        let peers = Client::new(Some(&config.peer_token), wire.client());
        let confirmation = Self { routes, index, peers, override_file: config.file.data.join(OVERRIDE_FILE) };
        // A file that is left over from an earlier outage says nothing about this one.
        confirmation.take_override();
        confirmation
    }

    pub async fn run(self, clock: Clock) {
        let mut warn_at = Some(clock.now() + DISCOVERY_INTERVAL);
        while !self.routes.is_confirmed() {
            if self.ask_peers().await || self.take_override() {
                return self.routes.is_confirmed.store(true, Relaxed);
            }
            if warn_at.take_if(|at| *at <= clock.now()).is_some() {
                tracing::warn!(
                    file = %self.override_file.display(),
                    "waiting for the control plane to confirm this cell's accounts; if none of them has \
                     failed over or been restored elsewhere, create this file to serve them"
                );
            }
            clock.pause(DISCOVERY_RETRY).await;
        }
    }

    async fn ask_peers(&self) -> bool {
        let ask = |peer| self.peers.json::<(), Option<KnownRoutes>>(Method::GET, peer, PEER_PATH, None, LOOKUP_TIMEOUT);
        let calls: Vec<_> = self.index.replica().status().members.iter().map(|member| ask(member.peer)).collect();
        // A peer that does not answer confirms nothing.
        let confirmed: Vec<_> = join_all(calls).await.into_iter().flatten().flatten().collect();

        let is_confirmed = !confirmed.is_empty();
        self.routes.change(|known| confirmed.into_iter().for_each(|other| known.adopt(other))).await;
        is_confirmed
    }

    fn take_override(&self) -> bool {
        let file = self.override_file.display();
        match fs::remove_file(&self.override_file) {
            Ok(()) => return true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%file, %error, "cannot remove the file that confirms the routes"),
        }
        false
    }
}
