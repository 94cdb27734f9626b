//! Caches recently parsed policies by their text, so that requests do not have to parse them again.

use super::OpError;
use bulkhead_cell_limits::{PARSED_POLICY_BYTES_MAX, STEPS_PER_CACHED_POLICY_BYTE, STEPS_PER_PARSED_POLICY_BYTE};
use bulkhead_policy::{InvalidPolicy, Policy};
use bulkhead_s3::messaging::MessagingService;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};

/// A cache of policies. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PolicyCache(Arc<Mutex<CacheState>>);

#[derive(Debug, Default)]
struct CacheState {
    by_text: HashMap<String, Arc<Policy>>,
    text_bytes: usize,
}

impl PolicyCache {
    /// Parses a stored bucket policy.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn bucket_policy(&self, text: &str, bucket: &str) -> Result<Arc<Policy>, OpError> {
        Ok(self.bucket_policy_and_steps(text, bucket)?.0)
    }

    /// Like [`Self::bucket_policy`], and also returns the steps to charge for it.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn bucket_policy_and_steps(&self, text: &str, bucket: &str) -> Result<(Arc<Policy>, u64), OpError> {
        self.get_or_parse(text, |text| Policy::for_bucket(text, bucket))
    }

    /// Parses a stored policy of a user or a group.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn identity_policy(&self, text: &str) -> Result<Arc<Policy>, OpError> {
        Ok(self.identity_policy_and_steps(text)?.0)
    }

    /// Like [`Self::identity_policy`], and also returns the steps to charge for it.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn identity_policy_and_steps(&self, text: &str) -> Result<(Arc<Policy>, u64), OpError> {
        self.get_or_parse(text, Policy::for_identity)
    }

    /// Parses the stored policy of a named key.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn key_policy(&self, text: &str) -> Result<Arc<Policy>, OpError> {
        Ok(self.get_or_parse(text, Policy::for_kms_key)?.0)
    }

    /// Parses the stored policy of a queue or a topic.
    ///
    /// # Errors
    /// Fails if the text is not a valid policy.
    pub fn messaging_policy(&self, text: &str, service: MessagingService) -> Result<Arc<Policy>, OpError> {
        Ok(self.get_or_parse(text, |text| Policy::for_messaging(text, service))?.0)
    }

    fn get_or_parse(
        &self,
        text: &str,
        parse: impl FnOnce(&str) -> Result<Policy, InvalidPolicy>,
    ) -> Result<(Arc<Policy>, u64), OpError> {
        if let Some(policy) = self.0.lock().by_text.get(text) {
            return Ok((Arc::clone(policy), text.len() as u64 * STEPS_PER_CACHED_POLICY_BYTE));
        }
        let policy =
            parse(text).map_err(|error| OpError::Internal(format!("a stored policy cannot be read: {error}")))?;
        let policy = Arc::new(policy);
        self.0.lock().insert(text, Arc::clone(&policy));
        Ok((policy, text.len() as u64 * STEPS_PER_PARSED_POLICY_BYTE))
    }
}

impl CacheState {
    /// Inserts a policy. Clears the whole cache first if it is full.
    fn insert(&mut self, text: &str, policy: Arc<Policy>) {
        if self.text_bytes + text.len() > PARSED_POLICY_BYTES_MAX {
            *self = Self::default();
        }
        if self.by_text.insert(text.to_owned(), policy).is_none() {
            self.text_bytes += text.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_is_parsed_once_and_cache_is_bounded() {
        let cache = PolicyCache::default();
        let policy_text = |sid: &str| {
            format!(
                r#"{{"Statement":{{"Sid":"{sid}","Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}}}}"#
            )
        };

        let first = cache.bucket_policy(&policy_text("a"), "b").expect("valid");
        assert!(Arc::ptr_eq(&first, &cache.bucket_policy(&policy_text("a"), "b").expect("valid")));
        let steps = || cache.bucket_policy_and_steps(&policy_text("new"), "b").expect("valid").1;
        let bytes = policy_text("new").len() as u64;
        assert_eq!([steps(), steps()], [bytes * STEPS_PER_PARSED_POLICY_BYTE, bytes * STEPS_PER_CACHED_POLICY_BYTE]);

        let padding = "x".repeat(PARSED_POLICY_BYTES_MAX / 3);
        for n in 0..6 {
            cache.bucket_policy(&policy_text(&format!("{n}{padding}")), "b").expect("valid");
            assert!(cache.0.lock().text_bytes <= PARSED_POLICY_BYTES_MAX);
        }
        assert!(cache.bucket_policy("{}", "b").is_err());
    }
}
