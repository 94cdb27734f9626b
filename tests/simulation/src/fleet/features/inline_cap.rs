//! A fleet simulation feature in which cells have little index space for inline bodies, so writes and transfers store
//! small objects as chunks.

use super::{Action, Actor, Feature};
use crate::fleet::{layout::INLINE_CAP_STEP, run::Fleet};
use async_trait::async_trait;
use bulkhead_cell_index::view::IndexView;

const NODES_AT_CAP_COUNTER: &str = "nodes at the inline cap";

pub struct InlineBytesCap;

#[async_trait(?Send)]
impl Feature for InlineBytesCap {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(INLINE_CAP_STEP, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if seed % 5 == 3 { vec![INLINE_CAP_STEP] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[NODES_AT_CAP_COUNTER]
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let Some(cap) = fleet.layout.inline_bytes_cap else { return };
        for (_, replica) in fleet.world.submit_and_wait(|world| world.replicas()).await {
            if IndexView::new(replica.local_view()).inline_bytes().expect("an in-memory index cannot fail") >= cap {
                fleet.increment_counter(NODES_AT_CAP_COUNTER.into());
            }
        }
    }
}
