//! The bounds on the identity providers of an account.

/// Identity providers of an account, as in IAM.
pub const IDENTITY_PROVIDERS_MAX: usize = 100;
/// Client ids and thumbprints of an identity provider, as in IAM.
pub const PROVIDER_CLIENT_IDS_MAX: usize = 100;
pub const PROVIDER_THUMBPRINTS_MAX: usize = 5;
/// Length of the URL of an identity provider and of a client id, as in IAM.
pub const PROVIDER_TEXT_CHARACTERS_MAX: usize = 255;
