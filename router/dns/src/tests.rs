//! Tests of the DNS server with a paused clock, and with simulated nodes whose responses to health probes the tests
//! control.

use crate::{
    authority::Authority,
    listeners::serve_connection,
    message::{Transport, respond},
    node_tracker::{NodeTracker, ProbeFn},
    zone::{CurrentZone, Zone},
};
use bulkhead_model::{
    AccountId, CellId, Epoch, NodeId, RoutingTable,
    api::{control_plane::DnsZone, endpoint::EndpointStatus},
    routing::{AccountRoute, NodeRoute, RoutingChange, VersionedChange},
    shuffle_sharding,
};
use bulkhead_router::routing::SharedRoutingTable;
use bulkhead_service::{Env, client::ClientError};
use hickory_proto::{
    op::{Edns, Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{io::AsyncWriteExt as _, time::sleep};

const ACCOUNT_DNS_NAME: &str = "123456789012.zone.test.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Dead,
    Hung,
    NotReady,
    AddressReused,
}

#[derive(Default)]
struct SimulatedNodes {
    faults: HashMap<SocketAddr, Fault>,
    probe_count: usize,
}

struct TestFleet {
    authority: Authority,
    simulated_nodes: Arc<Mutex<SimulatedNodes>>,
}

fn account() -> AccountId {
    ACCOUNT_DNS_NAME[..12].parse().expect("an account ID")
}

fn cell_id(cell: u16) -> CellId {
    format!("c{cell}").parse().expect("a cell name")
}

/// Returns a node's address, in which the port identifies the cell and the last segment of the IP address identifies
/// the node.
fn address(cell: u16, node: u16) -> SocketAddr {
    SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, cell, node], cell))
}

fn node_number_of(address: IpAddr) -> u16 {
    let IpAddr::V6(address) = address else { panic!("{address} is not a node") };
    address.segments()[7]
}

fn routes(cell: u16, nodes: u16) -> Vec<NodeRoute> {
    let az = |node| format!("az-{}", node % 3).parse().expect("an AZ");
    (1..=nodes)
        .map(|node| NodeRoute { node: NodeId(node.into()), az: az(node), s3_address: address(cell, node) })
        .collect()
}

async fn simulated_status(address: SocketAddr, fault: Option<Fault>) -> Result<EndpointStatus, ClientError> {
    let cell = match fault {
        Some(Fault::Dead) => return Err(ClientError::ConnectionLost("connection reset".into())),
        Some(Fault::Hung) => std::future::pending().await,
        Some(Fault::AddressReused) => cell_id(0),
        Some(Fault::NotReady) | None => cell_id(address.port()),
    };

    let node = node_number_of(address.ip());
    let ready = fault != Some(Fault::NotReady);
    let status = format!(r#"{{"cell": "{cell}", "node": {node}, "http": "{address}", "ready": {ready}}}"#);
    Ok(serde_json::from_str(&status).expect("a status"))
}

fn request(name: &str, record_type: RecordType) -> Message {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).expect("a name"), record_type));
    request
}

/// Advances the paused clock until every node has been probed again.
async fn wait_for_probes() {
    sleep(Duration::from_secs(5)).await;
}

impl TestFleet {
    /// A fleet whose only account is in cell 1.
    fn new(cells: u16, nodes: u16) -> Self {
        let env = Env::for_tests(1);
        let simulated_nodes = Arc::<Mutex<SimulatedNodes>>::default();
        let cells = (1..=cells).map(|cell| (cell_id(cell), routes(cell, nodes))).collect();
        let table =
            Arc::new(SharedRoutingTable::new(RoutingTable { cells, ..RoutingTable::default() }, Box::new(|_| {})));
        let probed_nodes = Arc::clone(&simulated_nodes);

        let probe: ProbeFn = Box::new(move |address| {
            let mut simulated_nodes = probed_nodes.lock();
            simulated_nodes.probe_count += 1;
            Box::pin(simulated_status(address, simulated_nodes.faults.get(&address).copied()))
        });

        let node_tracker = NodeTracker::start(&env, Arc::clone(&table), probe);
        let zone = CurrentZone::default();
        let name_servers = (0..10).map(|n| format!("ns{n:060}.test")).collect();
        let definition =
            DnsZone { zone: "zone.test".into(), name_servers, acme_challenge: None, acme_challenge_cname: None };
        zone.set(Zone::new(&definition, None).expect("a zone"));

        let authority = Authority { zone, routing_table: table, node_tracker, clock: env.clock, rng: env.rng };
        let fleet = Self { authority, simulated_nodes };
        fleet.apply_routing_change(RoutingChange::Account {
            account: account(),
            route: AccountRoute { cell: cell_id(1), epoch: Epoch(1) },
        });
        fleet
    }

    fn apply_routing_change(&self, change: RoutingChange) {
        let table = &self.authority.routing_table;
        table.apply_changes(vec![VersionedChange { version: table.snapshot().version + 1, change }]);
    }

    fn inject_fault(&self, cell: u16, node: u16, fault: Fault) {
        self.simulated_nodes.lock().faults.insert(address(cell, node), fault);
    }

    fn send(&self, request: &Message, transport: Transport) -> Message {
        let response = respond(&self.authority, &request.to_vec().expect("a request"), transport);
        Message::from_vec(&response.expect("a response")).expect("a valid response")
    }

    fn query(&self, name: &str, record_type: RecordType) -> Message {
        self.send(&request(name, record_type), Transport::Udp)
    }

    fn resolved_nodes(&self) -> BTreeSet<u16> {
        let answers = self.query(ACCOUNT_DNS_NAME, RecordType::AAAA).answers;
        answers.iter().map(|record| node_number_of(record.data.ip_addr().expect("an address"))).collect()
    }
}

fn zone_with_challenge(value: Option<&str>, target: Option<&str>) -> DnsZone {
    DnsZone {
        zone: "zone.test".into(),
        name_servers: vec!["ns.test".into()],
        acme_challenge: value.map(Into::into),
        acme_challenge_cname: target.map(Into::into),
    }
}

#[tokio::test(start_paused = true)]
async fn failed_node_is_omitted_within_ten_seconds_and_returns_on_recovery() {
    for fault in [Fault::Dead, Fault::Hung, Fault::NotReady, Fault::AddressReused] {
        for offset_ms in (10..4000).step_by(250) {
            let fleet = TestFleet::new(1, 3);
            sleep(Duration::from_millis(offset_ms)).await;
            let ttl = fleet.query(ACCOUNT_DNS_NAME, RecordType::AAAA).answers[0].ttl;
            fleet.inject_fault(1, 2, fault);
            sleep(Duration::from_secs((10 - ttl).into())).await;
            assert_eq!(fleet.resolved_nodes(), [1, 3].into(), "{fault:?} after {offset_ms} ms");
            fleet.simulated_nodes.lock().faults.clear();
            wait_for_probes().await;
            assert_eq!(fleet.resolved_nodes(), [1, 2, 3].into());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn thousand_hung_cells_do_not_delay_the_probes_of_another() {
    let fleet = TestFleet::new(1001, 3);
    wait_for_probes().await;
    assert!(fleet.authority.unmet_readiness_conditions().is_empty());
    (2..=1001).for_each(|cell| (1..=3).for_each(|node| fleet.inject_fault(cell, node, Fault::Hung)));
    fleet.inject_fault(1, 2, Fault::Hung);
    wait_for_probes().await;
    assert_eq!(fleet.resolved_nodes(), [1, 3].into());
}

#[tokio::test(start_paused = true)]
async fn probes_track_changes_to_cell_membership() {
    let fleet = TestFleet::new(1, 3);
    wait_for_probes().await;
    fleet.apply_routing_change(RoutingChange::Cell { cell: cell_id(1), nodes: routes(1, 4).split_off(1) });
    assert_eq!(fleet.resolved_nodes(), [2, 3].into());
    wait_for_probes().await;
    assert_eq!(fleet.resolved_nodes(), [2, 3, 4].into());
    fleet.apply_routing_change(RoutingChange::CellRemoved { cell: cell_id(1) });
    fleet.simulated_nodes.lock().probe_count = 0;
    wait_for_probes().await;
    assert_eq!(fleet.simulated_nodes.lock().probe_count, 0);
}

#[tokio::test(start_paused = true)]
async fn account_resolves_to_its_assigned_nodes_until_all_are_down() {
    let fleet = TestFleet::new(1, 9);
    let azs_and_nodes: Vec<_> = routes(1, 9).into_iter().map(|route| (route.az, route.node)).collect();
    let assigned_nodes: BTreeSet<_> =
        shuffle_sharding::nodes_for_account(account(), &azs_and_nodes).values().map(|node| node.0 as u16).collect();
    for &node in &assigned_nodes {
        wait_for_probes().await;
        assert_eq!(fleet.resolved_nodes(), assigned_nodes.range(node..).copied().collect());
        fleet.inject_fault(1, node, Fault::Dead);
    }

    wait_for_probes().await;
    assert_eq!(fleet.resolved_nodes().difference(&assigned_nodes).count(), 3);
}

#[tokio::test(start_paused = true)]
async fn cell_without_a_ready_node_resolves_to_its_healthiest_nodes() {
    let fleet = TestFleet::new(1, 3);
    assert_eq!(fleet.query(ACCOUNT_DNS_NAME, RecordType::AAAA).metadata.response_code, ResponseCode::ServFail);
    assert_eq!(fleet.authority.unmet_readiness_conditions(), ["the first probe of each cell"]);
    wait_for_probes().await;
    (1..=3).for_each(|node| fleet.inject_fault(1, node, Fault::Dead));
    wait_for_probes().await;
    assert_eq!(fleet.resolved_nodes(), [1, 2, 3].into());
    fleet.inject_fault(1, 3, Fault::NotReady);
    wait_for_probes().await;
    assert_eq!(fleet.resolved_nodes(), [3].into());
}

#[tokio::test(start_paused = true)]
async fn unknown_account_gets_nxdomain_only_if_routing_table_is_up_to_date() {
    let fleet = TestFleet::new(1, 3);
    for (is_up_to_date, code) in [(true, ResponseCode::NXDomain), (false, ResponseCode::ServFail)] {
        fleet.authority.routing_table.set_up_to_date(is_up_to_date);
        assert_eq!(fleet.query("210987654321.zone.test.", RecordType::A).metadata.response_code, code);
        assert_eq!(fleet.query("www.zone.test.", RecordType::A).metadata.response_code, ResponseCode::NXDomain);
    }
}

#[tokio::test(start_paused = true)]
async fn acme_challenge_is_served_as_text_or_alias() {
    let fleet = TestFleet::new(1, 3);
    let alias = "CNAME _acme-challenge.other.test.";
    for (value, target, expected) in [
        (None, None, ["", ""]),
        (Some("Digest"), None, ["TXT Digest", ""]),
        (Some("Digest"), Some("_acme-challenge.other.test"), [alias, alias]),
    ] {
        let definition = zone_with_challenge(value, target);
        fleet.authority.zone.set(Zone::new(&definition, Some(fleet.authority.clock.now())).expect("a zone"));

        let answers = [RecordType::TXT, RecordType::A].map(|record_type| {
            let response = fleet.query("_ACME-challenge.zone.test.", record_type);
            assert_eq!(response.metadata.response_code, ResponseCode::NoError);
            let record = response.answers.first();
            record.map(|record| format!("{} {}", record.data.record_type(), record.data)).unwrap_or_default()
        });
        assert_eq!(answers, expected);

        let subdomain = fleet.query("a._acme-challenge.zone.test.", RecordType::TXT);
        assert_eq!(subdomain.metadata.response_code, ResponseCode::NXDomain);
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_acme_challenge_is_not_served() {
    let fleet = TestFleet::new(1, 3);
    let response_code = || fleet.query("_acme-challenge.zone.test.", RecordType::TXT).metadata.response_code;
    for (value, target, expected) in [
        (None, None, ResponseCode::ServFail),
        (Some("Digest"), None, ResponseCode::ServFail),
        (None, Some("_acme-challenge.other.test"), ResponseCode::NoError),
    ] {
        let definition = zone_with_challenge(value, target);
        fleet.authority.zone.set(Zone::new(&definition, None).expect("a zone"));
        assert_eq!(response_code(), expected, "a saved zone");

        fleet.authority.zone.set(Zone::new(&definition, Some(fleet.authority.clock.now())).expect("a zone"));
        sleep(Duration::from_secs(8)).await;
        assert_eq!(response_code(), ResponseCode::NoError);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(response_code(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn large_response_requires_edns_or_tcp() {
    let fleet = TestFleet::new(1, 3);
    let mut request = request("zone.test.", RecordType::NS);
    assert!(fleet.send(&request, Transport::Udp).metadata.truncation);
    assert_eq!(fleet.send(&request, Transport::Tcp).answers.len(), 10);
    request.edns.insert(Edns::new()).set_max_payload(4096);
    assert_eq!(fleet.send(&request, Transport::Udp).answers.len(), 10);
}

#[tokio::test(start_paused = true)]
async fn malformed_queries_are_answered_and_responses_are_ignored() {
    let fleet = TestFleet::new(1, 3);
    let mut request = request(ACCOUNT_DNS_NAME, RecordType::AAAA);
    wait_for_probes().await;

    let intact_request = request.set_edns(Edns::new()).to_vec().expect("a request");
    let response_code = |input: &[u8]| {
        let response = respond(&fleet.authority, input, Transport::Udp)?;
        Some(Message::from_vec(&response).expect("a valid response").metadata.response_code)
    };

    for offset in 0..intact_request.len() {
        assert_eq!(response_code(&intact_request[..offset]), (offset >= 12).then_some(ResponseCode::FormErr));
        for byte in 0..=u8::MAX {
            let mut damaged_request = intact_request.clone();
            damaged_request[offset] = byte;
            let is_response = damaged_request[2] & 0x80 != 0;
            assert_eq!(response_code(&damaged_request).is_none(), is_response, "{damaged_request:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_slow_and_oversized_tcp_requests_are_disconnected() {
    let fleet = TestFleet::new(1, 3);
    for (input, reason) in
        [(&[][..], ErrorKind::TimedOut), (&[0, 40, 1], ErrorKind::TimedOut), (&[0xff, 0xff], ErrorKind::InvalidData)]
    {
        let (mut client, server) = tokio::io::duplex(64);
        client.write_all(input).await.expect("connected");
        assert_eq!(serve_connection(server, &fleet.authority).await.kind(), reason);
    }
}
