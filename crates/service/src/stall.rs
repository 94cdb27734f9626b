//! Lets blocking work wait in simulated time.
//!
//! A simulation has one thread, so blocking work cannot block. It runs to its end at once and records its waits here.
//! [`Tasks::blocking`](crate::env::Tasks::blocking) then performs the waits in order before it returns. Other tasks can
//! see the effects of the work early, unless they are deferred with [`then`].

use crate::env::BlockingWork;
use futures::{FutureExt as _, future::BoxFuture};
use std::{any::Any, cell::RefCell};
use tokio::time::Instant;

#[derive(Default)]
struct Recording {
    /// The time that the work would have reached by now.
    reached: Option<Instant>,
    steps: Vec<BoxFuture<'static, ()>>,
}

thread_local! {
    static RECORDING: RefCell<Option<Recording>> = const { RefCell::new(None) };
}

/// Records a wait until `end`. Does nothing outside of simulated blocking work.
pub fn until(end: Instant) {
    RECORDING.with_borrow_mut(|recording| {
        if let Some(recording) = recording {
            recording.reached = recording.reached.max(Some(end));
            recording.steps.push(tokio::time::sleep_until(end).boxed());
        }
    });
}

/// Records a wait for `event`. Does nothing outside of simulated blocking work.
pub fn on(event: impl Future<Output = ()> + Send + 'static) {
    RECORDING.with_borrow_mut(|recording| {
        if let Some(recording) = recording {
            recording.steps.push(event.boxed());
        }
    });
}

/// Runs `effect` after the waits that were recorded so far, or immediately if there are none.
pub fn then(effect: impl FnOnce() + Send + 'static) {
    if RECORDING.with_borrow(|recording| recording.as_ref().is_some_and(|recording| !recording.steps.is_empty())) {
        on(async move { effect() });
    } else {
        effect();
    }
}

/// The end of the last timed wait of the running work.
pub(crate) fn reached() -> Option<Instant> {
    // Destructors of other thread-local values may read the clock.
    RECORDING.try_with(|recording| recording.borrow().as_ref()?.reached).ok().flatten()
}

/// Runs `work`, and returns its result after its waits. Like a thread, it continues if the caller leaves.
#[expect(clippy::disallowed_methods, reason = "shutdown does not wait for a blocked thread either")]
pub(crate) async fn run(work: BlockingWork) -> Result<Box<dyn Any + Send>, tokio::task::JoinError> {
    RECORDING.set(Some(Recording::default()));
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    let steps = RECORDING.take().unwrap_or_default().steps;
    let result = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    if steps.is_empty() {
        return Ok(result);
    }
    let waits = async move {
        for step in steps {
            step.await;
        }
        result
    };
    tokio::spawn(waits).await
}
