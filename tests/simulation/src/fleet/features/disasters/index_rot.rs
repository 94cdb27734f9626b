//! Damages one row in the index of every node of the first cell. Each row stays intact on some node, so the cell must
//! repair itself without an operator.

use super::{OBJECT_SIZES, REPAIR_TIMEOUT_MS, check_cell_is_healthy, first_cell_nodes, power_off, write_objects};
use crate::fleet::{features::Invariant, history::MINUTE_MS, layout::DISASTER_STEP, run::Fleet};
use bulkhead_cell_index::keys::inline;
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeMap;

pub(super) async fn damage_every_index_and_check_repair(fleet: &Fleet) {
    write_objects(fleet, "rot-1", None).await;
    write_objects(fleet, "rot-2", None).await;
    fleet.sleep_ms(500).await;

    let nodes = first_cell_nodes(fleet).await;
    let hosts: Vec<_> = nodes.iter().map(|node| node.host).collect();
    let bodies_of = |node: &super::NodeProgram| small_bodies(&node.index_disk.newest_database().expect("an index"));
    let expected = nodes.iter().flat_map(bodies_of).max_by_key(BTreeMap::len).expect("an intact index");
    assert!(expected.len() >= 2, "the nodes need different rows");

    power_off(fleet, hosts.clone()).await;
    fleet.record_fault(DISASTER_STEP, None, "one row of every index is corrupted".to_owned());
    for (node, key) in nodes.iter().zip(expected.keys().cycle()) {
        let host = node.host;
        node.index_disk.corrupt_row(inline::FAMILY, key);
        fleet.world.submit(move |world| world.start_host(host));
    }

    // Advance the clocks until the first scrub is due.
    fleet.sleep_ms(5_000).await;
    fleet.jump_clocks(11 * MINUTE_MS).await;

    let result = fleet.retry_for(REPAIR_TIMEOUT_MS, async || {
        for &host in &hosts {
            let stores = fleet.world.submit_and_wait(move |world| world.replica_and_chunk_store(host)).await;
            let (replica, _) = stores.ok_or("a node is down")?;
            let bodies = small_bodies(&replica.local_view()).map_err(|error| format!("host {host}: {error}"))?;
            if bodies != expected {
                return Err(format!("host {host} has {} rows of {}, or other values", bodies.len(), expected.len()));
            }
        }
        Ok(())
    });

    let result = result.await;
    fleet.require(result.is_ok(), Invariant::SurvivingObjectsRecovered, || format!("no merged index: {result:?}"));
    fleet.increment_counter("indexes merged".into());
    check_cell_is_healthy(fleet).await;
}

/// Returns the rows that hold the bodies of the smallest objects, which nobody deletes.
fn small_bodies(state: &dyn StateReader) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
    let mut bodies = BTreeMap::new();
    let mut cursor = state.cursor(inline::FAMILY);
    cursor.seek(&[])?;
    while let Some((key, value)) = cursor.entry() {
        if (OBJECT_SIZES[0]..OBJECT_SIZES[0] + 100).contains(&value.len()) {
            bodies.insert(key.to_vec(), value.to_vec());
        }
        cursor.advance()?;
    }

    Ok(bodies)
}
