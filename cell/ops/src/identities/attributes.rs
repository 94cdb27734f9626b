//! The properties of a caller that policies can test besides its name: its tags, and the tags, source identity and
//! issue time of its session.

use super::{IdentityError, check_name, check_tags};
use crate::OpError;
use bulkhead_cell_index::{date::xml_date, version::Tags};
use bulkhead_model::Timestamp;
use bulkhead_policy::{ConditionValueSource, Key, TagOwner, restore_point_tags};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{borrow::Cow, collections::HashSet};

const TAGS_CLAIM: &str = "https://aws.amazon.com/tags";
const FLAT_TAG_CLAIM_PREFIX: &str = "https://aws.amazon.com/tags/principal_tags/";
const FLAT_TRANSITIVE_KEYS_CLAIM: &str = "https://aws.amazon.com/tags/transitive_tag_keys";
const SOURCE_IDENTITY_CLAIM: &str = "https://aws.amazon.com/source_identity";

/// The attributes of a caller. A cell sends this type to another cell when it confirms a caller's identity to that
/// cell, so its encoding must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerAttributes {
    /// The current tags of the user or role.
    pub tags: Tags,
    pub session_attributes: SessionAttributes,
    /// When the credentials were issued, if they are temporary.
    pub issued_at: Option<Timestamp>,
    #[serde(skip)]
    pub unknown_attributes: UnknownAttributes,
}

/// Which attributes of a caller from another cell are unknown here, because that cell did not send them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UnknownAttributes {
    #[default]
    AllKnown,
    Tags,
    /// The tags are unknown, and so is whether the credentials are temporary.
    TagsAndIssueTime,
    /// The tags and the issue time are unknown, and so are the source identity, the identity provider and its claims.
    All,
}

/// Whether `lowercase_key` is `key` in lower case. Most keys are rejected by their first character, without converting
/// them. Only a sigma's lower case depends on the characters around it.
fn has_lowercase_form(key: &str, lowercase_key: &str) -> bool {
    let mut pairs = key.chars().flat_map(char::to_lowercase).zip(lowercase_key.chars());
    pairs.all(|(actual, expected)| actual == expected || actual == 'σ') && key.to_lowercase() == lowercase_key
}

impl ConditionValueSource for CallerAttributes {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        match key {
            Key::Tag(TagOwner::Principal, tag_key) => {
                let has_requested_key = |(key, _): &&(String, String)| has_lowercase_form(key, tag_key);
                // After a recovery, a role can have an extra tag that preserves an earlier value of one of its tags. A
                // session tag overrides the role's tag of the same key, so it must also hide the extra tag.
                let original_key = restore_point_tags::original_tag_key(tag_key);
                match self
                    .session_attributes
                    .tags
                    .iter()
                    .find(|(key, _)| has_lowercase_form(key, original_key.unwrap_or(tag_key)))
                {
                    Some(_) if original_key.is_some() => Vec::new(),
                    Some((_, value)) => vec![value.into()],
                    None => self.tags.iter().filter(has_requested_key).map(|(_, value)| value.into()).collect(),
                }
            }
            Key::SourceIdentity => self.session_attributes.source_identity.iter().map(Cow::from).collect(),
            Key::TokenIssueTime => self.issued_at.iter().map(|time| xml_date(*time).into()).collect(),
            Key::MultiFactorAuthPresent if self.issued_at.is_some() => vec!["false".into()],
            _ => Vec::new(),
        }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        match key {
            Key::Tag(TagOwner::Principal, _) => self.unknown_attributes != UnknownAttributes::AllKnown,
            Key::TokenIssueTime | Key::MultiFactorAuthPresent => {
                matches!(self.unknown_attributes, UnknownAttributes::TagsAndIssueTime | UnknownAttributes::All)
            }
            Key::SourceIdentity | Key::FederatedProvider | Key::Claim { .. } => {
                self.unknown_attributes == UnknownAttributes::All
            }
            _ => false,
        }
    }
}

/// The tags and the source identity of a session. This type is stored in session tokens and sent to other cells, so its
/// encoding must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionAttributes {
    pub tags: Tags,
    /// The keys of the transitive tags. If this session assumes another role, the new session inherits those tags.
    pub transitive_keys: Vec<String>,
    pub source_identity: Option<String>,
}

impl SessionAttributes {
    /// Reads the session tags and the source identity from the claims of an OpenID Connect token. The tags may be
    /// nested in one claim, or flat with one claim each. Returns `None` if a claim is malformed. Such a claim must not
    /// be ignored, because a `Deny` statement could depend on it.
    pub fn from_claims(claims: &Map<String, Value>) -> Option<Self> {
        let mut tags: Vec<_> = claims
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(FLAT_TAG_CLAIM_PREFIX)?, value)))
            .collect();
        let mut transitive_keys = claims.get(FLAT_TRANSITIVE_KEYS_CLAIM).map_or(Some(Vec::new()), parse_strings)?;
        if let Some(nested) = claims.get(TAGS_CLAIM) {
            for (name, value) in nested.as_object()? {
                match name.as_str() {
                    "principal_tags" => {
                        tags.extend(value.as_object()?.iter().map(|(key, value)| (key.as_str(), value)))
                    }
                    "transitive_tag_keys" => transitive_keys.extend(parse_strings(value)?),
                    _ => return None,
                }
            }
        }

        let single_string = |value: &Value| parse_strings(value).filter(|values| values.len() == 1)?.pop();
        let tags = tags
            .into_iter()
            .map(|(key, value)| Some((key.to_owned(), single_string(value)?)))
            .collect::<Option<_>>()?;

        let source_identity = match claims.get(SOURCE_IDENTITY_CLAIM) {
            Some(value) => Some(single_string(value)?),
            None => None,
        };
        Some(Self { tags, transitive_keys, source_identity })
    }

    /// Adds the transitive tags and the source identity of `parent`, the caller's current session, and validates the
    /// result.
    ///
    /// # Errors
    /// Fails with `Invalid` or `LimitExceeded`.
    pub fn inherit_and_validate(mut self, parent: &Self) -> Result<Self, OpError> {
        let invalid = |message: String| Err(IdentityError::Invalid(message).into());
        let is_transitive =
            |(key, _): &&(String, String)| parent.transitive_keys.iter().any(|other| is_same_tag_key(key, other));
        self.tags.extend(parent.tags.iter().filter(is_transitive).cloned());
        self.transitive_keys.extend(parent.transitive_keys.iter().cloned());
        self.transitive_keys.sort_unstable();
        self.transitive_keys.dedup();
        check_tags(&Tags::new(), &self.tags)?;

        let is_allowed =
            |c: char| c.is_alphanumeric() || (c.is_whitespace() && !c.is_control()) || "_.:/=+-@".contains(c);
        let mut seen_keys = HashSet::new();
        for (key, value) in &self.tags {
            if key.to_lowercase().starts_with("aws:") || !key.chars().chain(value.chars()).all(is_allowed) {
                return invalid(format!(
                    "The session tag {key:?} is invalid. Use letters, digits, spaces and _.:/=+-@, and do not begin a \
                     key with aws:."
                ));
            }

            if !seen_keys.insert(key.to_lowercase()) {
                return invalid(format!(
                    "The session tag {key:?} is repeated, or is already inherited as a transitive tag. Remove it."
                ));
            }
        }

        if let Some(key) = self.transitive_keys.iter().find(|key| !seen_keys.contains(&key.to_lowercase())) {
            return invalid(format!("The transitive tag key {key:?} must be the key of a session tag."));
        }

        match (&self.source_identity, &parent.source_identity) {
            (Some(new), Some(old)) if new != old => {
                return invalid(format!(
                    "The source identity is already {old} and cannot be changed. Omit SourceIdentity."
                ));
            }
            (Some(new), _) => check_name("sourceIdentity", new, 64)?,
            (None, old) => self.source_identity.clone_from(old),
        }

        Ok(self)
    }

    /// The permissions that the caller needs in addition to the action that creates the session.
    pub fn required_permissions(&self) -> impl Iterator<Item = &'static str> {
        let tag_permission = (!self.tags.is_empty()).then_some("sts:TagSession");
        tag_permission.into_iter().chain(self.source_identity.is_some().then_some("sts:SetSourceIdentity"))
    }
}

/// Whether two tag keys are equal. Tag keys of users, roles and sessions are case-insensitive.
pub fn is_same_tag_key(left: &str, right: &str) -> bool {
    left.to_lowercase() == right.to_lowercase()
}

/// Reads a string or a list of strings.
fn parse_strings(value: &Value) -> Option<Vec<String>> {
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    values.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}
