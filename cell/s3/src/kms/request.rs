//! The parameters of a request to KMS.

use super::{Action, Outcome};
use crate::error::{Code, Error};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_limits::named_keys::{PAGE_ENTRIES, PAGE_ENTRIES_DEFAULT};
use bulkhead_cell_ops::{
    OpError,
    identities::IdentityError,
    kms::{KmsError, in_range},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The parameters of all actions. A request has only those that the table lists for its action.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Request {
    pub key_id: Option<String>,
    pub alias_name: Option<String>,
    pub target_key_id: Option<String>,
    pub description: Option<String>,
    pub policy: Option<String>,
    pub policy_name: Option<String>,
    pub bypass_policy_lockout_safety_check: Option<bool>,
    pub key_spec: Option<String>,
    pub customer_master_key_spec: Option<String>,
    pub key_usage: Option<String>,
    pub origin: Option<String>,
    pub multi_region: Option<bool>,
    pub pending_window_in_days: Option<i64>,
    pub rotation_period_in_days: Option<i64>,
    pub tag_keys: Option<Vec<String>>,
    tags: Option<Vec<Tag>>,
    limit: Option<i64>,
    marker: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Tag {
    tag_key: String,
    tag_value: String,
}

impl Request {
    /// # Errors
    /// When the body is no JSON object, or has a parameter twice, of the wrong type or of another action.
    pub(super) fn parse(action: &Action, body: &[u8]) -> Result<Self, Error> {
        let malformed = |error| {
            Error::new(
                Code::SerializationException,
                format!("The request is not valid JSON for {}: {error}.", action.name),
            )
        };
        let body = if body.is_empty() { b"{}" } else { body };
        let given: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(body).map_err(malformed)?;
        // A null is the same as no value.
        if let Some((name, _)) =
            given.iter().find(|(name, value)| value.is_some() && !action.parameters.contains(&name.as_str()))
        {
            let (action, allowed) = (action.name, action.parameters.join(", "));
            let message = format!("The parameter {name} is not implemented. {action} takes {allowed}.");
            return Err(Error::new(Code::ValidationError, message));
        }
        serde_json::from_slice(body).map_err(malformed)
    }

    /// The name of the key that the action is for.
    pub fn key(&self) -> Result<&str, OpError> {
        need("KeyId", self.key_id.as_deref())
    }

    pub fn tags(&self) -> Option<Tags> {
        Some(self.tags.as_ref()?.iter().map(|tag| (tag.tag_key.clone(), tag.tag_value.clone())).collect())
    }

    pub fn may_lock_out(&self) -> bool {
        self.bypass_policy_lockout_safety_check == Some(true)
    }

    /// The page of `entries` that the request asks for, as the list `field`. Entries are in the order of their names, and a marker is the last name in hex.
    pub fn page(&self, field: &str, mut entries: BTreeMap<String, Value>) -> Outcome {
        let limit =
            self.limit.map_or(Ok(PAGE_ENTRIES_DEFAULT), |limit| in_range("Limit", limit, PAGE_ENTRIES))? as usize;
        if let Some(marker) = &self.marker {
            let after = hex::decode(marker).ok().filter(|after| !after.is_empty()).ok_or(KmsError::InvalidMarker)?;
            entries.retain(|name, _| name.as_bytes() > after.as_slice());
        }
        let next = entries.keys().nth(limit - 1).filter(|_| entries.len() > limit).map(hex::encode);
        let mut page =
            json!({ field: entries.into_values().take(limit).collect::<Vec<_>>(), "Truncated": next.is_some() });
        if let Some(next) = next {
            page["NextMarker"] = next.into();
        }
        Ok(page)
    }
}

/// A parameter that the action cannot do without.
pub fn need<T>(name: &str, value: Option<T>) -> Result<T, OpError> {
    value.ok_or_else(|| IdentityError::Invalid(format!("The parameter {name} is missing.")).into())
}

#[cfg(test)]
mod tests {
    use super::{super::ACTIONS, *};

    #[test]
    fn every_parameter_of_the_table_is_read() {
        for action in ACTIONS {
            for parameter in action.parameters {
                // No parameter is an object, so one that is read makes this fail.
                let refused =
                    Request::parse(action, json!({ *parameter: {} }).to_string().as_bytes()).expect_err(parameter);
                assert_eq!(refused.code, Code::SerializationException, "{parameter}");
            }
        }
    }

    #[test]
    fn pages_have_each_entry_once() {
        let action = Action::find("TrentService.ListKeys").expect("built");
        for limit in 1..=4 {
            let mut marker = Value::Null;
            let mut seen = Vec::new();
            loop {
                let request =
                    Request::parse(action, json!({ "Limit": limit, "Marker": marker }).to_string().as_bytes());
                let entries = ["b", "a", "ä"].map(|name| (name.to_owned(), name.into())).into();
                let page = request.expect("valid").page("Names", entries).expect("valid");
                let names = page["Names"].as_array().expect("a list");
                assert!((1..=limit).contains(&names.len()), "{page}");
                seen.extend(names.clone());
                marker = page["NextMarker"].clone();
                if page["Truncated"] == false {
                    break;
                }
            }
            assert_eq!(seen, ["a", "b", "ä"]);
        }
    }
}
