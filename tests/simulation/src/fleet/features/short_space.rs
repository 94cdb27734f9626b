//! A fleet simulation scenario in which an account is backed up, restored, rewound and moved while disk space is short.
//! The tenant writes several times the space of a cell within the grace period, so garbage must be freed early.

use super::{Action, Actor, Feature, Invariant, objects::unversioned_bucket};
use crate::{
    fleet::{
        history::CLOCK_SKEW_MS, layout::SHORT_SPACE_STEP, programs::Program, run::Fleet, steps::Step, tenant::Request,
        world::SimulatedWorld,
    },
    recorder::generate_content,
};
use async_trait::async_trait;
use bulkhead_api::periods::format_with_millis;
use bulkhead_cell_chunks::disk::Disk as _;
use bulkhead_model::Timestamp;
use std::{cell::Cell, ops::RangeInclusive};

const ACCOUNT: usize = 0;
/// The free space of each node beyond its reserve, at the start.
const NODE_BYTES: u64 = 8 << 20;
/// Several chunks, so that a transfer reads an object in several calls.
const OBJECT_BYTES: usize = 128 << 10;
/// Enough overwrites to fill a node.
const FILLING_WRITES: u64 = NODE_BYTES / OBJECT_BYTES as u64;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// A key that is overwritten only to push the versions of the others out of the undo log.
const FILLER_KEY: &str = "filler";
const PAUSE_BETWEEN_WRITES_MS: u64 = 100;

pub struct ShortSpace;

#[async_trait(?Send)]
impl Feature for ShortSpace {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(SHORT_SPACE_STEP, 0)]
    }

    async fn perform_action(&self, fleet: &Fleet, _: Step) {
        let shrink = async || fleet.world.submit_and_wait(shrink_disks).await.ok_or(String::new());
        fleet.eventually(shrink).await.expect("every node measures its disk");
        if let Err(reason) = (Scenario { fleet, last_content_id: Cell::new(0) }).run().await {
            fleet.require(false, Invariant::WritesReadable, || reason);
        }
    }
}

/// Leaves [`NODE_BYTES`] free on every node. Changes nothing unless all nodes know their free space.
fn shrink_disks(world: &mut SimulatedWorld) -> Option<()> {
    let mut capacities = Vec::new();
    for (id, host) in &world.hosts {
        let Program::Node(node) = &host.program else { continue };
        let free_bytes = world.replica_and_chunk_store(*id)?.1.local_store().space_for_chunks()?.free_bytes;
        capacities.push((&node.chunk_disk, node.chunk_disk.total_bytes()? - free_bytes.unsigned_abs() + NODE_BYTES));
    }

    for (disk, capacity) in capacities {
        disk.set_capacity(capacity);
    }
    Some(())
}

struct Scenario<'a> {
    fleet: &'a Fleet,
    /// Each write has the next content id.
    last_content_id: Cell<u64>,
}

impl Scenario<'_> {
    async fn run(&self) -> Result<(), String> {
        let fleet = self.fleet;
        let id = fleet.account_id(ACCOUNT);
        self.fill_disks().await?;

        let backed_up_ids = self.run_during_overwrites(format!("backup start {id}")).await?;
        self.overwrite_keys().await?;
        self.fill_disks().await?;
        self.run_command(format!("backup restore {id} --bucket {} --yes", unversioned_bucket(ACCOUNT))).await?;
        self.check_contents(backed_up_ids, "the restore").await?;

        let rewound_ids = self.overwrite_keys().await?;
        fleet.sleep_ms(2 * CLOCK_SKEW_MS).await;
        let target_time = format_with_millis(Timestamp(fleet.now_ms()));
        fleet.sleep_ms(2 * CLOCK_SKEW_MS).await;
        self.overwrite_keys().await?;
        self.run_command(format!("account rewind {id} --at {target_time} --yes")).await?;
        self.fill_disks().await?;
        self.check_contents(rewound_ids, "the rewind").await?;

        let other_cell = if fleet.current_cell(ACCOUNT).await == 1 { 2 } else { 1 };
        let last_id = *self.run_during_overwrites(format!("account move {id} --to c{other_cell}")).await?.end();
        self.fill_disks().await?;
        self.check_contents(last_id + 1 - KEYS.len() as u64..=last_id, "the move").await
    }

    async fn put(&self, key: &str) -> Result<(), String> {
        self.last_content_id.update(|id| id + 1);
        let request = request("PUT", key).body(generate_content(self.last_content_id.get(), OBJECT_BYTES));
        let reply = self.fleet.send_with_retries(ACCOUNT, request).await;
        if reply.is_success() { Ok(()) } else { Err(format!("{key} cannot be overwritten: {reply}")) }
    }

    async fn fill_disks(&self) -> Result<(), String> {
        for _ in 0..FILLING_WRITES {
            self.put(FILLER_KEY).await?;
        }
        Ok(())
    }

    /// Writes each key once, and returns the content ids.
    async fn overwrite_keys(&self) -> Result<RangeInclusive<u64>, String> {
        let first_id = self.last_content_id.get() + 1;
        for key in KEYS {
            self.put(key).await?;
            self.fleet.sleep_ms(PAUSE_BETWEEN_WRITES_MS).await;
        }
        Ok(first_id..=self.last_content_id.get())
    }

    async fn run_command(&self, command_line: String) -> Result<(), String> {
        let command_line = format!("{command_line} --wait 60");
        let result = self.fleet.run_cli_and_record(SHORT_SPACE_STEP, ACCOUNT, command_line.clone()).await;
        if result.is_success() { Ok(()) } else { Err(format!("`{command_line}` failed: {}", result.text)) }
    }

    /// Overwrites the keys before and during a command. Returns the content ids that the keys had meanwhile.
    async fn run_during_overwrites(&self, command_line: String) -> Result<RangeInclusive<u64>, String> {
        let first_id = *self.overwrite_keys().await?.start();
        let has_finished = Cell::new(false);
        let command = async {
            let result = self.run_command(command_line).await;
            has_finished.set(true);
            result
        };
        let overwrites = async {
            while !has_finished.get() {
                self.overwrite_keys().await?;
            }
            Ok(())
        };

        futures::future::try_join(command, overwrites).await?;
        Ok(first_id..=self.last_content_id.get())
    }

    /// Checks that each key has the complete body of one of its writes. `content_ids` starts at the first key.
    async fn check_contents(&self, content_ids: RangeInclusive<u64>, operation: &str) -> Result<(), String> {
        for (index, key) in KEYS.into_iter().enumerate() {
            let reply = self.fleet.send_with_retries(ACCOUNT, request("GET", key)).await;
            let mut ids_of_key = content_ids.clone().skip(index).step_by(KEYS.len());
            if !ids_of_key.any(|id| reply.body == generate_content(id, OBJECT_BYTES)) {
                return Err(format!("{key} has the wrong bytes after {operation}: {reply}"));
            }
        }
        Ok(())
    }
}

fn request(method: &str, key: &str) -> Request {
    Request::new(method, format!("{}/{key}", unversioned_bucket(ACCOUNT)))
}
