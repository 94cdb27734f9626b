//! Policies that were read lately, by their text, so that not every request reads them again.

use super::OpError;
use bulkhead_cell_limits::PARSED_POLICY_BYTES_MAX;
use bulkhead_policy::{InvalidPolicy, Policy};
use bulkhead_s3::messaging::Service;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};

/// A cache of policies. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ParsedPolicies(Arc<Mutex<Kept>>);

/// Refuses a policy that the nodes of a cell at this format cannot all read. They would refuse all whom it is for.
///
/// # Errors
/// [`OpError::NotUpgraded`].
pub fn check_readable(policy: &Policy, format: u8) -> Result<(), OpError> {
    if policy.names_kms() && format < bulkhead_cell_index::format::FORMAT_OF_ENCRYPTION {
        return Err(OpError::NotUpgraded("A policy that refers to KMS"));
    }
    if policy.names_replication() && format < bulkhead_cell_index::format::FORMAT_OF_REPLICAS {
        return Err(OpError::NotUpgraded("A policy that refers to replication"));
    }
    if policy.needs_format_15() && format < bulkhead_cell_index::format::V15 {
        return Err(OpError::NotUpgraded("A policy with sts:RevokeSession"));
    }
    if policy.needs_format_14() && format < bulkhead_cell_index::format::V14 {
        return Err(OpError::NotUpgraded("A policy that refers to SQS, SNS or an action that AWS does not have"));
    }
    if let Some(key) = policy.keys().find(|key| key.is_extended() && format < bulkhead_cell_index::format::V14) {
        return Err(OpError::NotUpgraded(key.name()));
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Kept {
    by_text: HashMap<String, Arc<Policy>>,
    bytes: usize,
}

impl ParsedPolicies {
    /// The policy of a bucket, as it was stored.
    ///
    /// # Errors
    /// When the text is no policy.
    pub fn of_bucket(&self, text: &str, bucket: &str) -> Result<Arc<Policy>, OpError> {
        self.read(text, |text| Policy::of_bucket(text, bucket))
    }

    /// The policy of a user or a group, as it was stored.
    ///
    /// # Errors
    /// When the text is no policy.
    pub fn of_identity(&self, text: &str) -> Result<Arc<Policy>, OpError> {
        self.read(text, Policy::of_identity)
    }

    /// The policy of a named key, as it was stored.
    ///
    /// # Errors
    /// When the text is no policy.
    pub fn of_key(&self, text: &str) -> Result<Arc<Policy>, OpError> {
        self.read(text, Policy::of_key)
    }

    /// The policy of a queue or a topic, as it was stored.
    ///
    /// # Errors
    /// When the text is no policy.
    pub fn of_messaging(&self, text: &str, service: Service) -> Result<Arc<Policy>, OpError> {
        self.read(text, |text| Policy::of_messaging(text, service))
    }

    fn read(
        &self,
        text: &str,
        read: impl FnOnce(&str) -> Result<Policy, InvalidPolicy>,
    ) -> Result<Arc<Policy>, OpError> {
        if let Some(policy) = self.0.lock().by_text.get(text) {
            return Ok(Arc::clone(policy));
        }
        let policy =
            read(text).map_err(|error| OpError::Internal(format!("a stored policy cannot be read: {error}")))?;
        let policy = Arc::new(policy);
        self.0.lock().keep(text, Arc::clone(&policy));
        Ok(policy)
    }
}

impl Kept {
    /// Makes room by forgetting all.
    fn keep(&mut self, text: &str, policy: Arc<Policy>) {
        if self.bytes + text.len() > PARSED_POLICY_BYTES_MAX {
            *self = Self::default();
        }
        if self.by_text.insert(text.to_owned(), policy).is_none() {
            self.bytes += text.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_for_deduplication_wait_for_the_upgrade() {
        for (action, is_old) in [("s3:PutBucketDeduplication", false), ("s3:*Dedup*", false), ("s3:PutBucket*", true)] {
            let text = format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#);
            let policy = Policy::of_identity(&text).expect("valid");
            assert_eq!([13, 14].map(|format| check_readable(&policy, format).is_ok()), [is_old, true], "{action}");
        }
    }

    #[test]
    fn a_policy_is_read_once_and_the_cache_is_bounded() {
        let policies = ParsedPolicies::default();
        let text = |sid: &str| {
            format!(
                r#"{{"Statement":{{"Sid":"{sid}","Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}}}}"#
            )
        };
        let first = policies.of_bucket(&text("a"), "b").expect("valid");
        assert!(Arc::ptr_eq(&first, &policies.of_bucket(&text("a"), "b").expect("valid")));
        let long = "x".repeat(PARSED_POLICY_BYTES_MAX / 3);
        for n in 0..6 {
            policies.of_bucket(&text(&format!("{n}{long}")), "b").expect("valid");
            assert!(policies.0.lock().bytes <= PARSED_POLICY_BYTES_MAX);
        }
        assert!(policies.of_bucket("{}", "b").is_err());
    }
}
