//! Gives a build a deliberate defect (a *flaw*), so that tests can show that a rollout detects it and stops.
//!
//! Like a fail point, a flaw is enabled by an environment variable, in test processes only. Release builds omit this
//! module.

use crate::{
    build,
    limits::{FLAW_LEAK_BYTES, FLAW_LEAKING_REQUESTS_MAX, FLAW_REQUESTS_PER_FAILURE},
};
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The environment variable that enables flaws. Its value is `BUILD=FLAW`, or several of these separated by commas.
pub const ENV_VARIABLE: &str = "BULKHEAD_FLAWS";

static ACTIVE_FLAW: OnceLock<Flaw> = OnceLock::new();
static REQUEST_COUNT: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
enum Flaw {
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
pub struct FlawError(String);

/// Enables the flaw that the environment variable specifies for this build. Called once, at startup.
///
/// # Errors
/// Fails if the variable is set and `is_allowed` is false, or its value is malformed.
pub fn enable_from_env(is_allowed: bool) -> Result<(), FlawError> {
    let Some(text) = std::env::var_os(ENV_VARIABLE) else { return Ok(()) };
    let text = text.to_string_lossy();
    for entry in text.split(',') {
        let (build, flaw) = match entry.split_once('=').filter(|_| is_allowed) {
            Some((build, "fails")) => (build, Flaw::FailsRequests),
            Some((build, flaw)) if let Some(Ok(ms)) = flaw.strip_prefix("slow:").map(str::parse) => {
                (build, Flaw::Slow(Duration::from_millis(ms)))
            }
            Some((build, flaw)) if let Some(Ok(ms)) = flaw.strip_prefix("far:").map(str::parse) => {
                (build, Flaw::DelaysTransfers(Duration::from_millis(ms)))
            }
            Some((build, "leaks")) => (build, Flaw::LeaksMemory),
            Some((build, "crashes")) => (build, Flaw::Crashes),
            Some((build, "forgets")) => (build, Flaw::LosesObjects),
            Some((build, "diverges")) => (build, Flaw::ReportsWrongDigests),
            Some(_) | None => return Err(FlawError(text.to_string())),
        };

        if build == build::current_build() {
            ACTIVE_FLAW.get_or_init(|| flaw);
        }
    }

    Ok(())
}

/// Applies the flaw of this build, if it has one, to a request with this method.
pub async fn inject(method: &http::Method) -> Option<InjectedError> {
    let flaw = ACTIVE_FLAW.get()?;
    let request_number = REQUEST_COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    match flaw {
        Flaw::FailsRequests => {
            return request_number.is_multiple_of(FLAW_REQUESTS_PER_FAILURE).then_some(InjectedError::Failure);
        }
        Flaw::Slow(delay) => Box::pin(tokio::time::sleep(*delay)).await,
        Flaw::LeaksMemory if request_number <= FLAW_LEAKING_REQUESTS_MAX => {
            _ = std::hint::black_box(vec![1_u8; FLAW_LEAK_BYTES].leak())
        }
        Flaw::Crashes if method == http::Method::DELETE => std::process::abort(),
        Flaw::LosesObjects if method == http::Method::GET => return Some(InjectedError::NotFound),
        Flaw::LeaksMemory
        | Flaw::Crashes
        | Flaw::LosesObjects
        | Flaw::ReportsWrongDigests
        | Flaw::DelaysTransfers(_) => {}
    }

    None
}

/// Delays a data transfer call if this build's flaw simulates a slow node or a distant region.
pub async fn delay_transfer() {
    if let Some(Flaw::DelaysTransfers(delay) | Flaw::Slow(delay)) = ACTIVE_FLAW.get() {
        tokio::time::sleep(*delay).await;
    }
}

/// Returns whether this build must report digests of its applied Raft log entries that differ from those of its peers,
/// as if its state had diverged.
pub fn reports_wrong_digests() -> bool {
    matches!(ACTIVE_FLAW.get(), Some(Flaw::ReportsWrongDigests))
}
