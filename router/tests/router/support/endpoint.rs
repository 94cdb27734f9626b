//! A test fixture: a real cell endpoint (a node's own S3 listener) in front of a scripted node, together with a real
//! router.

use super::{
    ACCESS_KEY_ID, FakeControlPlane, FakeNode, TIMEOUT, add_cell_with_other_account, any_port, build_routing_table,
    node_routes, send, start_router_for, test_account_id,
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    routing::{AccountRoute, RoutingChange},
};
use bulkhead_router::{
    RunningRouter,
    endpoint::{Endpoint, EndpointConfig, EndpointListeners, HostingNode, LocalAccountLookup},
    upstream::body::AttemptBody,
};
use bulkhead_service::{
    auth::Token, client::full_body, env::Clock, http::RequestBody, settings::LiveSettings, tls::TransportSecurity,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tempfile::TempDir;

/// A fake of the cell's index. It contains one account, with the key [`ACCESS_KEY_ID`] and a bucket named `bucket`.
#[derive(Default)]
pub struct FakeIndex {
    pub has_standby: AtomicBool,
    pub is_catching_up: AtomicBool,
}

impl LocalAccountLookup for FakeIndex {
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId> {
        (bucket == "bucket").then(test_account_id)
    }

    fn key_owner(&self, key: &AccessKeyId) -> Option<AccountId> {
        (key.as_str() == ACCESS_KEY_ID).then(test_account_id)
    }

    fn wait_for_route_check(&self, _: AccountId) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn epoch_if_served_directly(&self, id: AccountId) -> Option<Epoch> {
        (id == test_account_id() && !self.has_standby.load(Ordering::SeqCst)).then_some(Epoch(1))
    }

    fn is_ready(&self) -> bool {
        !self.is_catching_up.load(Ordering::SeqCst)
    }
}

/// The real endpoint of cell c1 and a real router, with fake nodes and a fake control plane. Cell c2 serves a second
/// account, whose bucket is named `foreign`.
pub struct EndpointFixture {
    /// The node in which the endpoint runs. It receives the endpoint's in-process calls.
    pub local_node: Arc<FakeNode>,
    /// Receives the requests that the endpoint sends to another node of its cell.
    pub peer_node: FakeNode,
    /// `c1_node` and `c2_node` receive the requests that the router sends to cells c1 and c2.
    pub c1_node: FakeNode,
    pub c2_node: FakeNode,
    pub index: Arc<FakeIndex>,
    pub endpoint: Endpoint,
    pub router: RunningRouter,
    pub control_plane: FakeControlPlane,
    pub dir: TempDir,
    endpoint_listeners: EndpointListeners,
}

impl EndpointFixture {
    pub async fn start() -> Self {
        let local_node = Arc::new(FakeNode::start().await);
        let peer_node = FakeNode::start().await;
        let c1_node = FakeNode::start().await;
        let c2_node = FakeNode::start().await;
        let mut table = build_routing_table(1, ("c1", 1), &[("c1", &[&c1_node])]);
        add_cell_with_other_account(&mut table, "c2", &[c2_node.address]);
        table.buckets.insert("foreign".into(), AccountId::new(AccountId::FIRST + 1).expect("in range"));

        let (router, control_plane, dir) = start_router_for(table).await;

        // In the endpoint's list of nodes, the local node has the address of `c1_node` instead of that of `local_node`.
        // If the endpoint wrongly called its own node over the network, the request would show up at `c1_node`.
        let nodes = node_routes([c1_node.address, peer_node.address].into_iter());
        let index = Arc::new(FakeIndex::default());
        let hosting_node = HostingNode {
            env: super::router_env(5),
            cell: "c1".parse().expect("a valid name"),
            node: nodes[0].clone(),
            domains: vec!["localhost".into()],
            settings: LiveSettings::default(),
            transport: TransportSecurity::Plain,
            machine_token: Token::new(&"t".repeat(32)).expect("long enough"),
            local_accounts: index.clone(),
        };

        let node = Arc::clone(&local_node);
        let service = tower::service_fn(move |request: Request<AttemptBody>| {
            let node = node.clone();
            let request = request.map(|body| RequestBody::from_http_body(body, TIMEOUT, Clock::system()));
            async move { Ok::<_, Infallible>(node.call(request).await) }
        });

        let config = EndpointConfig::new(any_port());
        let endpoint = Endpoint::new(hosting_node, &config, service);
        endpoint.set_cell_nodes(&nodes);
        endpoint.set_routers(&[router.admin_address()]);

        let endpoint_listeners = endpoint.listen(&config).await.expect("a free port");
        Self {
            local_node,
            peer_node,
            c1_node,
            c2_node,
            index,
            endpoint,
            router,
            control_plane,
            dir,
            endpoint_listeners,
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.endpoint_listeners.http.address
    }

    pub async fn send(&self, method: Method, target: &str, body: impl Into<Bytes>) -> Response<Bytes> {
        send(self.address(), method, target, full_body(body.into())).await
    }

    /// Moves the account to c2 in the router's table, but not in the node's index.
    pub async fn route_account_to_c2(&self) {
        let route = AccountRoute { cell: "c2".parse().expect("a valid name"), epoch: Epoch(2) };
        self.control_plane.publish_change(RoutingChange::Account { account: test_account_id(), route });
        self.router
            .routing_table
            .wait_for(TIMEOUT, |table| (table.version > 1).then_some(()))
            .await
            .expect("a new table");
    }
}
