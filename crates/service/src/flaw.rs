//! Makes a build bad on purpose, so that tests can show that a rollout stops it.
//!
//! Like a fail point it is armed by an environment variable, in test processes only. Release builds omit this module.

use crate::{
    build,
    limits::{FLAW_FAILS_ONE_IN, FLAW_LEAK_BYTES, FLAW_LEAKS_MAX},
};
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Holds `BUILD=FLAW`, or several of these separated by commas.
pub const VARIABLE: &str = "BULKHEAD_FLAWS";

static OWN: OnceLock<Flaw> = OnceLock::new();
static REQUESTS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
enum Flaw {
    Fails,
    Slow(Duration),
    Leaks,
    Crashes,
    Forgets,
    Diverges,
    Far(Duration),
}

/// The wrong answer of a flawed build.
#[derive(Debug, Clone, Copy)]
pub enum Strike {
    Failure,
    NotFound,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{VARIABLE} is {0:?}, but is allowed only on nodes of the dev blueprint and must be BUILD=fails, slow:MS, \
     leaks, crashes, forgets, diverges or far:MS"
)]
pub struct FlawError(String);

/// Arms the flaw that the environment names for this build. Called once, at start.
///
/// # Errors
/// When the variable is set and `allowed` is false, or its value is malformed.
pub fn arm(allowed: bool) -> Result<(), FlawError> {
    let Some(text) = std::env::var_os(VARIABLE) else { return Ok(()) };
    let text = text.to_string_lossy();
    for one in text.split(',') {
        let (build, flaw) = match one.split_once('=').filter(|_| allowed) {
            Some((build, "fails")) => (build, Flaw::Fails),
            Some((build, flaw)) if let Some(Ok(ms)) = flaw.strip_prefix("slow:").map(str::parse) => {
                (build, Flaw::Slow(Duration::from_millis(ms)))
            }
            Some((build, flaw)) if let Some(Ok(ms)) = flaw.strip_prefix("far:").map(str::parse) => {
                (build, Flaw::Far(Duration::from_millis(ms)))
            }
            Some((build, "leaks")) => (build, Flaw::Leaks),
            Some((build, "crashes")) => (build, Flaw::Crashes),
            Some((build, "forgets")) => (build, Flaw::Forgets),
            Some((build, "diverges")) => (build, Flaw::Diverges),
            Some(_) | None => return Err(FlawError(text.to_string())),
        };
        if build == build::own() {
            OWN.get_or_init(|| flaw);
        }
    }
    Ok(())
}

/// Shows the flaw of this build, if it has one, in a request with this method.
pub async fn strikes(method: &http::Method) -> Option<Strike> {
    let flaw = OWN.get()?;
    let request = REQUESTS.fetch_add(1, Ordering::Relaxed) + 1;
    match flaw {
        Flaw::Fails => return request.is_multiple_of(FLAW_FAILS_ONE_IN).then_some(Strike::Failure),
        Flaw::Slow(by) => Box::pin(tokio::time::sleep(*by)).await,
        Flaw::Leaks if request <= FLAW_LEAKS_MAX => _ = std::hint::black_box(vec![1_u8; FLAW_LEAK_BYTES].leak()),
        Flaw::Crashes if method == http::Method::DELETE => std::process::abort(),
        Flaw::Forgets if method == http::Method::GET => return Some(Strike::NotFound),
        Flaw::Leaks | Flaw::Crashes | Flaw::Forgets | Flaw::Diverges | Flaw::Far(_) => {}
    }
    None
}

/// Delays a transfer call, if this node is to seem slow or in a distant region.
pub async fn travel() {
    if let Some(Flaw::Far(by) | Flaw::Slow(by)) = OWN.get() {
        tokio::time::sleep(*by).await;
    }
}

/// Whether this build is to name other digests of the log than its peers.
pub fn diverges() -> bool {
    matches!(OWN.get(), Some(Flaw::Diverges))
}
