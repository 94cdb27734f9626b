//! Declares the buckets that `BULKHEAD_DEFAULT_BUCKETS` lists, with their anonymous access.

use anyhow::bail;
use bulkhead_cli::{declarations::Declaration, unattended::BucketList};
use bulkhead_hosting::server_state::AnonymousAccess;
use bulkhead_model::names::check_bucket_name;
use serde_json::Value;
use std::collections::BTreeMap;

/// Parses a list such as `logs,photos:download`.
pub fn parse(list: &str) -> anyhow::Result<BTreeMap<String, AnonymousAccess>> {
    let mut buckets = BTreeMap::new();
    for entry in list.split([',', ';', ' ', '\n']).filter(|entry| !entry.is_empty()) {
        let (name, access) = entry.split_once(':').unwrap_or((entry, "none"));
        if let Err(error) = check_bucket_name(name) {
            bail!("{name:?} cannot be the name of a bucket: {error}");
        }

        let access = match access {
            "none" | "private" => AnonymousAccess::None,
            "download" => AnonymousAccess::Download,
            "upload" => AnonymousAccess::Upload,
            "public" => AnonymousAccess::Public,
            _ => bail!("the access of bucket {name} is {access:?}, but must be none, download, upload or public"),
        };
        if buckets.insert(name.to_owned(), access).is_some_and(|earlier| earlier != access) {
            bail!("bucket {name} is listed twice, with different access");
        }
    }
    Ok(buckets)
}

pub fn to_list(buckets: &BTreeMap<String, AnonymousAccess>) -> BucketList<'static> {
    BucketList {
        name: "DEFAULT_BUCKETS",
        declaration: Declaration::new("default-buckets"),
        policies: buckets.iter().map(|(name, access)| (name.clone(), policy(name, *access))).collect(),
    }
}

/// Returns the bucket policy that `mc anonymous set` would write.
fn policy(bucket: &str, access: AnonymousAccess) -> Option<String> {
    let (can_read, can_write) = match access {
        AnonymousAccess::None => return None,
        AnonymousAccess::Download => (true, false),
        AnonymousAccess::Upload => (false, true),
        AnonymousAccess::Public => (true, true),
    };

    let mut bucket_actions = vec!["s3:GetBucketLocation"];
    let mut object_actions = Vec::new();
    if can_read {
        bucket_actions.push("s3:ListBucket");
        object_actions.push("s3:GetObject");
    }
    if can_write {
        bucket_actions.push("s3:ListBucketMultipartUploads");
        object_actions.extend([
            "s3:AbortMultipartUpload",
            "s3:DeleteObject",
            "s3:ListMultipartUploadParts",
            "s3:PutObject",
        ]);
    }

    let statement = |actions: Vec<&str>, resource: &str| {
        let actions = Value::from(actions);
        format!(
            r#"{{"Effect":"Allow","Principal":{{"AWS":["*"]}},"Action":{actions},"Resource":["arn:aws:s3:::{resource}"]}}"#
        )
    };
    let bucket_statement = statement(bucket_actions, bucket);
    let object_statement = statement(object_actions, &format!("{bucket}/*"));
    Some(format!(r#"{{"Version":"2012-10-17","Statement":[{bucket_statement},{object_statement}]}}"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_accepts_the_usual_separators_and_rejects_bad_entries() {
        let buckets = parse("logs, photos:download;inbox:upload").expect("valid");
        let access: Vec<_> = buckets.values().copied().collect();
        assert_eq!(access, [AnonymousAccess::Upload, AnonymousAccess::None, AnonymousAccess::Download]);

        for list in ["Logs", "logs:everyone", "logs,logs:public"] {
            assert!(parse(list).is_err(), "{list}");
        }
    }
}
