//! Reads, writes and compares the documents of bucket settings.

use crate::{Destination, Result, client::Call};
use bulkhead_model::headers::PAUSED_RULES;
use bulkhead_policy::parse_date;
use bulkhead_s3::xml::Element;
use bytes::Bytes;
use http::{Method, Response, StatusCode};

pub struct Setting {
    pub description: &'static str,
    pub parameter: &'static str,
    pub root: &'static str,
    /// The error code for a bucket without this setting. If there is none, an empty document stands for no setting.
    absent_code: Option<&'static str>,
}

macro_rules! settings {
    ($($name:ident: $description:literal, $parameter:literal, $root:literal, $absent_code:expr;)+) => {$(
        pub const $name: Setting =
            Setting { description: $description, parameter: $parameter, root: $root, absent_code: $absent_code };
    )+};
}

settings! {
    ACL: "ACL", "acl", "AccessControlPolicy", None;
    CORS: "CORS configuration", "cors", "CORSConfiguration", Some("NoSuchCORSConfiguration");
    ENCRYPTION: "encryption configuration", "encryption", "ServerSideEncryptionConfiguration",
        Some("ServerSideEncryptionConfigurationNotFoundError");
    LIFECYCLE: "lifecycle configuration", "lifecycle", "LifecycleConfiguration", Some("NoSuchLifecycleConfiguration");
    LOGGING: "access logging", "logging", "BucketLoggingStatus", None;
    NOTIFICATIONS: "notification configuration", "notification", "NotificationConfiguration", None;
    OBJECT_LOCK: "Object Lock configuration", "object-lock", "ObjectLockConfiguration",
        Some("ObjectLockConfigurationNotFoundError");
    OWNERSHIP: "ownership controls", "ownershipControls", "OwnershipControls", Some("OwnershipControlsNotFoundError");
    PUBLIC_ACCESS_BLOCK: "public access block", "publicAccessBlock", "PublicAccessBlockConfiguration",
        Some("NoSuchPublicAccessBlockConfiguration");
    QUOTA: "quota", "bucket-quota", "QuotaConfiguration", None;
    REPLICATION: "replication configuration", "replication", "ReplicationConfiguration",
        Some("ReplicationConfigurationNotFoundError");
    TAGS: "tag set", "tagging", "Tagging", Some("NoSuchTagSet");
    VERSIONING: "versioning state", "versioning", "VersioningConfiguration", None;
    WEBSITE: "website configuration", "website", "WebsiteConfiguration", Some("NoSuchWebsiteConfiguration");
}

impl Setting {
    /// Sends `call`, a GET of a bucket, for this setting. Returns `None` if the bucket definitely does not have it.
    pub async fn read(&self, call: Call<'_>) -> Result<Option<Element>> {
        let call = call.query(self.parameter, "");
        let Some(response) = send(&call, self.absent_code).await? else { return Ok(None) };

        // Quotas are an extension. A service that does not know the parameter lists the bucket.
        if self.root == QUOTA.root && call.parse_tree(&response, "ListBucketResult").is_ok() {
            return Ok(None);
        }

        // Another Bulkhead has a digit for each lifecycle rule, which is 1 if the rule must not delete anything now.
        let mut document = call.parse_tree(&response, self.root)?;
        let paused_flags = response.headers().get(PAUSED_RULES).map_or(&[][..], |flags| flags.as_bytes());
        for (rule, _) in document.children.iter_mut().zip(paused_flags).filter(|(_, flag)| **flag == b'1') {
            rule.set("Status", "Paused");
        }
        Ok(Some(document).filter(|document| !document.children.is_empty()))
    }

    pub async fn write(&self, destination: &Destination, bucket: &str, document: Option<Element>) -> Result<()> {
        let request = |method| destination.request(method, bucket, "").query(self.parameter, "");
        let call = match document.or_else(|| self.absent_code.is_none().then(|| Element::parent(self.root, []))) {
            // Without this header, the targets of notification rules get a test event.
            Some(document) if self.root == NOTIFICATIONS.root => {
                request(Method::PUT).header("x-amz-skip-destination-validation", "true").body(document.to_string())
            }
            Some(document) => request(Method::PUT).body(document.to_string()),
            None => request(Method::DELETE),
        };
        call.send().await.map(drop)
    }
}

pub async fn read_policy(call: Call<'_>) -> Result<Option<String>> {
    let call = call.query("policy", "");
    let Some(response) = send(&call, Some("NoSuchBucketPolicy")).await? else { return Ok(None) };

    let policy = serde_json::from_slice::<serde_json::Value>(response.body());
    Ok(Some(policy.map_err(|error| call.invalid_response(error.to_string()))?.to_string()))
}

async fn send(call: &Call<'_>, absent_code: Option<&str>) -> Result<Option<Response<Bytes>>> {
    let response = call.send_optional(&["NotImplemented", absent_code.unwrap_or("NotImplemented")]).await?;
    // Garage responds without content for some settings that a bucket does not have.
    Ok(response.filter(|response| response.status() != StatusCode::NO_CONTENT))
}

/// Whether two documents mean the same, although services format them differently.
pub fn is_same(a: Option<&Element>, b: Option<&Element>) -> bool {
    a.and_then(canonical) == b.and_then(canonical)
}

/// Returns `None` for an element that means the same as a missing one.
fn canonical(element: &Element) -> Option<Element> {
    let mut children: Vec<_> = element.children.iter().filter_map(canonical).collect();
    // The first matching CORS rule or routing rule applies. No other order matters.
    if !matches!(element.name.as_str(), "CORSConfiguration" | "RoutingRules") {
        children.sort();
    }

    let is_flag = ["Block", "Ignore", "Restrict", "BucketKey"].iter().any(|start| element.name.starts_with(start));
    let text = match element.name.as_str() {
        "Date" => parse_date(&element.text).map_or(element.text.clone(), |date| date.unix_timestamp().to_string()),
        "Name" => element.text.to_ascii_lowercase(),
        _ if is_flag => element.text.to_ascii_lowercase().replace("false", ""),
        _ => element.text.clone(),
    };
    (!text.is_empty() || !children.is_empty()).then(|| Element { name: element.name.clone(), text, children })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_in_meaning_count() {
        for (a, b, expected) in [
            ("<R><A>1</A> <B>&#50;</B><Filter><Prefix/></Filter></R>", "<R xmlns='x'><B>2</B><A>1</A></R>", true),
            ("<Date>2030-01-01T00:00:00Z</Date>", "<Date>2030-01-01T00:00:00.000Z</Date>", true),
            ("<R><Prefix> </Prefix></R>", "<R><Prefix/></R>", false),
            ("<RoutingRules><A>1</A><A>2</A></RoutingRules>", "<RoutingRules><A>2</A><A>1</A></RoutingRules>", false),
        ] {
            let [a, b] = [a, b].map(|text| Element::parse_response(text.as_bytes()).expect(text));
            assert_eq!(is_same(Some(&a), Some(&b)), expected, "{a} {b}");
        }
    }
}
