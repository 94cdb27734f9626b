//! Lets blocking work wait in simulated time.
//!
//! A simulation has one thread, so blocking work cannot actually block. It runs to completion immediately and records
//! its waits here. [`Tasks::run_blocking_work`](crate::env::Tasks::run_blocking_work) then performs the waits in order
//! before it returns. Other tasks can see the effects of the work early, unless the effects are deferred with
//! [`defer_until_simulated_waits_finish`].

use crate::env::BlockingWork;
use futures::{FutureExt as _, future::BoxFuture};
use std::{any::Any, cell::RefCell};
use tokio::time::Instant;

#[derive(Default)]
struct WaitRecording {
    /// The simulated time that the work would have reached if it had really performed its waits.
    virtual_now: Option<Instant>,
    waits: Vec<BoxFuture<'static, ()>>,
}

thread_local! {
    static RECORDING: RefCell<Option<WaitRecording>> = const { RefCell::new(None) };
}

/// Records a wait until `end`. Does nothing outside of simulated blocking work.
pub fn record_wait_until(end: Instant) {
    RECORDING.with_borrow_mut(|recording| {
        if let Some(recording) = recording {
            recording.virtual_now = recording.virtual_now.max(Some(end));
            recording.waits.push(tokio::time::sleep_until(end).boxed());
        }
    });
}

/// Records a wait for `event`. Does nothing outside of simulated blocking work.
pub fn record_wait_for(event: impl Future<Output = ()> + Send + 'static) {
    RECORDING.with_borrow_mut(|recording| {
        if let Some(recording) = recording {
            recording.waits.push(event.boxed());
        }
    });
}

/// Runs `effect` after the waits that were recorded so far, or immediately if there are none.
pub fn defer_until_simulated_waits_finish(effect: impl FnOnce() + Send + 'static) {
    if RECORDING.with_borrow(|recording| recording.as_ref().is_some_and(|recording| !recording.waits.is_empty())) {
        record_wait_for(async move { effect() });
    } else {
        effect();
    }
}

/// Returns the end of the last timed wait that the running blocking work has recorded.
pub(crate) fn virtual_now() -> Option<Instant> {
    // Use `try_with`, because destructors of other thread-local values may read the clock after this one was destroyed.
    RECORDING.try_with(|recording| recording.borrow().as_ref()?.virtual_now).ok().flatten()
}

/// Runs `work`, and returns its result after its recorded waits. Like a thread, the work continues if the caller drops
/// the future.
#[expect(clippy::disallowed_methods, reason = "shutdown does not wait for a blocked thread either")]
pub(crate) async fn run_and_perform_waits(work: BlockingWork) -> Result<Box<dyn Any + Send>, tokio::task::JoinError> {
    RECORDING.set(Some(WaitRecording::default()));
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    let waits = RECORDING.take().unwrap_or_default().waits;
    let result = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    if waits.is_empty() {
        return Ok(result);
    }

    let perform_waits = async move {
        for wait in waits {
            wait.await;
        }
        result
    };

    tokio::spawn(perform_waits).await
}
