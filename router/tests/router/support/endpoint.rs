//! A real cell endpoint in front of a scripted node, with a real router beside it.

use super::{ControlPlane, FakeNode, KEY, TIMEOUT, account, add_cell, any, router, routes, send, table};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    routing::{Change, Home},
};
use bulkhead_router::{
    Started,
    endpoint::{Endpoint, EndpointConfig, Host, Listening, Locality},
    upstream::body::TryBody,
};
use bulkhead_service::{Env, auth::Token, client::full, env::Clock, http::RequestBody, settings::Live, tls::Wire};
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

/// An index with one account, its key [`KEY`] and its bucket `bucket`.
#[derive(Default)]
pub struct Index {
    pub has_standby: AtomicBool,
    pub is_catching_up: AtomicBool,
}

impl Locality for Index {
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId> {
        (bucket == "bucket").then(account)
    }

    fn key_owner(&self, key: &AccessKeyId) -> Option<AccountId> {
        (key.as_str() == KEY).then(account)
    }

    fn settling(&self, _: AccountId) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn epoch(&self, id: AccountId) -> Option<Epoch> {
        (id == account() && !self.has_standby.load(Ordering::SeqCst)).then_some(Epoch(1))
    }

    fn is_ready(&self) -> bool {
        !self.is_catching_up.load(Ordering::SeqCst)
    }
}

/// The endpoint of cell c1. Cell c2 has the second account and its bucket `foreign`.
pub struct CellEndpoint {
    /// Gets the endpoint's in-process calls.
    pub local: Arc<FakeNode>,
    /// Gets the endpoint's tries at another node.
    pub peer: FakeNode,
    /// Get the router's requests to each cell.
    pub c1: FakeNode,
    pub c2: FakeNode,
    pub index: Arc<Index>,
    pub endpoint: Endpoint,
    pub router: Started,
    pub control_plane: ControlPlane,
    pub dir: TempDir,
    listening: Listening,
}

impl CellEndpoint {
    pub async fn start() -> Self {
        let local = Arc::new(FakeNode::start().await);
        let peer = FakeNode::start().await;
        let c1 = FakeNode::start().await;
        let c2 = FakeNode::start().await;
        let mut table = table(1, ("c1", 1), &[("c1", &[&c1])]);
        add_cell(&mut table, "c2", &[c2.address]);
        table.buckets.insert("foreign".into(), AccountId::new(AccountId::FIRST + 1).expect("in range"));
        let control_plane = ControlPlane::start(table).await;
        let dir = tempfile::tempdir().expect("a directory");
        let router = router(dir.path(), control_plane.address()).await;
        // The node's own address is not that of `local`, so a try over the network would be noticed.
        let nodes = routes([c1.address, peer.address].into_iter());
        let index = Arc::new(Index::default());
        let host = Host {
            env: Env::for_tests(5),
            cell: "c1".parse().expect("a label"),
            node: nodes[0].clone(),
            domains: vec!["localhost".into()],
            settings: Live::default(),
            wire: Wire::Plain,
            token: Token::new(&"t".repeat(32)).expect("long enough"),
            locality: index.clone(),
        };
        let node = Arc::clone(&local);
        let service = tower::service_fn(move |request: Request<TryBody>| {
            let node = node.clone();
            let request = request.map(|body| RequestBody::of_answer(body, TIMEOUT, Clock::system()));
            async move { Ok::<_, Infallible>(node.call(request).await) }
        });
        let config = EndpointConfig::new(any());
        let endpoint = Endpoint::new(host, &config, service);
        endpoint.set_nodes(&nodes);
        endpoint.set_routers(&[router.admin()]);
        let listening = endpoint.listen(&config).await.expect("a free port");
        Self { local, peer, c1, c2, index, endpoint, router, control_plane, dir, listening }
    }

    pub fn address(&self) -> SocketAddr {
        self.listening.http.address
    }

    pub async fn send(&self, method: Method, target: &str, body: impl Into<Bytes>) -> Response<Bytes> {
        send(self.address(), method, target, full(body.into())).await
    }

    /// Moves the account to c2 in the router's table, but not in the node's index.
    pub async fn route_to_c2(&self) {
        let home = Home { cell: "c2".parse().expect("a label"), epoch: Epoch(2) };
        self.control_plane.change(Change::Account { account: account(), home });
        self.router.table.wait_for(TIMEOUT, |table| (table.version > 1).then_some(())).await.expect("a new table");
    }
}
