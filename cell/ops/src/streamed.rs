//! Counts the uploads whose bodies a router streams to this node, so that a fence can wait for them.
//!
//! A router cannot send such a request again once its body has begun. So before a fence new ones are held back, and those that have begun get a moment to end.
//! This only spares clients a retry: the fence holds without it.

use bulkhead_cell_limits::moves::UPLOADS_LOOK;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::limits::{UPLOADS_AWAITED, UPLOADS_HELD};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};
use tokio::time::Instant;

type Route = (AccountId, Epoch);

/// Where the client sent an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    Router,
    Endpoint,
}

/// Cheap to clone; clones share it.
#[derive(Debug, Clone, Default)]
pub struct StreamedUploads(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<(Route, Via), u64>,
    held_until: BTreeMap<(Route, Via), Instant>,
}

/// An upload that runs, until this is dropped.
#[derive(Debug)]
pub struct StreamedUpload(StreamedUploads, (Route, Via));

impl StreamedUploads {
    /// Counts an upload; `None` if it is held back.
    pub fn begin(&self, route: Route, via: Via, now: Instant) -> Option<StreamedUpload> {
        let mut state = self.0.lock();
        if state.held_until.get(&(route, via)).is_some_and(|until| now < *until) {
            return None;
        }
        *state.running.entry((route, via)).or_default() += 1;
        Some(StreamedUpload(self.clone(), (route, via)))
    }

    /// Holds back new uploads for [`UPLOADS_HELD`], and waits up to [`UPLOADS_AWAITED`] for the others. Returns whether any
    /// are still running.
    pub async fn hold(&self, route: Route, ways: &[Via], clock: &Clock) -> bool {
        let now = clock.now();
        {
            let held = &mut self.0.lock().held_until;
            held.retain(|_, until| now < *until);
            held.extend(ways.iter().map(|via| ((route, *via), now + UPLOADS_HELD)));
        }
        let is_running = || ways.iter().any(|via| self.0.lock().running.contains_key(&(route, *via)));
        while is_running() && clock.now() < now + UPLOADS_AWAITED {
            tokio::time::sleep(UPLOADS_LOOK).await;
        }
        is_running()
    }
}

impl Drop for StreamedUpload {
    fn drop(&mut self) {
        if let Entry::Occupied(mut running) = self.0.0.lock().running.entry(self.1) {
            *running.get_mut() -= 1;
            if *running.get() == 0 {
                running.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fence_waits_for_uploads_within_a_bound_and_holds_back_only_those_of_its_epoch() {
        let uploads = StreamedUploads::default();
        let clock = Clock::system();
        let route = |epoch| (AccountId::new(AccountId::FIRST).expect("in range"), Epoch(epoch));
        let began = clock.now();
        let running = uploads.begin(route(1), Via::Endpoint, clock.now());
        assert!(uploads.hold(route(1), &[Via::Endpoint], &clock).await);
        assert!(uploads.begin(route(1), Via::Router, clock.now()).is_some());
        assert!(clock.now() >= began + UPLOADS_AWAITED);
        assert!(
            uploads.begin(route(1), Via::Endpoint, clock.now()).is_none()
                && uploads.begin(route(3), Via::Endpoint, clock.now()).is_some()
        );
        assert!(uploads.begin(route(1), Via::Endpoint, began + UPLOADS_HELD).is_some(), "the fence never came");
        drop(running);
        let began = clock.now();
        assert!(!uploads.hold(route(1), &[Via::Endpoint], &clock).await);
        assert_eq!(clock.now(), began);
    }
}
