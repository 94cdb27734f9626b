//! What an import needs from the operator API.

use crate::Result;
use bulkhead_model::{
    AccessKeyId,
    api::{
        custom_keys::{CustomKey, KeyOutcome, SecretAccessKey, SetKey},
        declarations::{ItemUpdates, Merge},
    },
};

/// The records that the control plane keeps of the import of one source into one account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record {
    /// The source's users, groups, policies and keys at the last pass.
    Identities,
    /// The buckets whose import has been finished.
    FinishedBuckets,
}

/// The calls for the destination account. Only an operator can choose the ids of keys.
pub trait Operator {
    fn user_names(&self) -> impl Future<Output = Result<Vec<String>>>;
    fn custom_keys(&self) -> impl Future<Output = Result<Vec<CustomKey>>>;
    /// Whether any account has a key with this id.
    fn key_exists(&self, id: &AccessKeyId) -> impl Future<Output = Result<bool>>;
    /// Fails for a secret that somebody has revoked or replaced by hand.
    fn set_key(&self, key: &SetKey) -> impl Future<Output = Result<KeyOutcome>>;
    fn set_key_disabled(&self, id: &AccessKeyId, is_disabled: bool) -> impl Future<Output = Result<()>>;

    fn load_record(&self, record: Record, should_overwrite: bool) -> impl Future<Output = Result<Merge>>;
    fn save_record(&self, record: Record, updates: &ItemUpdates) -> impl Future<Output = Result<()>>;
    /// The value under which a secret is recorded.
    fn secret_digest(&self, id: &AccessKeyId, secret: &SecretAccessKey) -> String;
    /// Sets the differences from the source that `bulkhead health` reports.
    fn report_differences(&self, differences: Vec<String>) -> impl Future<Output = Result<()>>;
}
