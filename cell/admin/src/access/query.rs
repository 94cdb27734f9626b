//! Converts an access query, which asks whether a hypothetical S3 request would be allowed, into the request that it
//! describes. Values that no real request could have are rejected with a message that lists the allowed ones.

use super::super::error::AdminError;
use bulkhead_cell_index::{date::xml_date, record::Bucket, version::ClientVersionId, view::IndexView};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_cell_ops::version_id;
use bulkhead_model::Timestamp;
use bulkhead_policy::{ActionTarget, ConditionValueSource, Key, TagOwner, ValueType, action_names, find_action};
use bulkhead_raft_store::StateReader;
use bulkhead_s3::Call;
use parking_lot::Mutex;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// Looks up the action called `name`. If the request specifies an object version, also checks that the action applies
/// to specific versions.
pub fn resolve_action(
    name: &str,
    version: Option<ClientVersionId>,
) -> Result<(&'static str, ActionTarget), AdminError> {
    let is_s3_action = |action: &str| action.starts_with("s3:");
    let Some((action, target)) = find_action(name).filter(|(action, _)| is_s3_action(action)) else {
        let supported_actions: Vec<_> = action_names().filter(|name| is_s3_action(name)).collect();
        return Err(AdminError::InvalidRequest(format!(
            "unknown S3 action {name}; supported actions: {}",
            supported_actions.join(", ")
        )));
    };

    let version_action =
        Call::ALL.iter().find(|call| call.permission() == action).map(|call| call.permission_for_version());
    match version_action.filter(|version_action| version.is_some() && *version_action != action) {
        None => Ok((action, target)),
        Some(required_action) => {
            let message = format!(
                "a request for a specific version requires {required_action}, not {action}; check that action instead, \
                 or omit s3:VersionId"
            );
            Err(AdminError::InvalidRequest(message))
        }
    }
}

/// The resource that the queried request would access.
pub enum QueriedResource<'q> {
    /// The account, or a bucket that need not exist yet. Policies are evaluated against this ARN.
    Arn(String),
    Bucket {
        bucket_record: Bucket,
        name: &'q str,
        key: Option<&'q str>,
    },
}

impl<'q> QueriedResource<'q> {
    pub fn find<R: StateReader>(
        view: &IndexView<R>,
        action: &str,
        target: ActionTarget,
        resource: Option<&'q str>,
    ) -> Result<Self, AdminError> {
        let resource = resource.map(|text| text.strip_prefix("arn:aws:s3:::").unwrap_or(text));
        let (bucket, key) =
            match resource.map(|text| text.split_once('/').map_or((text, None), |(bucket, key)| (bucket, Some(key)))) {
                Some((bucket, key)) => (Some(bucket).filter(|bucket| !bucket.is_empty()), key),
                None => (None, None),
            };

        let invalid_resource = |expected_form: &str| {
            let actual_description =
                resource.map_or_else(|| "none was specified".to_owned(), |text| format!("{text:?} was specified"));
            Err(AdminError::InvalidRequest(format!(
                "the resource of {action} must be {expected_form}, but {actual_description}"
            )))
        };

        let (name, key) = match (target, bucket, key) {
            (ActionTarget::Messaging(_), _, _) => {
                return Err(AdminError::InvalidRequest(format!(
                    "{action} cannot be checked: queues and topics are not supported"
                )));
            }
            (ActionTarget::Account | ActionTarget::Identity | ActionTarget::KmsKey, None, None)
                if resource.is_none() =>
            {
                return Ok(Self::Arn("arn:aws:s3:::*".into()));
            }
            (ActionTarget::Account | ActionTarget::Identity | ActionTarget::KmsKey, _, _) => {
                return invalid_resource("omitted (the action applies to the account)");
            }
            // CreateBucket refers to a bucket that does not exist yet, so only its ARN is evaluated.
            (ActionTarget::Bucket, Some(bucket), None) if action == Call::CreateBucket.permission() => {
                return Ok(Self::Arn(format!("arn:aws:s3:::{bucket}")));
            }
            (ActionTarget::Bucket, Some(bucket), None) => (bucket, None),
            (ActionTarget::Bucket, _, _) => return invalid_resource("a bucket (BUCKET)"),
            (ActionTarget::Object, Some(bucket), Some(key)) if !key.is_empty() => (bucket, Some(key)),
            (ActionTarget::Object, _, _) => return invalid_resource("an object (BUCKET/KEY)"),
        };

        let not_found = || AdminError::NoSuchResource(format!("the account's cell has no bucket {name}"));
        Ok(Self::Bucket { bucket_record: view.bucket(name)?.ok_or_else(not_found)?, name, key })
    }
}

/// The condition values of the request that the query describes. The time defaults to the current time.
pub struct QueriedConditionValues {
    values: HashMap<Key, Vec<String>>,
    /// The condition keys that policies looked up but the query did not supply.
    pub missing_keys: Arc<Mutex<BTreeSet<String>>>,
}

impl QueriedConditionValues {
    /// Parses the condition values. Also returns the object version that the request specifies, if any.
    pub fn parse(
        condition_values: &BTreeMap<String, Vec<String>>,
        now: Timestamp,
    ) -> Result<(Self, Option<ClientVersionId>), AdminError> {
        let mut values = HashMap::new();
        for (name, raw_values) in condition_values {
            let Some(key) = Key::parse(name).filter(is_request_condition_key) else {
                let keys =
                    Key::names().filter(|name| Key::parse(name).is_some_and(|key| is_request_condition_key(&key)));
                let keys = keys.collect::<Vec<_>>().join(", ");
                let message = match Key::parse(name) {
                    Some(_) => {
                        format!(
                            "{name} is derived from the user and the resource and cannot be set; supported keys: {keys}"
                        )
                    }
                    None => format!("unknown condition key {name}; supported keys: {keys}"),
                };

                return Err(AdminError::InvalidRequest(message));
            };

            raw_values.iter().try_for_each(|text| key.validate_value(text)).map_err(AdminError::InvalidRequest)?;
            let is_multivalued = key.value_type() == ValueType::TextList;
            if values.insert(key, raw_values.clone()).is_some() || (raw_values.len() != 1 && !is_multivalued) {
                return Err(AdminError::InvalidRequest(format!("{name} requires exactly one value")));
            }
        }

        let version = match values.remove(&Key::VersionId).and_then(|raw_values| raw_values.into_iter().next()) {
            None => None,
            Some(text) => Some(version_id::parse(&text).ok_or_else(|| {
                AdminError::InvalidRequest(format!("s3:VersionId is {text:?} and must be null or 32 hex digits"))
            })?),
        };

        values.entry(Key::CurrentTime).or_insert_with(|| vec![xml_date(now)]);
        values.entry(Key::EpochTime).or_insert_with(|| vec![now.unix_seconds().to_string()]);
        Ok((Self { values, missing_keys: Arc::default() }, version))
    }
}

impl QueriedConditionValues {
    /// Adds the defaults of this action: a listing returns up to 1,000 keys unless the request sets a limit.
    pub fn with_action_defaults(mut self, action: &str) -> Self {
        if [Call::ListObjectsV2, Call::ListObjectVersions].iter().any(|call| call.permission() == action) {
            self.values.entry(Key::MaxKeys).or_insert_with(|| vec![LIST_KEYS_MAX.to_string()]);
        }
        self
    }
}

impl ConditionValueSource for QueriedConditionValues {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        if let Some(values) = self.values.get(key) {
            return values.iter().map(|value| value.as_str().into()).collect();
        }
        if is_request_condition_key(key) {
            let tag = if let Key::RequestObjectTag(tag) | Key::Tag(_, tag) = key { tag.as_str() } else { "" };
            self.missing_keys.lock().insert(format!("{}{tag}", key.name()));
        }
        Vec::new()
    }
}

/// Whether the value of this condition key comes from the request itself, and not from the user, the bucket or the
/// object.
pub fn is_request_condition_key(key: &Key) -> bool {
    match key {
        Key::Tag(owner, _) => *owner == TagOwner::Request,
        Key::ExistingObjectTag(_) | Key::ResourceAccount => false,
        Key::SourceIp
        | Key::IsSourceIpUnverified
        | Key::SourceArn
        | Key::SourceAccount
        | Key::SecureTransport
        | Key::CurrentTime
        | Key::EpochTime
        | Key::UserAgent
        | Key::Referer
        | Key::TagKeys
        | Key::RequestedRegion => true,
        key => key.name().starts_with("s3:"),
    }
}
