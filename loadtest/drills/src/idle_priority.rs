//! Runs work on a thread with idle priority. Tests use it for simulated misbehaving clients: real ones would run on
//! other machines, so their CPU use must not affect the measurement.

use anyhow::Context as _;
use bulkhead_loadtest::machine;
use tokio::sync::oneshot;

/// Runs `work` to completion on a new thread with idle priority.
///
/// # Errors
/// Fails if the thread cannot be started or its priority cannot be set.
pub async fn run_at_idle_priority<T, F>(
    name: &'static str,
    work: impl FnOnce() -> F + Send + 'static,
) -> anyhow::Result<T>
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    let (result_sender, result_receiver) = oneshot::channel();
    let thread_main = move || {
        let outcome = machine::set_idle_priority().map_err(anyhow::Error::from).and_then(|()| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(work()))
        });
        // The receiver has been dropped if the run was cancelled.
        drop(result_sender.send(outcome));
    };

    std::thread::Builder::new().name(name.to_owned()).spawn(thread_main)?;
    result_receiver.await.with_context(|| format!("the thread of {name} has ended"))?
}
