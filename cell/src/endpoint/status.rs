//! Serves the cell endpoint's status on the node's internal listeners.

use super::{PublicEndpoint, routes::Routes};
use axum::{Json, middleware::from_fn_with_state, response::IntoResponse as _, routing::get};
use bulkhead_cell_limits::endpoint::{LOOKUP_HEDGE_DELAY, RELAY_TEST_INTERVAL};
use bulkhead_model::api::endpoint::{ENDPOINT_STATUS_PATH, EndpointStatus};
use bulkhead_service::{
    auth::{self, Token},
    env::Clock,
    http::{Handler, RequestBody},
    listed,
};
use futures::{FutureExt as _, TryFutureExt as _, future::ok};
use http::Request;
use http_body_util::Either;
use std::sync::Arc;
use tower::Service as _;

impl PublicEndpoint {
    /// The HTTP handler that serves the status on the admin listener.
    pub(super) fn admin_routes(self: &Arc<Self>, token: Token) -> axum::Router {
        let endpoint = Arc::clone(self);
        let tokens = Arc::<[Token]>::from([token]);
        let handler = get(async move || Json(endpoint.admin_status().await));
        axum::Router::new()
            .route(listed!(ENDPOINT_STATUS_PATH), handler)
            .route_layer(from_fn_with_state(tokens, auth::require_token))
    }

    /// Returns the status, including any problem with the connection to the routers.
    pub async fn admin_status(self: Arc<Self>) -> EndpointStatus {
        let relay_error = self.relay_error().await;
        EndpointStatus { relay_problem: relay_error, ..self.status() }
    }

    /// Returns the error of the last test of the connection to the routers, if it failed. A failed test is first
    /// repeated with a short timeout, so that a router that has just recovered causes no warning.
    async fn relay_error(&self) -> Option<String> {
        self.router_test_requested.notify_one();
        let last_error = self.state.lock().relay_error.clone()?;
        tokio::time::timeout(LOOKUP_HEDGE_DELAY, self.routes.router_connectivity_error())
            .await
            .unwrap_or(Some(last_error))
    }

    /// Tests the connection to the routers while the admin status is being polled, so that a node reports a problem
    /// even if it is relaying no requests.
    pub(super) async fn test_router_connectivity(self: Arc<Self>, routes: Arc<Routes>, clock: Clock) {
        loop {
            self.router_test_requested.notified().await;
            let error = routes.router_connectivity_error().await;
            self.state.lock().relay_error = error;
            clock.sleep_coarse(RELAY_TEST_INTERVAL).await;
        }
    }

    /// Also serves the status on the internal S3 listener, because the routing table contains only that listener's
    /// address.
    pub fn with_status_handler(
        self: &Arc<Self>,
        mut s3: bulkhead_cell_s3::S3Service,
        token: Token,
    ) -> impl Handler<Either<bulkhead_cell_s3::ResponseBody, axum::body::Body>> + use<> {
        let endpoint = Arc::clone(self);
        tower::service_fn(move |request: Request<RequestBody>| {
            // Require a process of the fleet as well as the path, because in a virtual-hosted-style request the same
            // path may be an object key.
            if request.uri().path() == ENDPOINT_STATUS_PATH
                && token.admits_machine(request.headers(), request.extensions())
            {
                return ok(Json(endpoint.status()).into_response().map(Either::Right)).boxed().right_future();
            }
            s3.call(request).map_ok(|response| response.map(Either::Left)).left_future()
        })
    }
}
