//! The POST policy of a form: its expiry time and the allowed values of each field.

use super::PostForm;
use crate::error::{Code, Error};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::date::parse_xml_date;
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_model::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use std::ops::RangeInclusive;

#[derive(Deserialize)]
struct PostPolicyDocument {
    expiration: String,
    conditions: Vec<Value>,
}

/// The constraints that a policy places on the uploaded file.
#[derive(Debug, PartialEq, Eq)]
pub struct FileConstraints {
    /// The allowed range of the file's size.
    pub allowed_size_range: RangeInclusive<u64>,
}

/// Fields that a policy does not have to list.
const EXEMPT_FIELDS: [&str; 5] = ["policy", "signature", "awsaccesskeyid", "x-amz-signature", "bucket"];

enum ValueMatcher<'p> {
    Equals(&'p str),
    StartsWith(&'p str),
}

impl PostForm {
    /// Checks the fields against the policy. A form without a policy passes this check. Such a request is anonymous, so
    /// the bucket must allow anonymous uploads.
    ///
    /// # Errors
    /// Fails with `AccessDenied`, reporting the first condition that is not satisfied.
    pub fn check_policy(&self, bucket: &str, now: Timestamp) -> Result<FileConstraints, Error> {
        let mut allowed_size_range = 0..=PART_BYTES_MAX;
        let Some(policy) = self.get("policy") else { return Ok(FileConstraints { allowed_size_range }) };
        let invalid = |reason: &str| Error::new(Code::InvalidPolicyDocument, format!("Invalid Policy: {reason}"));
        let json =
            BASE64.decode(policy.split_ascii_whitespace().collect::<String>()).map_err(|_| invalid("not base64."))?;
        let document: PostPolicyDocument =
            serde_json::from_slice(&json).map_err(|error| invalid(&error.to_string()))?;
        let denied_error =
            |reason: String| Error::new(Code::AccessDenied, format!("Invalid according to Policy: {reason}"));
        let expiration =
            parse_xml_date(&document.expiration).ok_or_else(|| invalid("the expiration is not a valid date."))?;
        if now > expiration {
            return Err(denied_error("Policy expired.".into()));
        }

        let mut fields_with_conditions = Vec::new();
        for condition in &document.conditions {
            if let Some([Value::String(name), Value::Number(min_bytes), Value::Number(max_bytes)]) = as_list(condition)
                && name.eq_ignore_ascii_case("content-length-range")
            {
                let (Some(min_bytes), Some(max_bytes)) = (min_bytes.as_u64(), max_bytes.as_u64()) else {
                    return Err(invalid("content-length-range needs two sizes."));
                };
                allowed_size_range =
                    min_bytes.max(*allowed_size_range.start())..=max_bytes.min(*allowed_size_range.end());
                continue;
            }

            let (name, matcher) =
                parse_condition(condition).ok_or_else(|| invalid(&format!("{condition} is not a valid condition.")))?;
            let name = name.to_ascii_lowercase();
            let value = if name == "bucket" { bucket } else { self.get(&name).unwrap_or_default() };
            let is_satisfied = match matcher {
                ValueMatcher::Equals(expected) => value == expected,
                // A browser may use any entry of a comma-separated `Content-Type` as the file's media type, so each
                // entry must be allowed.
                ValueMatcher::StartsWith(expected) if name == "content-type" => {
                    value.split(',').all(|content_type| content_type.trim_start().starts_with(expected))
                }
                ValueMatcher::StartsWith(expected) => value.starts_with(expected),
            };

            if !is_satisfied {
                return Err(denied_error(format!("Policy Condition failed: {condition}")));
            }
            fields_with_conditions.push(name);
        }

        // The policy must restrict the bucket. Otherwise a form for one bucket could be used to write to any other.
        if !fields_with_conditions.iter().any(|name| name == "bucket") {
            return Err(denied_error("Extra input fields: bucket".into()));
        }

        let is_exempt = |name: &str| EXEMPT_FIELDS.contains(&name) || name.starts_with("x-ignore-");
        let extra_field = self
            .fields
            .iter()
            .map(|(name, _)| name)
            .find(|name| !is_exempt(name) && !fields_with_conditions.contains(name));
        match extra_field {
            Some(name) => Err(denied_error(format!("Extra input fields: {name}"))),
            None => Ok(FileConstraints { allowed_size_range }),
        }
    }
}

fn as_list(condition: &Value) -> Option<&[Value]> {
    condition.as_array().map(Vec::as_slice)
}

/// Reads `{"name": "value"}`, `["eq", "$name", "value"]` or `["starts-with", "$name", "value"]`.
fn parse_condition(condition: &Value) -> Option<(&str, ValueMatcher<'_>)> {
    if let Some(fields) = condition.as_object() {
        let (name, value) = fields.iter().next().filter(|_| fields.len() == 1)?;
        return Some((name, ValueMatcher::Equals(value.as_str()?)));
    }

    let [Value::String(operator), Value::String(name), Value::String(value)] = as_list(condition)? else { return None };
    let name = name.strip_prefix('$')?;
    match operator.to_ascii_lowercase().as_str() {
        "eq" => Some((name, ValueMatcher::Equals(value))),
        "starts-with" => Some((name, ValueMatcher::StartsWith(value))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_form(conditions: &str, fields: &[(&str, &str)]) -> Result<FileConstraints, Error> {
        let policy = format!(r#"{{"expiration": "2030-01-01T00:00:00Z", "conditions": [{conditions}]}}"#);
        let policy = ("policy".to_owned(), BASE64.encode(policy));
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let now = parse_xml_date("2029-12-31T00:00:00Z").expect("a date");
        PostForm { fields: fields.chain([policy]).collect() }.check_policy("photos", now)
    }

    #[test]
    fn every_field_must_satisfy_the_policy() {
        const KEY_CONDITIONS: &str = r#"["starts-with", "$Key", "user/"], {"bucket": "photos"}"#;
        let size_condition = r#"["content-length-range", 1, 100]"#;
        let upload_fields = [("key", "user/a"), ("x-ignore-a", "b")];
        assert_eq!(
            check_form(&format!("{KEY_CONDITIONS}, {size_condition}"), &upload_fields)
                .expect("allowed")
                .allowed_size_range,
            1..=100
        );

        let two_ranges = format!(r#"{KEY_CONDITIONS}, {size_condition}, ["content-length-range", 5, 200]"#);
        assert_eq!(check_form(&two_ranges, &upload_fields).expect("allowed").allowed_size_range, 5..=100);

        for (conditions, key, expected_text) in [
            (KEY_CONDITIONS.to_owned(), "other/a", "Condition failed"),
            (r#"{"bucket": "other"}, ["eq", "$key", "a"]"#.to_owned(), "a", "Condition failed"),
            (r#"{"bucket": "photos"}"#.to_owned(), "a", "Extra input fields: key"),
            (r#"["like", "$key", "a"]"#.to_owned(), "a", "is not a valid condition"),
            (r#"["eq", "$key", "a"]"#.to_owned(), "a", "Extra input fields: bucket"),
        ] {
            let error = check_form(&conditions, &[("key", key)]).expect_err(expected_text);
            assert!(error.message.contains(expected_text), "{}", error.message);
        }
    }

    #[test]
    fn every_listed_content_type_must_match_prefix() {
        for (required_prefix, content_types, is_allowed) in [
            ("image/", "image/png", true),
            ("image/", "image/png, image/gif", true),
            ("image/", "image/png,text/html", false),
            ("image/", "image/png,", false),
            ("image/", "", false),
            ("", "text/html", true),
            ("", "", true),
        ] {
            let conditions =
                format!(r#"{{"bucket": "photos"}}, ["starts-with", "$Content-Type", "{required_prefix}"]"#);
            assert_eq!(
                check_form(&conditions, &[("content-type", content_types)]).is_ok(),
                is_allowed,
                "{content_types:?} for {required_prefix:?}"
            );
        }
    }

    #[test]
    fn expired_policy_is_rejected() {
        let form = |expiration: &str| {
            let policy = format!(r#"{{"expiration": "{expiration}", "conditions": [{{"bucket": "b"}}]}}"#);
            let policy = BASE64.encode(policy);
            PostForm { fields: vec![("policy".into(), policy)] }
        };
        let now = parse_xml_date("2030-01-01T00:00:00Z").expect("a date");
        assert!(form("2030-01-01T00:00:01Z").check_policy("b", now).is_ok());
        assert!(
            form("2029-12-31T23:59:59Z").check_policy("b", now).is_err_and(|error| error.message.contains("expired"))
        );
    }
}
