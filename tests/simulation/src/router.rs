//! A simulated router: the real code on a machine of its own.
//!
//! The router's saved routing table survives restarts. The router does not fetch new tables; instead, the simulation
//! delivers them after a delay.

use crate::{
    connection::{ConnectionHandler, Dialer},
    entropy::splitmix64,
    host::RunningMachine,
    net::{CLIENT_HOST, HostId, Message, MessageAction, Network, S3_PORT, host_address},
};
use bulkhead_model::RoutingTable;
use bulkhead_router::{Domains, Router, upstream::Upstreams};
use bulkhead_service::{
    http::{ListenerOptions, serve_connection},
    settings::LiveSettings,
};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// A router, up or down.
pub struct RouterHost {
    pub id: HostId,
    seed: u64,
    start_count: u64,
    pub machine: Option<RunningMachine>,
    /// The router of the running process. The machine's connection handler keeps it alive.
    running_router: Weak<Router>,
    /// The newest table that the router has ever had.
    saved_table: Arc<Mutex<RoutingTable>>,
}

impl RouterHost {
    /// A router that has never run, with its first table.
    pub fn new(id: HostId, seed: u64, table: RoutingTable) -> Self {
        let seed = splitmix64(seed ^ splitmix64(id as u64));
        Self {
            id,
            seed,
            start_count: 0,
            machine: None,
            running_router: Weak::new(),
            saved_table: Arc::new(Mutex::new(table)),
        }
    }

    /// Starts the machine and the router.
    pub fn start(&mut self, now: u64, network: &Network) {
        self.start_count += 1;
        let machine = RunningMachine::new(now, splitmix64(self.seed ^ self.start_count));
        let dialer = Dialer { host: self.id, network: network.clone(), clock: machine.clock.clone() };
        let env = machine.env.clone();
        let saved_table = self.saved_table.lock().clone();
        let router = machine.runtime.block_on(async move {
            let upstreams = Upstreams::with_dialer(env.clone(), Arc::new(dialer));
            Router::new(env, Domains::default(), saved_table, upstreams, LiveSettings::default())
        });

        drop(machine.connection_handler.set(connection_handler(&router)));
        self.running_router = Arc::downgrade(&router);
        self.machine = Some(machine);
    }

    /// Stops the machine.
    pub fn stop(&mut self) {
        self.machine = None;
    }

    /// Sends the router a table that arrives after `delay_ms`.
    pub fn send_table(&self, table: RoutingTable, delay_ms: u64, network: &Network) {
        let running_router = Weak::clone(&self.running_router);
        let saved_table = Arc::clone(&self.saved_table);
        let label = format!("table {}", table.version);
        let action = MessageAction::Callback(Box::new(move || {
            // Discard the table if the router's process has stopped. The next process is sent a table when it starts.
            let Some(router) = running_router.upgrade() else { return };
            if router.routing_table.replace(table.clone()).is_ok() {
                router.routing_table.set_up_to_date(true);
                *saved_table.lock() = table;
            }
        }));

        network.send_after(Message::new(CLIENT_HOST, self.id, label, action), delay_ms);
    }
}

/// Returns a handler that serves a client's connection, as the router's listener does.
fn connection_handler(router: &Arc<Router>) -> ConnectionHandler {
    let env = router.env.clone();
    let handler = Arc::clone(router).handler();
    Arc::new(move |stream| {
        let env = env.clone();
        let handler = handler.clone();
        let caller = stream.initiator_host();
        Box::pin(async move {
            serve_connection(&env, stream, host_address(S3_PORT, caller), &ListenerOptions::new("s3"), handler).await;
        })
    })
}
