//! A cell endpoint: the router's [phases](crate::phases) inside a node, behind public listeners.
//!
//! The endpoint has no routing table. It asks the node's [`Locality`] whether a request involves only accounts that the
//! cell may serve directly. Such a request goes to the node's S3 service in-process, or to another node of the cell if
//! this one cannot serve. All other requests are relayed to a router.

mod config;
mod locality;

pub use config::{EndpointConfig, EndpointTls};
pub use locality::Locality;
pub(crate) use locality::OwnCell;

use crate::{
    Domains, Router, StartError, admin,
    listeners::{self, Https},
    relay::Routers,
    upstream::{Upstreams, body::TryBody, local::LocalNode},
};
use bulkhead_model::{CellId, RoutingTable, routing::NodeRoute};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{Boxed, Running},
    settings::Live,
    tls::{self, Public, Wire},
};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use std::{convert::Infallible, net::SocketAddr, sync::Arc};
use tokio::sync::OnceCell;
use tower::Service;

/// The node that an endpoint runs in.
pub struct Host {
    pub env: Env,
    pub cell: CellId,
    /// The node itself, with its internal S3 address.
    pub node: NodeRoute,
    /// Base domains for virtual-hosted-style requests.
    pub domains: Vec<String>,
    pub settings: Live,
    pub wire: Wire,
    /// The machine token, which routers require with relayed requests.
    pub token: Token,
    pub locality: Arc<dyn Locality>,
}

/// The endpoint of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Endpoint {
    router: Arc<Router>,
    own: Arc<OwnCell>,
    /// Opened once, because opening starts a task that watches the files.
    certificates: Arc<OnceCell<Public>>,
}

/// The running listeners of an endpoint.
#[derive(Debug)]
pub struct Listening {
    pub http: Running,
    pub https: Option<Running>,
    pub certificates: Option<Public>,
}

impl Endpoint {
    /// Creates an endpoint in front of the node's `s3` service. It knows no routers and no other nodes yet.
    pub fn new<S, B>(host: Host, config: &EndpointConfig, s3: S) -> Self
    where
        S: Service<Request<TryBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
    {
        let Host { env, cell, node, domains, settings, wire, token, locality } = host;
        let upstreams = Upstreams::new(env.clone(), wire.client()).with_local(LocalNode::new(node.node, s3));
        let own = Arc::new(OwnCell { cell, node, locality, routers: Routers::new(&env, &wire, &token) });
        // The S3 service normalises its domains in the same way. Both must find the same bucket in a host name.
        let s3 = domains.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase()).collect();
        let domains = Domains { s3, websites: config.website_domains.clone() };
        let router = Router::build(env, domains, RoutingTable::default(), upstreams, settings);
        let router = Arc::new(Router { endpoint: Some(Arc::clone(&own)), ..router });
        let endpoint = Self { router, own, certificates: Arc::default() };
        endpoint.set_nodes(&[]);
        endpoint
    }

    /// Replaces the admin addresses of the routers.
    pub fn set_routers(&self, routers: &[SocketAddr]) {
        self.own.routers.replace(routers);
    }

    /// Replaces the nodes of the cell. This node is always included.
    pub fn set_nodes(&self, nodes: &[NodeRoute]) {
        let others = nodes.iter().filter(|other| other.node != self.own.node.node);
        let mut nodes: Vec<NodeRoute> = others.chain([&self.own.node]).cloned().collect();
        nodes.sort_by_key(|route| route.node);
        self.router.upstreams.set_only_cell(self.own.cell.clone(), nodes);
    }

    /// `GET /tallies/CELL` as on a router, for the node's admin listener.
    pub fn admin_routes(&self) -> axum::Router {
        admin::tally_route(Arc::clone(&self.router.upstreams))
    }

    /// Starts the public listeners. After an error none is running, and the call can be retried.
    ///
    /// # Errors
    /// When a certificate cannot be used or an address cannot be bound.
    pub async fn listen(&self, config: &EndpointConfig) -> Result<Listening, StartError> {
        let mut https = None;
        if let Some(EndpointTls { listen, certificates, redirect, http2 }) = &config.tls {
            let open = || std::future::ready(tls::public(certificates, *http2, &self.router.env));
            let certificates = self.certificates.get_or_try_init(open).await?;
            https = Some(Https { name: "endpoint-tls", listen: *listen, certificates, redirect: *redirect });
        }
        let proxies = &config.trusted_proxies;
        let options = listeners::options("endpoint", config.connections_per_source_max, proxies);
        let (http, https) = listeners::start(&self.router, config.listen, options, proxies, https).await?;
        Ok(Listening { http, https, certificates: self.certificates.get().cloned() })
    }
}
