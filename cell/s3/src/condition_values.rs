//! Provides a request's values for the condition keys of policies.

use super::{
    calls::{locks, tags},
    head::RequestHead,
    xml::Element,
};
use bulkhead_cell_index::{
    date::{parse_amz_date, xml_date},
    keys,
    version::{Tags, VersionAttributes},
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_cell_ops::NodeContext;
use bulkhead_model::{Timestamp, headers};
use bulkhead_policy::{ConditionValueList, ConditionValueSource, Key, TagOwner, WebIdentity};
use bulkhead_s3::Call;
use bulkhead_transfer::call::feed_consumer_name;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use std::{
    borrow::Cow,
    sync::{Arc, OnceLock},
};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Supplies the condition values of a request. `xml_body` is the request's XML body, which has already been read.
pub struct RequestConditionValues {
    pub head: Arc<RequestHead>,
    pub xml_body: Bytes,
    pub time: Timestamp,
    /// The signature algorithm, if the request is a browser POST upload.
    pub post_signature_algorithm: Option<&'static str>,
    /// The caller's claims from an identity provider.
    pub web_identity: Option<Arc<WebIdentity>>,
    /// The cell's region. The region in the signature is not used, because the client can choose it freely.
    pub region: Arc<str>,
    pub is_source_ip_unverified: bool,
    pub parsed: ParsedValues,
}

/// The values that need parsing. The body can have megabytes, and a request can need a decision for each of its keys.
#[derive(Default)]
pub struct ParsedValues {
    object_tags: OnceLock<Tags>,
    bucket_tags: OnceLock<ConditionValueList>,
    object_lock_attributes: OnceLock<VersionAttributes>,
    legal_hold: OnceLock<Option<bool>>,
    location: OnceLock<Option<String>>,
}

/// Whether the client's address is only the word of a node whose cell has no copy of the account. A cell that has one,
/// as after a move, knows the data anyway, and still gets the requests of clients that use an outdated address.
pub fn is_source_ip_unverified(head: &RequestHead, node: &NodeContext) -> bool {
    let Some(relaying_cell) = head.headers.get(headers::RELAYING_CELL) else { return false };
    let has_copy = || {
        let consumer_name = feed_consumer_name(&relaying_cell.to_str().ok()?.parse().ok()?);
        let account = head.headers.get(headers::ACCOUNT)?.to_str().ok()?.parse().ok()?;
        let feed = keys::feeds::feed(account).get(node.index.local_view().reader()).ok()??;
        Some(feed.consumers.iter().any(|consumer| consumer.name == consumer_name))
    };
    has_copy() != Some(true)
}

impl RequestConditionValues {
    fn header(&self, name: &str) -> Option<Cow<'_, str>> {
        self.head.headers.get(name).and_then(|value| value.to_str().ok()).map(Cow::Borrowed)
    }

    fn parameter(&self, name: &str) -> Option<Cow<'_, str>> {
        self.head.query.get(name).map(Cow::Borrowed)
    }

    /// Returns the tags that the request sets on an object. Malformed tags are treated as absent here, and the
    /// request's handler rejects them later.
    fn object_tags(&self) -> &Tags {
        self.parsed.object_tags.get_or_init(|| self.parse_object_tags())
    }

    fn parse_object_tags(&self) -> Tags {
        let document_tags = || tags::parse_document(&self.xml_body, tags::TagTarget::Object).unwrap_or_default();
        // A copy keeps the source's tags unless the tagging directive is `REPLACE`.
        let directive = self.header("x-amz-tagging-directive");
        let is_copy = || self.head.identify_call().is_ok_and(|call| call == Call::CopyObject);
        if self.head.headers.contains_key("x-amz-copy-source")
            && is_copy()
            && !directive.is_some_and(|directive| directive.eq_ignore_ascii_case("REPLACE"))
        {
            return Tags::new();
        }

        if self.head.headers.contains_key("x-amz-tagging") {
            tags::from_header(&self.head).unwrap_or_default()
        } else {
            document_tags()
        }
    }

    /// Returns the tags that the request sets on a bucket or removes from it. Returns `None` for a malformed document,
    /// which the request's handler rejects later.
    fn parse_bucket_tags(&self) -> Option<ConditionValueList> {
        // Read the same tag lists as the handler does: all of them for CreateBucket, and only the first for other
        // calls.
        let (root, list_element, max_lists) = match self.head.identify_call().ok()? {
            Call::CreateBucket => ("CreateBucketConfiguration", "Tags", usize::MAX),
            Call::TagResource => ("TagResourceRequest", "Tags", 1),
            Call::PutBucketTagging => ("Tagging", "TagSet", 1),
            Call::UntagResource => {
                let removed_keys = self.head.query.iter().filter(|(name, _)| *name == "tagKeys").map(|(_, key)| key);
                return Some(ConditionValueList::default().with(&Key::TagKeys, removed_keys));
            }
            _ => return None,
        };

        let document = Element::parse(&self.xml_body, root).ok()?;
        let tags: Result<Tags, _> = document
            .children_named(list_element)
            .take(max_lists)
            .flat_map(|list| list.children_named("Tag"))
            .map(tags::parse_tag)
            .collect();

        Some(ConditionValueList::default().with_tags(TagOwner::Request, &tags.ok()?))
    }

    /// The retention and legal hold that the request gives an object.
    fn object_lock_attributes(&self) -> &VersionAttributes {
        self.parsed.object_lock_attributes.get_or_init(|| self.parse_object_lock_attributes())
    }

    fn parse_object_lock_attributes(&self) -> VersionAttributes {
        let attributes_from_headers = locks::from_headers(&self.head).unwrap_or_default();
        if attributes_from_headers != VersionAttributes::default() {
            return attributes_from_headers;
        }

        VersionAttributes {
            retention: locks::parse_retention(&self.xml_body).ok().flatten(),
            has_legal_hold: locks::parse_legal_hold(&self.xml_body).unwrap_or(false),
            ..VersionAttributes::default()
        }
    }

    /// Returns the authentication type and the signature algorithm of the request.
    fn auth_type_and_algorithm(&self) -> Option<(&'static str, &'static str)> {
        if let Some(algorithm) = self.post_signature_algorithm {
            Some(("POST", algorithm))
        } else if self.head.headers.contains_key("authorization") {
            Some(("REST-HEADER", "AWS4-HMAC-SHA256"))
        } else if self.head.query.has("X-Amz-Signature") {
            Some(("REST-QUERY-STRING", "AWS4-HMAC-SHA256"))
        } else {
            self.head.query.has("Signature").then_some(("REST-QUERY-STRING", "AWS"))
        }
    }

    fn single_value(&self, key: &Key) -> Option<Cow<'_, str>> {
        let text_value = |text_value: &str| Some(Cow::Owned(text_value.to_owned()));
        let number_value = |number_value: u64| Some(Cow::Owned(number_value.to_string()));
        match key {
            Key::SourceIp => self.header(headers::CLIENT_IP),
            Key::IsSourceIpUnverified => self.is_source_ip_unverified.then_some(Cow::Borrowed("true")),
            Key::SecureTransport => {
                text_value(if self.head.headers.contains_key(headers::TLS_VERSION) { "true" } else { "false" })
            }
            // The header holds a value other than a number if a proxy terminated TLS and did not report the version.
            Key::TlsVersion => self.header(headers::TLS_VERSION).filter(|version| version.parse::<f64>().is_ok()),
            Key::CurrentTime => text_value(&xml_date(self.time)),
            Key::EpochTime => number_value(self.time.unix_seconds()),
            Key::RequestedRegion => text_value(&self.region),
            Key::FederatedProvider => text_value(&self.web_identity.as_ref()?.provider_arn),
            Key::ObjectCreationOperation => match self.head.identify_call().ok()? {
                Call::PutObject | Call::PostObject | Call::CopyObject | Call::CompleteMultipartUpload => {
                    text_value("true")
                }
                Call::PutObjects | Call::CopyObjects => text_value("true"),
                Call::CreateMultipartUpload | Call::UploadPart | Call::UploadPartCopy => text_value("false"),
                _ => None,
            },
            Key::UserAgent => self.header("user-agent"),
            Key::Referer => self.header("referer"),
            Key::IfMatch => self.header("if-match"),
            Key::IfNoneMatch => self.header("if-none-match"),
            Key::Prefix => self.parameter("prefix"),
            Key::Delimiter => self.parameter("delimiter"),
            Key::MaxKeys => self.parameter("max-keys").or_else(|| {
                let is_listing = matches!(
                    self.head.identify_call(),
                    Ok(Call::ListObjects | Call::ListObjectsV2 | Call::ListObjectVersions | Call::ListDeletedObjects)
                );
                if is_listing { number_value(LIST_KEYS_MAX as u64) } else { None }
            }),
            Key::LocationConstraint => {
                let parse_location = || {
                    let document = Element::parse(&self.xml_body, "CreateBucketConfiguration").ok()?;
                    Some(document.child_text("LocationConstraint").ok()??.to_owned())
                };
                self.parsed.location.get_or_init(parse_location).as_deref().map(Cow::Borrowed)
            }
            Key::LockMode => text_value(locks::mode_name(self.object_lock_attributes().retention?.mode)),
            Key::LockUntil => text_value(&xml_date(self.object_lock_attributes().retention?.until)),
            Key::LockDays => number_value(
                self.object_lock_attributes().retention?.until.0.saturating_sub(self.time.0).div_ceil(DAY_MS),
            ),
            Key::LegalHold => self.header("x-amz-object-lock-legal-hold").or_else(|| {
                let is_on = (*self.parsed.legal_hold.get_or_init(|| locks::parse_legal_hold(&self.xml_body).ok()))?;
                text_value(if is_on { "ON" } else { "OFF" })
            }),
            Key::AuthType => text_value(self.auth_type_and_algorithm()?.0),
            Key::SignatureVersion => text_value(self.auth_type_and_algorithm()?.1),
            Key::SignatureAge => {
                let signing_date = self.header("x-amz-date").or_else(|| self.parameter("X-Amz-Date"))?;
                number_value(self.time.0.saturating_sub(parse_amz_date(&signing_date)?.0))
            }
            // Policies specify the source without the leading slash that clients may send.
            Key::CopySource => {
                let source = self.header("x-amz-copy-source")?;
                text_value(&percent_decode_str(source.trim_start_matches('/')).decode_utf8_lossy())
            }
            other => self.header(other.name().strip_prefix("s3:").filter(|name| name.starts_with("x-amz-"))?),
        }
    }
}

impl ConditionValueSource for RequestConditionValues {
    fn is_unknown(&self, key: &Key) -> bool {
        self.web_identity.as_ref().is_some_and(|web_identity| web_identity.is_withheld(key))
    }

    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        match key {
            Key::RequestObjectTagKeys => self.object_tags().iter().map(|(key, _)| key.into()).collect(),
            Key::RequestObjectTag(tag) => {
                let matching_tag = self.object_tags().iter().find(|(key, _)| key == tag);
                matching_tag.map(|(_, value)| value.into()).into_iter().collect()
            }
            Key::TagKeys | Key::Tag(TagOwner::Request, _) => {
                self.parsed.bucket_tags.get_or_init(|| self.parse_bucket_tags().unwrap_or_default()).get(key)
            }
            Key::Claim { .. } => {
                self.web_identity.as_ref().map(|web_identity| web_identity.condition_values(key)).unwrap_or_default()
            }
            other => self.single_value(other).into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    #[test]
    fn condition_keys_resolve_to_request_values() {
        let request_headers = [
            ("x-bulkhead-client", "192.0.2.7"),
            ("x-bulkhead-tls", "1.3"),
            ("user-agent", "curl"),
            ("x-amz-acl", "private"),
            ("x-amz-copy-source", "/b/a%20b"),
            ("x-amz-tagging", "team=red&a=b"),
            ("x-amz-tagging-directive", "REPLACE"),
            ("x-amz-date", "20260101T000000Z"),
            ("x-amz-object-lock-mode", "GOVERNANCE"),
            ("x-amz-object-lock-retain-until-date", "2026-01-03T00:00:00Z"),
            ("authorization", "x"),
        ];

        let values = RequestConditionValues {
            head: Arc::new(test_head("PUT", "/b/k?prefix=a%2Fb&versionId=1", &request_headers)),
            parsed: ParsedValues::default(),
            xml_body: Bytes::new(),
            time: parse_amz_date("20260101T000002Z").expect("a date"),
            post_signature_algorithm: None,
            web_identity: None,
            region: "r".into(),
            is_source_ip_unverified: false,
        };

        for (name, expected) in [
            ("aws:SourceIp", "192.0.2.7"),
            ("aws:SecureTransport", "true"),
            ("s3:TlsVersion", "1.3"),
            ("aws:UserAgent", "curl"),
            ("aws:CurrentTime", "2026-01-01T00:00:02.000Z"),
            ("s3:x-amz-acl", "private"),
            ("s3:x-amz-copy-source", "b/a b"),
            ("s3:prefix", "a/b"),
            ("s3:RequestObjectTag/team", "red"),
            ("s3:object-lock-remaining-retention-days", "2"),
            ("s3:signatureAge", "2000"),
            ("s3:authType", "REST-HEADER"),
        ] {
            assert_eq!(values.get(&Key::parse(name).expect(name)), [expected], "{name}");
        }

        assert_eq!(values.get(&Key::RequestObjectTagKeys), ["team", "a"]);
        let values = RequestConditionValues {
            head: Arc::new(test_head("GET", "/b/k", &[("x-bulkhead-tls", "unknown")])),
            parsed: ParsedValues::default(),
            ..values
        };
        assert_eq!(values.get(&Key::SecureTransport), ["true"]);
        assert!(values.get(&Key::TlsVersion).is_empty(), "the proxy did not report the TLS version");
        assert!(values.get(&Key::Referer).is_empty() && values.get(&Key::LegalHold).is_empty());

        for (target, expected) in [
            ("/b", &["1000"][..]),
            ("/b?list-type=2", &["1000"]),
            ("/b?versions", &["1000"]),
            ("/b?list-type=2&max-keys=11", &["11"]),
            ("/b/k", &[]),
            ("/b?uploads", &[]),
        ] {
            let values = RequestConditionValues {
                head: Arc::new(test_head("GET", target, &[])),
                parsed: ParsedValues::default(),
                is_source_ip_unverified: false,
                xml_body: Bytes::new(),
                web_identity: None,
                region: "r".into(),
                ..values
            };
            assert_eq!(values.get(&Key::MaxKeys), expected, "{target}");
        }
    }
}
