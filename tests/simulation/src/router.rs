//! A simulated router: the real code on a machine of its own.
//!
//! Its saved table outlives it. Fetching the table is not simulated: the world delivers it after a delay.

use crate::{
    entropy::mixed,
    host::Up,
    line::{Door, Exchange},
    net::{Act, CLIENTS, HostId, Message, S3_PORT, Wires, address},
};
use bulkhead_model::RoutingTable;
use bulkhead_router::{Domains, Router, upstream::Upstreams};
use bulkhead_service::{
    http::{Options, serve_connection},
    settings::Live,
};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// A router, up or down.
pub struct RouterHost {
    pub id: HostId,
    seed: u64,
    lives: u64,
    pub up: Option<Up>,
    /// The router of the running process. Its `door` keeps it alive.
    running: Weak<Router>,
    /// The newest table that it ever had.
    saved: Arc<Mutex<RoutingTable>>,
}

impl RouterHost {
    /// A router that has never run, with its first table.
    pub fn new(id: HostId, seed: u64, table: RoutingTable) -> Self {
        let seed = mixed(seed ^ mixed(id as u64));
        Self { id, seed, lives: 0, up: None, running: Weak::new(), saved: Arc::new(Mutex::new(table)) }
    }

    /// Powers up and serves.
    pub fn start(&mut self, now: u64, wires: &Wires) {
        self.lives += 1;
        let up = Up::bare(now, mixed(self.seed ^ self.lives));
        let dial = Exchange { host: self.id, wires: wires.clone(), clock: up.clock.clone() };
        let env = up.env.clone();
        let saved = self.saved.lock().clone();
        let router = up.runtime.block_on(async move {
            let upstreams = Upstreams::over(env.clone(), Arc::new(dial));
            Router::new(env, Domains::default(), saved, upstreams, Live::default())
        });
        drop(up.door.set(door(&router)));
        self.running = Arc::downgrade(&router);
        self.up = Some(up);
    }

    /// Goes down.
    pub fn stop(&mut self) {
        self.up = None;
    }

    /// Sends it a table that arrives after `delay` milliseconds.
    pub fn tell(&self, table: RoutingTable, delay: u64, wires: &Wires) {
        let running = Weak::clone(&self.running);
        let saved = Arc::clone(&self.saved);
        let label = format!("table {}", table.version);
        let act = Act::End(Box::new(move || {
            // Its process has ended. The next one gets a table when it starts.
            let Some(router) = running.upgrade() else { return };
            if router.table.replace(table.clone()).is_ok() {
                router.table.heard(true);
                *saved.lock() = table;
            }
        }));
        wires.send_late(Message { from: CLIENTS, to: self.id, label, act, of: None }, delay);
    }
}

/// Serves a client's connection, as the router's listener does.
fn door(router: &Arc<Router>) -> Door {
    let env = router.env.clone();
    let handler = Arc::clone(router).handler();
    Arc::new(move |line| {
        let env = env.clone();
        let handler = handler.clone();
        let caller = line.caller();
        Box::pin(async move {
            serve_connection(&env, line, address(S3_PORT, caller), &Options::new("s3"), handler).await;
        })
    })
}
