//! A cell endpoint: public S3 listeners on a cell's node, to which clients connect directly. It runs the router's
//! request [phases](crate::phases) inside the node.
//!
//! The endpoint has no routing table. It asks the node's [`LocalAccountLookup`] whether a request involves only
//! accounts that the cell may serve directly. Such a request goes to the node's S3 service in-process, or to another
//! node of the cell if this one cannot serve. All other requests are relayed to a router.

mod config;
mod local_accounts;

pub use config::{EndpointConfig, EndpointTls};
pub use local_accounts::LocalAccountLookup;
pub(crate) use local_accounts::LocalCell;

use crate::{
    Domains, Router, StartError, admin,
    listeners::{self, HttpsConfig},
    relay::RelayRouters,
    upstream::{Upstreams, body::AttemptBody, local_node::LocalNode},
};
use bulkhead_model::{CellId, RoutingTable, routing::NodeRoute};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{BoxError, ServerHandle},
    settings::LiveSettings,
    tls::{self, PublicTls, TransportSecurity},
};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use std::{convert::Infallible, net::SocketAddr, sync::Arc};
use tokio::sync::OnceCell;
use tower::Service;

/// The node that an endpoint runs in.
pub struct HostingNode {
    pub env: Env,
    pub cell: CellId,
    /// The node itself, with its internal S3 address.
    pub node: NodeRoute,
    /// Base domains for virtual-hosted-style requests.
    pub domains: Vec<String>,
    pub settings: LiveSettings,
    pub transport: TransportSecurity,
    /// The machine token: the shared secret that authenticates relayed requests to routers.
    pub machine_token: Token,
    pub local_accounts: Arc<dyn LocalAccountLookup>,
}

/// The endpoint of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Endpoint {
    router: Arc<Router>,
    local_cell: Arc<LocalCell>,
    /// The TLS certificates. They are loaded only once, because loading starts a task that watches their files.
    public_tls: Arc<OnceCell<PublicTls>>,
}

/// The running listeners of an endpoint.
#[derive(Debug)]
pub struct EndpointListeners {
    pub http: ServerHandle,
    pub https: Option<ServerHandle>,
    pub public_tls: Option<PublicTls>,
}

impl Endpoint {
    /// Creates an endpoint in front of the node's `s3` service. It knows no routers and no other nodes yet.
    pub fn new<S, B>(hosting_node: HostingNode, config: &EndpointConfig, s3: S) -> Self
    where
        S: Service<Request<AttemptBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let HostingNode { env, cell, node, domains, settings, transport, machine_token: token, local_accounts } =
            hosting_node;
        let upstreams = Upstreams::new(env.clone(), transport.client_config())
            .with_local_node(Some((LocalNode::new(node.node, s3), node.s3_address)));
        let local_cell =
            Arc::new(LocalCell { cell, node, local_accounts, routers: RelayRouters::new(&env, &transport, &token) });

        // The S3 service normalises its domains in the same way, because it and the endpoint must extract the same
        // bucket from a host name.
        let s3_domains = domains.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase()).collect();
        let domains = Domains { s3: s3_domains, websites: config.website_domains.clone() };
        let router = Router::build(env, domains, RoutingTable::default(), upstreams, settings);
        let router = Arc::new(Router { local_cell: Some(Arc::clone(&local_cell)), ..router });
        let endpoint = Self { router, local_cell, public_tls: Arc::default() };
        endpoint.set_cell_nodes(&[]);
        endpoint
    }

    /// Replaces the admin addresses of the routers.
    pub fn set_routers(&self, routers: &[SocketAddr]) {
        self.local_cell.routers.set_addresses(routers);
    }

    /// Replaces the nodes of the cell. This node is always included.
    pub fn set_cell_nodes(&self, nodes: &[NodeRoute]) {
        let others = nodes.iter().filter(|other| other.node != self.local_cell.node.node);
        let mut nodes: Vec<NodeRoute> = others.chain([&self.local_cell.node]).cloned().collect();
        nodes.sort_by_key(|route| route.node);
        self.router.upstreams.set_only_cell(self.local_cell.cell.clone(), nodes);
    }

    /// Returns the route `GET /tallies/CELL` for the node's admin listener. As on a router, it reports request
    /// statistics for each node of the cell.
    pub fn admin_routes(&self) -> axum::Router {
        admin::node_stats_route(Arc::clone(&self.router.upstreams))
    }

    /// Starts the public listeners. After an error none is running, and the call can be retried.
    ///
    /// # Errors
    /// Fails if a certificate cannot be used or an address cannot be bound.
    pub async fn listen(&self, config: &EndpointConfig) -> Result<EndpointListeners, StartError> {
        let mut https = None;
        if let Some(EndpointTls { listen, certificates, redirect, http2, .. }) = &config.tls {
            let open = || tls::open_public_tls(certificates, *http2, &self.router.env);
            let certificates = self.public_tls.get_or_try_init(open).await?;
            https =
                Some(HttpsConfig { name: "endpoint-tls", listen: *listen, certificates, redirects_http: *redirect });
        }

        let proxies = &config.trusted_proxies;
        let options = listeners::options("endpoint", &self.router.env, config.connections_per_source_max, proxies);
        let (http, https) = listeners::start(&self.router, config.listen, options, proxies, https).await?;
        Ok(EndpointListeners { http, https, public_tls: self.public_tls.get().cloned() })
    }
}
