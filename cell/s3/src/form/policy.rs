//! The policy of a form: until when it is valid, and what each field may be.

use super::Form;
use crate::error::{Code, Error};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::date::parse_document;
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_model::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use std::ops::RangeInclusive;

#[derive(Deserialize)]
struct Document {
    expiration: String,
    conditions: Vec<Value>,
}

/// What a policy demands of an upload.
#[derive(Debug, PartialEq, Eq)]
pub struct Conditions {
    /// Bytes that the file may have.
    pub bytes: RangeInclusive<u64>,
}

/// Fields that a policy need not name.
const FREE: [&str; 5] = ["policy", "signature", "awsaccesskeyid", "x-amz-signature", "bucket"];

enum Test<'p> {
    Equals(&'p str),
    StartsWith(&'p str),
}

impl Form {
    /// Checks the fields against the policy. Without one, nothing is demanded: the caller is nobody, and needs permission from the bucket.
    ///
    /// # Errors
    /// `AccessDenied` with the first condition that does not hold.
    pub fn check(&self, bucket: &str, now: Timestamp) -> Result<Conditions, Error> {
        let mut bytes = 0..=PART_BYTES_MAX;
        let Some(policy) = self.get("policy") else { return Ok(Conditions { bytes }) };
        let invalid = |why: &str| Error::new(Code::InvalidPolicyDocument, format!("Invalid Policy: {why}"));
        let json =
            BASE64.decode(policy.split_ascii_whitespace().collect::<String>()).map_err(|_| invalid("not base64."))?;
        let document: Document = serde_json::from_slice(&json).map_err(|error| invalid(&error.to_string()))?;
        let denied = |why: String| Error::new(Code::AccessDenied, format!("Invalid according to Policy: {why}"));
        let expiration =
            parse_document(&document.expiration).ok_or_else(|| invalid("the expiration is not a valid date."))?;
        if now > expiration {
            return Err(denied("Policy expired.".into()));
        }
        let mut named = Vec::new();
        for condition in &document.conditions {
            if let Some([Value::String(name), Value::Number(least), Value::Number(most)]) = list(condition)
                && name.eq_ignore_ascii_case("content-length-range")
            {
                let (Some(least), Some(most)) = (least.as_u64(), most.as_u64()) else {
                    return Err(invalid("content-length-range needs two sizes."));
                };
                bytes = least..=most.min(PART_BYTES_MAX);
                continue;
            }
            let (name, test) =
                read(condition).ok_or_else(|| invalid(&format!("{condition} is not a valid condition.")))?;
            let name = name.to_ascii_lowercase();
            let value = if name == "bucket" { bucket } else { self.get(&name).unwrap_or_default() };
            let holds = match test {
                Test::Equals(wanted) => value == wanted,
                // Browsers take any type of such a list for the file's, so each must be allowed.
                Test::StartsWith(wanted) if name == "content-type" => {
                    value.split(',').all(|one| one.trim_start().starts_with(wanted))
                }
                Test::StartsWith(wanted) => value.starts_with(wanted),
            };
            if !holds {
                return Err(denied(format!("Policy Condition failed: {condition}")));
            }
            named.push(name);
        }
        // Otherwise a form for one bucket would write into all others too.
        if !named.iter().any(|name| name == "bucket") {
            return Err(denied("Extra input fields: bucket".into()));
        }
        let is_free = |name: &str| FREE.contains(&name) || name.starts_with("x-ignore-");
        let extra = self.fields.iter().map(|(name, _)| name).find(|name| !is_free(name) && !named.contains(name));
        match extra {
            Some(name) => Err(denied(format!("Extra input fields: {name}"))),
            None => Ok(Conditions { bytes }),
        }
    }
}

fn list(condition: &Value) -> Option<&[Value]> {
    condition.as_array().map(Vec::as_slice)
}

/// Reads `{"name": "value"}`, `["eq", "$name", "value"]` or `["starts-with", "$name", "value"]`.
fn read(condition: &Value) -> Option<(&str, Test<'_>)> {
    if let Some(fields) = condition.as_object() {
        let (name, value) = fields.iter().next().filter(|_| fields.len() == 1)?;
        return Some((name, Test::Equals(value.as_str()?)));
    }
    let [Value::String(test), Value::String(name), Value::String(value)] = list(condition)? else { return None };
    let name = name.strip_prefix('$')?;
    match test.to_ascii_lowercase().as_str() {
        "eq" => Some((name, Test::Equals(value))),
        "starts-with" => Some((name, Test::StartsWith(value))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(conditions: &str, fields: &[(&str, &str)]) -> Result<Conditions, Error> {
        let policy = format!(r#"{{"expiration": "2030-01-01T00:00:00Z", "conditions": [{conditions}]}}"#);
        let policy = ("policy".to_owned(), BASE64.encode(policy));
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let now = parse_document("2029-12-31T00:00:00Z").expect("a date");
        Form { fields: fields.chain([policy]).collect() }.check("photos", now)
    }

    #[test]
    fn every_field_must_be_what_the_policy_says() {
        const KEY: &str = r#"["starts-with", "$Key", "user/"], {"bucket": "photos"}"#;
        let sizes = r#"["content-length-range", 1, 100]"#;
        let upload = [("key", "user/a"), ("x-ignore-a", "b")];
        assert_eq!(check(&format!("{KEY}, {sizes}"), &upload).expect("allowed").bytes, 1..=100);
        for (conditions, key, part) in [
            (KEY.to_owned(), "other/a", "Condition failed"),
            (r#"{"bucket": "other"}, ["eq", "$key", "a"]"#.to_owned(), "a", "Condition failed"),
            (r#"{"bucket": "photos"}"#.to_owned(), "a", "Extra input fields: key"),
            (r#"["like", "$key", "a"]"#.to_owned(), "a", "is not a valid condition"),
            (r#"["eq", "$key", "a"]"#.to_owned(), "a", "Extra input fields: bucket"),
        ] {
            let error = check(&conditions, &[("key", key)]).expect_err(part);
            assert!(error.message.contains(part), "{}", error.message);
        }
    }

    #[test]
    fn each_content_type_of_a_list_must_begin_as_demanded() {
        for (wanted, types, is_allowed) in [
            ("image/", "image/png", true),
            ("image/", "image/png, image/gif", true),
            ("image/", "image/png,text/html", false),
            ("image/", "image/png,", false),
            ("image/", "", false),
            ("", "text/html", true),
            ("", "", true),
        ] {
            let conditions = format!(r#"{{"bucket": "photos"}}, ["starts-with", "$Content-Type", "{wanted}"]"#);
            assert_eq!(check(&conditions, &[("content-type", types)]).is_ok(), is_allowed, "{types:?} for {wanted:?}");
        }
    }

    #[test]
    fn a_policy_expires() {
        let form = |expiration: &str| {
            let policy = format!(r#"{{"expiration": "{expiration}", "conditions": [{{"bucket": "b"}}]}}"#);
            let policy = BASE64.encode(policy);
            Form { fields: vec![("policy".into(), policy)] }
        };
        let now = parse_document("2030-01-01T00:00:00Z").expect("a date");
        assert!(form("2030-01-01T00:00:01Z").check("b", now).is_ok());
        assert!(form("2029-12-31T23:59:59Z").check("b", now).is_err_and(|error| error.message.contains("expired")));
    }
}
