//! The caller of the current request, for the audit log.

use bulkhead_api::Role;

pub use bulkhead_api::INTERNAL_CALLER;

/// The caller name for the admin token that is set in the control plane's configuration.
pub const INITIAL_TOKEN_NAME: &str = "admin";
/// The start of the caller name of a person whom single sign-on identifies only by the `sub` claim.
pub const SSO_SUBJECT_PREFIX: &str = "sso:sub:";

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The name of the token, host or person.
    pub name: String,
    pub role: Role,
}

/// Returns the part of a caller name that identifies the caller. In `sso:sub:SUBJECT:LABEL`, the label is only for
/// readers, because people may be able to choose and change it.
pub fn without_label(name: &str) -> &str {
    let label = name.strip_prefix(SSO_SUBJECT_PREFIX).and_then(|rest| rest.find(':'));
    label.map_or(name, |offset| &name[..SSO_SUBJECT_PREFIX.len() + offset])
}

tokio::task_local! {
    static CALLER: Caller;
}

/// Runs `work` on behalf of `caller`.
pub async fn run_as<F: Future>(caller: Caller, work: F) -> F::Output {
    CALLER.scope(caller, work).await
}

/// The current caller's name, or [`INTERNAL_CALLER`] outside of a request.
pub fn current_name() -> String {
    CALLER.try_with(|caller| caller.name.clone()).unwrap_or_else(|_| INTERNAL_CALLER.to_owned())
}
