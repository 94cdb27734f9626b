//! Stops a standalone server that was started from a copy of its directory that is older than the hosts' takeover.
//!
//! Such a copy has the fleet's credentials, and believes that it is the only voter. Routers would accept its directory
//! and its node's data. It gives itself away when another node calls it as a leader or a candidate, which the hosts'
//! leader does with every heartbeat until the server is removed.

use crate::{config::Config, limits::hosts::OUTDATED_COPY_WAIT, provision::ProvisionConfig};
use axum::{
    Router,
    extract::Request,
    middleware::{self, Next},
    response::IntoResponse as _,
};
use bulkhead_hosting::{host_dir::HostDir, protocol::is_standalone_az, takeover};
use http::StatusCode;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The Raft calls that only a voter makes.
const VOTER_PATHS: [&str; 5] = ["/raft/append", "/raft/vote", "/raft/pre-vote", "/raft/snapshot", "/raft/checkpoint"];

#[derive(Debug, thiserror::Error)]
#[error(
    "this server's directory is an outdated copy: other hosts have taken over the control plane since it was made. \
     Start the server from its current directory, or see \"If the server is lost\" in docs/operators/growing.md"
)]
pub struct OutdatedCopyError;

pub struct OutdatedCopyDetector {
    /// Set for a standalone server that hosts can reach, and that has recorded no takeover.
    server_dir: Option<HostDir>,
    detected: CancellationToken,
}

impl OutdatedCopyDetector {
    pub fn new(config: &Config) -> Self {
        let is_reachable_server = is_standalone_az(&config.az) && !config.peer.ip().is_loopback();
        let host_dir = match &config.provision {
            ProvisionConfig::Hosts(hosts) => is_reachable_server.then(|| hosts.host_dir()),
            ProvisionConfig::Local(_) | ProvisionConfig::Terraform(_) => None,
        };
        Self { server_dir: host_dir.filter(is_only_voter), detected: CancellationToken::new() }
    }

    /// Watches the calls of peers, and keeps those of unexpected voters from reaching Raft.
    pub fn guard(&self, peer_api: Router) -> Router {
        let Some(server_dir) = self.server_dir.clone() else { return peer_api };
        let detected = self.detected.clone();

        peer_api.layer(middleware::from_fn(move |request: Request, next: Next| {
            if VOTER_PATHS.contains(&request.uri().path()) && is_only_voter(&server_dir) {
                detected.cancel();
            }

            let is_outdated = detected.is_cancelled();
            async move {
                match is_outdated {
                    true => (StatusCode::SERVICE_UNAVAILABLE, OutdatedCopyError.to_string()).into_response(),
                    false => next.run(request).await,
                }
            }
        }))
    }

    /// Gives the hosts' leader time to call, so that an outdated copy stops before it serves anything.
    ///
    /// # Errors
    /// Fails if this server is an outdated copy.
    pub async fn check_at_start(&self) -> Result<(), OutdatedCopyError> {
        if self.server_dir.is_none() {
            return Ok(());
        }
        timeout(OUTDATED_COPY_WAIT, self.wait_for_detection()).await.map_or(Ok(()), Err)
    }

    pub async fn wait_for_detection(&self) -> OutdatedCopyError {
        self.detected.cancelled().await;
        OutdatedCopyError
    }
}

fn is_only_voter(server_dir: &HostDir) -> bool {
    takeover::has_begun(server_dir).is_ok_and(|has_begun| !has_begun)
}
