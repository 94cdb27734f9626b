//! Gives a build a deliberate bug, so that tests can show that a rollout detects it and stops.
//!
//! Like a fail point, the bug is enabled by an environment variable, in test processes only. Release builds omit this
//! module.

use crate::{
    build,
    limits::{INJECTED_BUG_LEAK_BYTES, INJECTED_BUG_LEAKING_REQUESTS_MAX, INJECTED_BUG_REQUESTS_PER_FAILURE},
};
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The environment variable that enables bugs. Its value is `BUILD=BUG`, or several of these separated by commas.
pub const ENV_VARIABLE: &str = "BULKHEAD_FLAWS";

static ACTIVE_BUG: OnceLock<InjectedBug> = OnceLock::new();
static REQUEST_COUNT: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
enum InjectedBug {
    FailsRequests,
    Slow(Duration),
    LeaksMemory,
    Crashes,
    LosesObjects,
    ReportsWrongDigests,
    DelaysTransfers(Duration),
}

/// The error that a deliberately faulty build returns instead of the correct response.
#[derive(Debug, Clone, Copy)]
pub enum InjectedError {
    Failure,
    NotFound,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{ENV_VARIABLE} is {0:?}, but is allowed only on nodes of the dev blueprint and must be BUILD=fails, slow:MS, \
     leaks, crashes, forgets, diverges or far:MS"
)]
pub struct InjectedBugError(String);

/// Enables the bug that the environment variable specifies for this build. Called once, at startup.
///
/// # Errors
/// Fails if the variable is set and `is_allowed` is false, or its value is malformed.
pub fn enable_from_env(is_allowed: bool) -> Result<(), InjectedBugError> {
    let Some(text) = std::env::var_os(ENV_VARIABLE) else { return Ok(()) };
    let text = text.to_string_lossy();
    for entry in text.split(',') {
        let (build, bug) = match entry.split_once('=').filter(|_| is_allowed) {
            Some((build, "fails")) => (build, InjectedBug::FailsRequests),
            Some((build, bug)) if let Some(Ok(ms)) = bug.strip_prefix("slow:").map(str::parse) => {
                (build, InjectedBug::Slow(Duration::from_millis(ms)))
            }
            Some((build, bug)) if let Some(Ok(ms)) = bug.strip_prefix("far:").map(str::parse) => {
                (build, InjectedBug::DelaysTransfers(Duration::from_millis(ms)))
            }
            Some((build, "leaks")) => (build, InjectedBug::LeaksMemory),
            Some((build, "crashes")) => (build, InjectedBug::Crashes),
            Some((build, "forgets")) => (build, InjectedBug::LosesObjects),
            Some((build, "diverges")) => (build, InjectedBug::ReportsWrongDigests),
            Some(_) | None => return Err(InjectedBugError(text.to_string())),
        };

        if build == build::current_build() {
            ACTIVE_BUG.get_or_init(|| bug);
        }
    }

    Ok(())
}

/// Applies the bug of this build, if it has one, to a request with this method.
pub async fn inject(method: &http::Method) -> Option<InjectedError> {
    let bug = ACTIVE_BUG.get()?;
    let request_number = REQUEST_COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    match bug {
        InjectedBug::FailsRequests => {
            return request_number.is_multiple_of(INJECTED_BUG_REQUESTS_PER_FAILURE).then_some(InjectedError::Failure);
        }
        InjectedBug::Slow(delay) => Box::pin(tokio::time::sleep(*delay)).await,
        InjectedBug::LeaksMemory if request_number <= INJECTED_BUG_LEAKING_REQUESTS_MAX => {
            _ = std::hint::black_box(vec![1_u8; INJECTED_BUG_LEAK_BYTES].leak())
        }
        InjectedBug::Crashes if method == http::Method::DELETE => std::process::abort(),
        InjectedBug::LosesObjects if method == http::Method::GET => return Some(InjectedError::NotFound),
        InjectedBug::LeaksMemory
        | InjectedBug::Crashes
        | InjectedBug::LosesObjects
        | InjectedBug::ReportsWrongDigests
        | InjectedBug::DelaysTransfers(_) => {}
    }

    None
}

/// Delays a data transfer call if this build's bug simulates a slow node or a distant region.
pub async fn delay_transfer() {
    if let Some(InjectedBug::DelaysTransfers(delay) | InjectedBug::Slow(delay)) = ACTIVE_BUG.get() {
        tokio::time::sleep(*delay).await;
    }
}

/// Returns whether this build must report digests of its applied Raft log entries that differ from those of its peers,
/// as if its state had diverged.
pub fn reports_wrong_digests() -> bool {
    matches!(ACTIVE_BUG.get(), Some(InjectedBug::ReportsWrongDigests))
}
