//! Converts the simpler settings of a source into documents that Bulkhead accepts, and reports what is lost.

use super::{
    Pass,
    document::{ACL, CORS, ENCRYPTION, PUBLIC_ACCESS_BLOCK, Setting, VERSIONING},
};
use bulkhead_s3::xml::Element;
use std::collections::BTreeSet;

impl Pass<'_> {
    pub(super) fn translate_versioning(&self, document: &Element) -> Option<Element> {
        if document.child("ExcludedPrefixes").is_some() || document.text_of("ExcludeFolders") == "true" {
            self.skip("Bulkhead cannot exclude prefixes or folders from versioning, so all new objects get versions");
        }
        if document.text_of("MfaDelete") == "Enabled" {
            self.skip("MFA delete is not imported");
        }

        let status = document.child("Status").filter(|status| !status.text.is_empty())?;
        Some(Element::parent(VERSIONING.root, [status.clone()]))
    }

    pub(super) fn translate_tags(&self, mut document: Element) -> Option<Element> {
        let is_allowed = |c: char| c.is_alphanumeric() || c.is_whitespace() || "+-=._:/@".contains(c);
        let tags = &mut document.children.first_mut()?.children;
        tags.retain(|tag| {
            let key = tag.text_of("Key");
            let is_valid = !key.starts_with("aws:") && key.chars().chain(tag.text_of("Value").chars()).all(is_allowed);
            if !is_valid {
                self.skip(format_args!("its tag {key:?} is reserved, or has a character that S3 does not allow"));
            }
            is_valid
        });

        (!tags.is_empty()).then_some(document)
    }

    /// Bulkhead encrypts every object. Unlike most sources, it refuses SSE-C unless the bucket allows it.
    pub(super) fn translate_encryption(&self, document: Option<&Element>) -> Element {
        const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
        const BLOCKED: &str = "BlockedEncryptionTypes";
        let setting = |name| document?.child("Rule")?.child(name);

        if let Some(default) = setting(DEFAULT).filter(|default| default.text_of("SSEAlgorithm") != "AES256") {
            let message = format!(
                "its KMS key {:?} cannot be imported, so objects are encrypted with the account's key (SSE-S3)",
                default.text_of("KMSMasterKeyID")
            );
            // MinIO does not check who may use a key, so nobody gains access without it.
            if self.is_minio() { self.warn(message) } else { self.skip(message) }
        }

        let is_blocked = setting(BLOCKED).is_some_and(|types| types.children.iter().any(|name| name.text == "SSE-C"));
        let rule = [
            Element::parent(DEFAULT, [Element::leaf("SSEAlgorithm", "AES256")]),
            Element::parent(BLOCKED, [Element::leaf("EncryptionType", if is_blocked { "SSE-C" } else { "NONE" })]),
        ];
        Element::parent(ENCRYPTION.root, [Element::parent("Rule", rule)])
    }

    /// Reports a setting that refers to accounts, roles or buckets of the source.
    pub(super) fn report_unsupported(&self, setting: &Setting, document: &Element) {
        if setting.root != ACL.root {
            return self.skip(format_args!("its {} is not imported. Set it up after the import", setting.description));
        }

        if grants_others_access(document) {
            self.skip("its ACL gives others access, and is not imported. Use a bucket policy after the import");
        }
    }
}

pub fn grants_others_access(document: &Element) -> bool {
    let owner = document.child("Owner").map_or("", |owner| owner.text_of("ID"));
    let grants = document.children_named("AccessControlList").flat_map(|list| &list.children);
    let is_other =
        |grantee: &Element| !grantee.text_of("URI").is_empty() || (!owner.is_empty() && grantee.text_of("ID") != owner);
    grants.filter_map(|grant| grant.child("Grantee")).any(is_other)
}

/// The rule that `bulkhead server` gives new buckets, because MinIO allows requests from any origin.
pub fn any_origin_cors() -> Element {
    let exposed_headers = "ETag Accept-Ranges Content-Disposition Content-Encoding Content-Range Date Location \
        x-amz-checksum-crc32 x-amz-delete-marker x-amz-request-id x-amz-version-id";
    let lists = [
        ("ID", "any-origin"),
        ("AllowedOrigin", "*"),
        ("AllowedMethod", "GET HEAD PUT POST DELETE"),
        ("AllowedHeader", "*"),
        ("ExposeHeader", exposed_headers),
    ];

    let rule = lists.into_iter().flat_map(|(name, words)| words.split(' ').map(move |word| Element::leaf(name, word)));
    Element::parent(CORS.root, [Element::parent("CORSRule", rule)])
}

/// A public access block that lets only a policy make the bucket public.
pub fn block_of_public_acls() -> Element {
    let flags = ["BlockPublicAcls", "IgnorePublicAcls"].map(|name| Element::leaf(name, "true"));
    Element::parent(PUBLIC_ACCESS_BLOCK.root, flags)
}

pub fn notification_rules(mut document: Element, is_minio: bool) -> Element {
    if is_minio {
        encode_filter_values(&mut document);
    }

    // The destination would generate missing ids, and then seem to differ.
    for (rule, number) in document.children.iter_mut().zip(1..) {
        if rule.text_of("Id").is_empty() {
            rule.set("Id", format!("imported-{number}"));
        }
    }
    document
}

/// The prefixes and suffixes of notification rules are URL-encoded in S3, but not in MinIO.
fn encode_filter_values(element: &mut Element) {
    if element.name == "Value" {
        element.text = element.text.replace('%', "%25").replace('+', "%2B");
    }
    element.children.iter_mut().for_each(encode_filter_values);
}

pub fn notification_advice(document: &Element, is_minio: bool) -> String {
    if !is_minio {
        return "Their targets belong to the source, so create queues or topics and add the rules after the import"
            .into();
    }

    // A target of MinIO has the form `arn:minio:sqs:REGION:NAME:TYPE`.
    let names: BTreeSet<_> =
        document.children.iter().filter_map(|rule| rule.text_of("Queue").split(':').nth(4)).collect();
    format!(
        "Create a topic with each of these names, subscribe and confirm its receiver, and run the import: {}",
        Vec::from_iter(names).join(", ")
    )
}
