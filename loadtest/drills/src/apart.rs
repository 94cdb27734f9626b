//! Runs work on a thread with idle priority. Misbehaving clients would run on other machines, so their CPU time must not affect the
//! measurement.

use anyhow::Context as _;
use bulkhead_loadtest::machine;
use tokio::sync::oneshot;

/// Runs `work` to its end on such a thread.
///
/// # Errors
/// When the thread cannot be started or its priority cannot be set.
pub async fn apart<T, F>(name: &'static str, work: impl FnOnce() -> F + Send + 'static) -> anyhow::Result<T>
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    let (done, made) = oneshot::channel();
    let thread = move || {
        let outcome = machine::give_way().map_err(anyhow::Error::from).and_then(|()| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(work()))
        });
        // The receiver is gone if the run was cancelled.
        drop(done.send(outcome));
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(thread)?;
    made.await.with_context(|| format!("the thread of {name} has ended"))?
}
