//! Verifies OpenID Connect ID tokens: those of tenants in cells, and those of operators in the control plane.
//!
//! [`IdentityToken::parse`] reads a token and [`TokenVerifier`] checks its signature. The caller decides which issuer
//! it trusts, and checks the time and the audience with [`Claims`].

mod fetch;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod hosts;
mod keys;
pub mod limits;
mod token;
mod verifier;

pub use hosts::{AllowedHosts, check_host_allowed};
pub use token::{Claims, IdentityToken};
pub use verifier::TokenVerifier;

/// The reason why a token is rejected. The messages are returned to clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("{0}")]
    Invalid(String),
    #[error("Token expired: it was valid until {0}.")]
    Expired(String),
    /// The issuer's keys cannot be fetched at the moment.
    #[error("{0}")]
    IssuerUnreachable(String),
}
