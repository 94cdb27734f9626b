//! Translates a bucket policy so that it allows nothing that the source denies. If a Deny cannot be kept, no Allow is.

use crate::{
    Dialect,
    limits::BUCKET_POLICY_BYTES_MAX,
    policy_translation::{
        SOURCE_IP_WARNING, depends_on_dialect, document, dropped_message, mentions, narrowed_message, one_or_many,
        short_reason, statements, translate_statement, uses_username,
    },
};
use bulkhead_policy::Policy;
use serde_json::Value;

/// Condition keys, or their beginnings, whose values identify callers in the source service.
const CALLER_KEYS: [&str; 8] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principaltag",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:userid",
    "aws:username",
    "resourceaccount",
];

#[derive(Default)]
pub struct BucketPolicy {
    pub document: Option<String>,
    pub is_public: bool,
    pub skipped: Vec<String>,
    pub warnings: Vec<&'static str>,
}

/// `dialect` is `None` for a source that follows S3's rules.
pub fn translate(text: &str, bucket: &str, dialect: Option<Dialect>) -> BucketPolicy {
    translate_document(text, bucket, dialect).unwrap_or_else(|reason| BucketPolicy {
        skipped: vec![format!("all statements are left out: {reason}")],
        ..BucketPolicy::default()
    })
}

fn translate_document(text: &str, bucket: &str, dialect: Option<Dialect>) -> Result<BucketPolicy, String> {
    let source: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut policy = BucketPolicy::default();
    let mut kept = Vec::new();
    let mut has_lost_deny = false;

    for (statement, number) in statements(&source)?.iter().zip(1..) {
        let from_dialect = |dialect| from_minio(statement, bucket, dialect);
        if dialect.is_some_and(|dialect| depends_on_dialect(dialect, from_dialect)) {
            policy.skipped.push(narrowed_message(number));
        }
        match dialect.map_or_else(|| from_s3(statement, bucket), from_dialect) {
            Ok(translated) => kept.extend(translated),
            Err(reason) if statement["Effect"] == "Allow" => policy.skipped.push(dropped_message(number, &reason)),
            Err(reason) => {
                has_lost_deny = true;
                policy.skipped.push(format!("the Deny in statement {number} and every Allow are left out: {reason}"));
            }
        }
    }

    kept.retain(|statement| !has_lost_deny || statement["Effect"] != "Allow");
    if kept.is_empty() {
        return Ok(policy);
    }

    let text = document(kept);
    if text.len() > BUCKET_POLICY_BYTES_MAX {
        return Err(format!("the translation has more than {BUCKET_POLICY_BYTES_MAX} bytes"));
    }

    policy.is_public = Policy::for_bucket(&text, bucket).map_err(|error| error.0)?.is_public();
    policy.document = Some(text);
    policy.warnings.extend(policy.is_public.then_some("makes it public"));
    policy.warnings.extend((dialect.is_some() && mentions(&source, "aws:sourceip")).then_some(SOURCE_IP_WARNING));
    Ok(policy)
}

fn is_for_everyone(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    principal == "*" || one_or_many(&principal["AWS"]).iter().any(|name| name == "*")
}

fn check(statement: &Value, bucket: &str) -> Result<(), String> {
    let policy = Policy::for_bucket(&document(vec![statement.clone()]), bucket);
    policy.map(drop).map_err(|error| short_reason(&error.0))
}

fn from_s3(statement: &Value, bucket: &str) -> Result<Vec<Value>, String> {
    if !is_for_everyone(statement) || CALLER_KEYS.iter().any(|key| mentions(statement, key)) {
        return Err("it refers to accounts or users of the source".into());
    }

    let mut statement = statement.clone();
    statement["Principal"] = "*".into();
    check(&statement, bucket).map(|()| vec![statement])
}

/// MinIO evaluates a bucket policy only for anonymous requests, so the translation has a condition for that. The
/// cell hides it from MinIO's clients, so that `mc anonymous` can still withdraw the access.
fn from_minio(statement: &Value, bucket: &str, dialect: Dialect) -> Result<Vec<Value>, String> {
    if !is_for_everyone(statement) {
        let has_pattern = statement["Principal"].to_string().contains('*') || statement["Principal"].is_null();
        return if has_pattern { Err("its principal is not supported".into()) } else { Ok(Vec::new()) };
    }
    if uses_username(statement) {
        return Err("it refers to the name of a user, which an anonymous request does not have".into());
    }

    let mut fields = statement.as_object().cloned().unwrap_or_default();
    fields.remove("Principal");
    if let Some(resources) = fields.get_mut("Resource") {
        *resources = one_or_many(resources).iter().flat_map(|resource| within_bucket(resource, bucket)).collect();
    }

    let mut translated = Vec::new();
    for mut part in translate_statement(&fields.into(), dialect, None)? {
        if !one_or_many(&part["Action"]).iter().any(is_s3_action) {
            continue;
        }

        part["Principal"] = "*".into();
        part["Condition"]["StringEquals"]["aws:PrincipalType"] = "Anonymous".into();
        let actions = one_or_many(&part["Action"]).to_vec();
        part["Action"] = "s3:*".into();
        check(&part, bucket)?;

        // The translation adds related actions. A bucket policy must not have those that fit none of its resources.
        let fits = |action: &Value| {
            let mut probe = part.clone();
            probe["Action"] = action.clone();
            is_s3_action(action) && check(&probe, bucket).is_ok()
        };
        let actions: Vec<_> = actions.into_iter().filter(fits).collect();
        if !actions.is_empty() {
            part["Action"] = actions.into();
            translated.push(part);
        }
    }
    Ok(translated)
}

fn is_s3_action(action: &Value) -> bool {
    action.as_str().is_some_and(|name| name.starts_with("s3:"))
}

/// Replaces a pattern such as `*`, which also matches other buckets, by the bucket and its objects.
fn within_bucket(resource: &Value, bucket: &str) -> Vec<Value> {
    let pattern = resource.as_str().unwrap_or_default().trim_start_matches("arn:aws:s3:::");
    let start = pattern.strip_suffix("*/*").or(pattern.strip_suffix('*'));
    if start.is_some_and(|start| bucket.starts_with(start)) {
        vec![format!("arn:aws:s3:::{bucket}/*").into()]
    } else {
        vec![resource.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str = r#"{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*"}"#;

    #[test]
    fn policy_of_minio_applies_only_to_anonymous_requests() {
        let policy =
            translate(&format!(r#"{{"Statement":[{}]}}"#, PUBLIC.replace("b/*", "*")), "b", Some(Dialect::Minio));
        let document = policy.document.expect("a policy");

        assert!(policy.is_public && policy.skipped.is_empty());
        assert!(document.contains(r#""aws:PrincipalType":"Anonymous""#) && document.contains("s3:GetObjectVersion"));
    }

    #[test]
    fn allow_is_not_kept_without_its_deny() {
        let deny = PUBLIC.replace("Allow", "Deny").replace(r#""*""#, r#"{"AWS":"arn:aws:iam::111122223333:root"}"#);
        let policy = translate(&format!(r#"{{"Statement":[{PUBLIC},{deny}]}}"#), "b", None);

        assert_eq!((policy.document, policy.skipped.len()), (None, 1));
    }
}
