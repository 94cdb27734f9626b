//! Handles the encryption configuration of a bucket: the default encryption of new objects, and whether SSE-C is
//! allowed.

use super::shared::{bucket_settings, change_bucket, with_no_content_status};
use crate::{
    context::RequestContext,
    encryption::{AES256, AWS_KMS, is_kms, parse_kms_key_reference},
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    encryption::{BucketEncryption, DefaultEncryption, DefaultKey},
};
use bulkhead_s3::Call;

const ROOT_ELEMENT: &str = "ServerSideEncryptionConfiguration";
const DEFAULT_ENCRYPTION_ELEMENT: &str = "ApplyServerSideEncryptionByDefault";

/// GetBucketEncryption. As in S3, every bucket has a configuration.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let encryption = bucket_settings(cx, Call::GetBucketEncryption).await?.encryption;
    Ok(Reply::xml(write(&encryption)))
}

/// PutBucketEncryption. As in S3, the KMS key does not have to exist yet.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    change_bucket(cx, Call::PutBucketEncryption, read(&cx.buffered_body)?).await
}

/// DeleteBucketEncryption: resets the default to SSE-S3 and disallows SSE-C.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    let BucketEncryption { default_encryption: default, allows_customer_keys } = BucketEncryption::default();
    let change = BucketChange::Encryption { default: Some(default), allows_customer_keys: Some(allows_customer_keys) };
    with_no_content_status(change_bucket(cx, Call::DeleteBucketEncryption, change).await)
}

pub(super) fn write(encryption: &BucketEncryption) -> String {
    let (algorithm, key) = match &encryption.default_encryption.key {
        DefaultKey::Account => (AES256, None),
        DefaultKey::Named(key) => (AWS_KMS, key.as_deref()),
    };

    XmlWriter::document(ROOT_ELEMENT, |xml| {
        xml.parent_element("Rule", |xml| {
            xml.parent_element(DEFAULT_ENCRYPTION_ELEMENT, |xml| {
                xml.text("SSEAlgorithm", algorithm);
                xml.optional_text("KMSMasterKeyID", key);
            });
            xml.value("BucketKeyEnabled", encryption.default_encryption.uses_bucket_key);
            let blocked_type = if encryption.allows_customer_keys { "NONE" } else { "SSE-C" };
            xml.parent_element("BlockedEncryptionTypes", |xml| xml.text("EncryptionType", blocked_type));
        });
    })
}

/// Parses the XML configuration. A rule that specifies only the default encryption, or only the blocked encryption
/// types, leaves the other setting unchanged.
pub(super) fn read(document: &[u8]) -> Result<BucketChange, Error> {
    let configuration = Element::parse(document, ROOT_ELEMENT)?;
    configuration.reject_unknown_children(&["Rule"])?;
    let rule = optional_child(&configuration, "Rule")?.ok_or_else(|| malformed_xml("there must be one Rule"))?;
    rule.reject_unknown_children(&[DEFAULT_ENCRYPTION_ELEMENT, "BucketKeyEnabled", "BlockedEncryptionTypes"])?;

    let uses_bucket_key =
        rule.child_text("BucketKeyEnabled")?.map(|text| text.trim().to_ascii_lowercase().parse::<bool>());
    let uses_bucket_key =
        uses_bucket_key.transpose().map_err(|_| malformed_xml("BucketKeyEnabled must be true or false"))?;
    let key = optional_child(rule, DEFAULT_ENCRYPTION_ELEMENT)?.map(parse_default_key).transpose()?;
    let allows_customer_keys =
        optional_child(rule, "BlockedEncryptionTypes")?.map(parse_allows_customer_keys).transpose()?;
    let uses_bucket_key = uses_bucket_key.unwrap_or(false);

    let default = match (key, allows_customer_keys) {
        (Some(key), _) => Some(DefaultEncryption { key, uses_bucket_key }),
        (None, Some(_)) if !uses_bucket_key => None,
        (None, Some(_)) => return Err(malformed_xml("BucketKeyEnabled needs ApplyServerSideEncryptionByDefault")),
        (None, None) => {
            return Err(malformed_xml("a Rule needs ApplyServerSideEncryptionByDefault or BlockedEncryptionTypes"));
        }
    };

    Ok(BucketChange::Encryption { default, allows_customer_keys })
}

fn parse_default_key(default_element: &Element) -> Result<DefaultKey, Error> {
    default_element.reject_unknown_children(&["SSEAlgorithm", "KMSMasterKeyID"])?;
    let algorithm =
        default_element.child_text("SSEAlgorithm")?.ok_or_else(|| malformed_xml("SSEAlgorithm is missing"))?;
    let is_kms = is_kms(algorithm.trim()).map_err(|error| match error.code {
        Code::NotImplemented => error,
        _ => malformed_xml("SSEAlgorithm must be AES256 or aws:kms"),
    })?;

    match default_element.child_text("KMSMasterKeyID")?.map(str::trim).filter(|key| !key.is_empty()) {
        key if is_kms => Ok(DefaultKey::Named(key.map(parse_kms_key_reference).transpose()?)),
        None => Ok(DefaultKey::Account),
        Some(_) => {
            let reason = "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms";
            Err(Error::new(Code::InvalidArgument, reason))
        }
    }
}

fn parse_allows_customer_keys(blocked_types: &Element) -> Result<bool, Error> {
    blocked_types.reject_unknown_children(&["EncryptionType"])?;
    match blocked_types.child_text("EncryptionType")?.map(|name| name.trim().to_ascii_uppercase()).as_deref() {
        Some("NONE") => Ok(true),
        Some("SSE-C") => Ok(false),
        Some(_) | None => Err(malformed_xml("BlockedEncryptionTypes needs one EncryptionType, NONE or SSE-C")),
    }
}

fn optional_child<'e>(parent: &'e Element, name: &'e str) -> Result<Option<&'e Element>, Error> {
    let mut children = parent.children_named(name);
    match (children.next(), children.next()) {
        (first, None) => Ok(first),
        (_, Some(_)) => Err(malformed_xml(&format!("there must be only one {name}"))),
    }
}
