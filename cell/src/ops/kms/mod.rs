//! Named keys of an account, which clients manage through the API of KMS and use for SSE-KMS.

pub mod usage;

use super::OpError;

/// Why a named key cannot be used. The texts are for clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KmsError {
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Disabled(String),
    #[error("{0}")]
    InvalidState(String),
}

impl From<KmsError> for OpError {
    fn from(error: KmsError) -> Self {
        Self::Kms(error)
    }
}
