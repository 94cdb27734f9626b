//! Cells have little room for inline bodies, so writes and transfers store small objects as chunks.

use super::{Action, Actor, Feature};
use crate::fleet::{scenario::Fleet, shape::INLINE_CAP};
use async_trait::async_trait;
use bulkhead_cell_index::view::IndexView;

const REACHED: &str = "nodes at the inline cap";

pub struct InlineCap;

#[async_trait(?Send)]
impl Feature for InlineCap {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.does(INLINE_CAP, 0)]
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        if seed % 5 == 3 { vec![INLINE_CAP] } else { Vec::new() }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[REACHED]
    }

    async fn check(&self, fleet: &Fleet) {
        let Some(cap) = fleet.shape.inline_cap else { return };
        for (_, replica) in fleet.world.with(|world| world.replicas()).await {
            if IndexView::new(replica.local_view()).inline_bytes().expect("memory") >= cap {
                fleet.count(REACHED.into());
            }
        }
    }
}
