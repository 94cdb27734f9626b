//! The parameters of a request to KMS.

use super::{Action, ActionResult};
use crate::error::{Code, Error};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_limits::named_keys::{PAGE_ENTRIES_DEFAULT, PAGE_ENTRIES_RANGE};
use bulkhead_cell_ops::{
    OpError,
    identities::IdentityError,
    kms::{KmsError, require_in_range},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The parameters of all KMS actions. A request may have only those that the action table lists for its action.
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
    /// Fails if the body is not a JSON object, or if a parameter is repeated, has the wrong type or belongs to another
    /// action.
    pub(super) fn parse(action: &Action, body: &[u8]) -> Result<Self, Error> {
        let malformed = |error| {
            Error::new(
                Code::SerializationException,
                format!("The request is not valid JSON for {}: {error}.", action.name),
            )
        };

        let body = if body.is_empty() { b"{}" } else { body };
        let parameters: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(body).map_err(malformed)?;
        // A parameter whose value is null is treated as absent.
        if let Some((name, _)) =
            parameters.iter().find(|(name, value)| value.is_some() && !action.parameters.contains(&name.as_str()))
        {
            let allowed_parameters = action.parameters.join(", ");
            let action = action.name;
            let message = format!("The parameter {name} is not implemented. {action} takes {allowed_parameters}.");
            return Err(Error::new(Code::ValidationError, message));
        }

        serde_json::from_slice(body).map_err(malformed)
    }

    /// Returns the required `KeyId` parameter, which identifies the key that the action applies to.
    pub fn required_key_id(&self) -> Result<&str, OpError> {
        required("KeyId", self.key_id.as_deref())
    }

    pub fn tags(&self) -> Option<Tags> {
        Some(self.tags.as_ref()?.iter().map(|tag| (tag.tag_key.clone(), tag.tag_value.clone())).collect())
    }

    pub fn bypasses_lockout_check(&self) -> bool {
        self.bypass_policy_lockout_safety_check == Some(true)
    }

    /// Returns the requested page of `entries` as a JSON list named `field`. Entries are sorted by name. The marker for
    /// the next page is the hex-encoded name of this page's last entry.
    pub fn paginate(&self, field: &str, mut entries: BTreeMap<String, Value>) -> ActionResult {
        let limit =
            self.limit.map_or(Ok(PAGE_ENTRIES_DEFAULT), |limit| require_in_range("Limit", limit, PAGE_ENTRIES_RANGE))?
                as usize;
        if let Some(marker) = &self.marker {
            let last_listed_name = hex::decode(marker)
                .ok()
                .filter(|last_listed_name| !last_listed_name.is_empty())
                .ok_or(KmsError::InvalidMarker)?;
            entries.retain(|name, _| name.as_bytes() > last_listed_name.as_slice());
        }

        let next_marker = entries.keys().nth(limit - 1).filter(|_| entries.len() > limit).map(hex::encode);
        let mut page =
            json!({ field: entries.into_values().take(limit).collect::<Vec<_>>(), "Truncated": next_marker.is_some() });
        if let Some(next_marker) = next_marker {
            page["NextMarker"] = next_marker.into();
        }
        Ok(page)
    }
}

/// Returns the value of a required parameter, or an error if it is missing.
pub fn required<T>(name: &str, value: Option<T>) -> Result<T, OpError> {
    value.ok_or_else(|| IdentityError::Invalid(format!("The parameter {name} is missing.")).into())
}

#[cfg(test)]
mod tests {
    use super::{super::ACTIONS, *};

    #[test]
    fn every_parameter_in_action_table_is_parsed() {
        for action in ACTIONS {
            for parameter in action.parameters {
                // No parameter accepts a JSON object, so parsing fails if `Request` has a field for the parameter.
                let error =
                    Request::parse(action, json!({ *parameter: {} }).to_string().as_bytes()).expect_err(parameter);
                assert_eq!(error.code, Code::SerializationException, "{parameter}");
            }
        }
    }

    #[test]
    fn pagination_returns_each_entry_once() {
        let action = Action::find("TrentService.ListKeys").expect("ListKeys is implemented");
        for limit in 1..=4 {
            let mut marker = Value::Null;
            let mut listed_names = Vec::new();
            loop {
                let request =
                    Request::parse(action, json!({ "Limit": limit, "Marker": marker }).to_string().as_bytes());
                let entries = ["b", "a", "ä"].map(|name| (name.to_owned(), name.into())).into();
                let page = request.expect("valid").paginate("Names", entries).expect("valid");
                let names = page["Names"].as_array().expect("a list");
                assert!((1..=limit).contains(&names.len()), "{page}");
                listed_names.extend(names.clone());
                marker = page["NextMarker"].clone();
                if page["Truncated"] == false {
                    break;
                }
            }

            assert_eq!(listed_names, ["a", "b", "ä"]);
        }
    }
}
