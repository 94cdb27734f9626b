//! Handles the tagging calls for buckets and objects. Parses tags in headers and XML documents, and enforces S3's
//! limits on them.

use super::{
    object_reads::object_metadata,
    shared::{bucket_settings, change_bucket, change_object, with_no_content_status},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    headers::VERSION_ID_HEADER,
    reply::Reply,
    xml::{self, Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::{BucketChange, ObjectChange},
    version::Tags,
};
use bulkhead_cell_limits::{BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, TAG_KEY_CHARACTERS_MAX, TAG_VALUE_CHARACTERS_MAX};
use bulkhead_cell_ops::version_id;
use bulkhead_s3::{Call, Query};

/// GetBucketTagging.
pub async fn get_bucket_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    let tags = bucket_settings(cx, Call::GetBucketTagging).await?.tags;
    if tags.is_empty() {
        return Err(Code::NoSuchTagSet.into());
    }
    Ok(Reply::xml(XmlWriter::document("Tagging", |xml| xml.parent_element("TagSet", |xml| write(xml, &tags)))))
}

/// PutBucketTagging: replaces all tags.
pub async fn put_bucket_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    let tags = parse_document(&cx.buffered_body, TagTarget::Bucket)?;
    with_no_content_status(change_bucket(cx, Call::PutBucketTagging, BucketChange::Tags(tags)).await)
}

/// DeleteBucketTagging.
pub async fn delete_bucket_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_bucket(cx, Call::DeleteBucketTagging, BucketChange::Tags(Vec::new())).await)
}

/// GetObjectTagging.
pub async fn get_object_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    let metadata = object_metadata(cx).await?.metadata;
    let reply = Reply::xml(XmlWriter::document("Tagging", |xml| {
        xml.parent_element("TagSet", |xml| write(xml, &metadata.attributes.tags));
    }));
    Ok(match metadata.version {
        Some(version) => reply.with_header(VERSION_ID_HEADER, version_id::format(version)),
        None => reply,
    })
}

/// PutObjectTagging: replaces all tags of a version.
pub async fn put_object_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    let tags = parse_document(&cx.buffered_body, TagTarget::Object)?;
    change_object(cx, Call::PutObjectTagging, ObjectChange::Tags(tags)).await
}

/// DeleteObjectTagging.
pub async fn delete_object_tags(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_object(cx, Call::DeleteObjectTagging, ObjectChange::Tags(Vec::new())).await)
}

/// The kind of resource that the tags belong to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagTarget {
    Bucket,
    Object,
}

/// Parses and validates the tags in a `<Tagging>` document.
pub fn parse_document(document: &[u8], target: TagTarget) -> Result<Tags, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    let tagging = Element::parse(document, "Tagging")?;
    tagging.reject_unknown_children(&["TagSet"])?;
    let tag_set = tagging.children_named("TagSet").next().ok_or_else(|| malformed_xml("Tagging needs a TagSet"))?;
    tag_set.reject_unknown_children(&["Tag"])?;
    validate(tag_set.children_named("Tag").map(parse_tag).collect::<Result<_, _>>()?, target)
}

/// Reads one `<Tag>`.
pub fn parse_tag(tag: &Element) -> Result<(String, String), Error> {
    tag.reject_unknown_children(&["Key", "Value"])?;
    match (tag.child_text("Key")?, tag.child_text("Value")?) {
        (Some(key), Some(value)) => Ok((key.to_owned(), value.to_owned())),
        (_, _) => Err(malformed_xml("a Tag needs Key and Value")),
    }
}

/// Parses `x-amz-tagging`, which is encoded like a query string. A tag's value is optional.
pub fn from_header(head: &RequestHead) -> Result<Tags, Error> {
    let text = head.header_text("x-amz-tagging")?.unwrap_or_default();
    let tags = Query::parse(text);
    // Comparing all keys would take quadratic time, and too many tags are rejected below anyway.
    let keys = || tags.iter().map(|(key, _)| key).take(OBJECT_TAGS_MAX + 1);
    if let Some((_, key)) =
        keys().enumerate().find(|(index, key)| key.is_empty() || keys().take(*index).any(|k| k == *key))
    {
        let reason = if key.is_empty() {
            "A tag key must not be empty.".to_owned()
        } else {
            format!("The tag {key:?} is repeated.")
        };
        return Err(Error::new(Code::InvalidArgument, format!("The header x-amz-tagging is invalid. {reason}")));
    }

    validate(tags.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(), TagTarget::Object)
}

/// Checks the number of tags, and the lengths and characters of their keys and values.
pub fn validate(tags: Tags, target: TagTarget) -> Result<Tags, Error> {
    let max = if target == TagTarget::Object { OBJECT_TAGS_MAX } else { BUCKET_TAGS_MAX };
    if tags.len() > max {
        let message_prefix = if target == TagTarget::Object { "Object tags" } else { "Bucket tag count" };
        return Err(Error::new(Code::BadRequest, format!("{message_prefix} cannot be greater than {max}")));
    }

    let invalid = |message: String| Err(Error::new(Code::InvalidTag, message));
    let is_space = |c: char| c.is_whitespace() && xml::is_xml_char(c);
    let is_allowed = |c: char| c.is_alphanumeric() || is_space(c) || "+-=._:/@".contains(c);
    for (index, (key, value)) in tags.iter().enumerate() {
        if !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count()) || !key.chars().all(is_allowed) {
            return invalid(format!("The TagKey you have provided is invalid: {key:?}"));
        }
        if value.chars().count() > TAG_VALUE_CHARACTERS_MAX || !value.chars().all(is_allowed) {
            return invalid(format!("The TagValue you have provided is invalid: {value:?}"));
        }
        if key.starts_with("aws:") {
            return invalid("System tags cannot be added/updated by requester".to_owned());
        }
        if tags[..index].iter().any(|(other, _)| other == key) {
            return invalid(format!("Cannot provide multiple Tags with the same key: {key:?}"));
        }
    }

    Ok(tags)
}

/// Writes the tags, each in a `<Tag>`.
pub fn write(xml: &mut XmlWriter, tags: &[(String, String)]) {
    for (key, value) in tags {
        xml.parent_element("Tag", |xml| {
            xml.text("Key", key);
            xml.text("Value", value);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    fn parse_tag_set(tags: &str) -> Result<Tags, Code> {
        let document = format!("<Tagging><TagSet>{tags}</TagSet></Tagging>");
        parse_document(document.as_bytes(), TagTarget::Object).map_err(|error| error.code)
    }

    fn tag(key: &str, value: &str) -> String {
        format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>")
    }

    #[test]
    fn parsing_preserves_tag_order() {
        let tags = parse_tag_set(&(tag("b", "1 é") + &tag("a", ""))).expect("valid");
        assert_eq!(tags, [("b".to_owned(), "1 é".to_owned()), ("a".to_owned(), String::new())]);
        let request_head = test_head("PUT", "/b/k", &[("x-amz-tagging", "a%20b=c%2Fd&e=")]);
        let tags = from_header(&request_head).expect("valid");
        assert_eq!(tags, [("a b".to_owned(), "c/d".to_owned()), ("e".to_owned(), String::new())]);
    }

    #[test]
    fn header_requires_unique_keys_and_allows_missing_values() {
        for (text, expected) in [
            ("a&b=1", Ok(2)),
            ("&", Ok(0)),
            ("=", Err(Code::InvalidArgument)),
            ("=1", Err(Code::InvalidArgument)),
            ("a=1&b=2&a=3", Err(Code::InvalidArgument)),
            ("a=%7B%7D", Err(Code::InvalidTag)),
            ("a=%0B", Err(Code::InvalidTag)),
        ] {
            let result = from_header(&test_head("PUT", "/b/k", &[("x-amz-tagging", text)]));
            assert_eq!(result.map(|tags| tags.len()).map_err(|error| error.code), expected, "{text}");
        }
    }

    #[test]
    fn invalid_tags_are_rejected_with_s3_error_codes() {
        let eleven_tags: String = (0..11).map(|n| tag(&n.to_string(), "")).collect();
        for (tags, code) in [
            (eleven_tags, Code::BadRequest),
            (tag("a", "1") + &tag("a", "2"), Code::InvalidTag),
            (tag("", "1"), Code::InvalidTag),
            (tag("a", "{}"), Code::InvalidTag),
            (tag("aws:a", ""), Code::InvalidTag),
            (tag(&"k".repeat(129), ""), Code::InvalidTag),
            (tag("k", &"v".repeat(257)), Code::InvalidTag),
            ("<Tag><Key>a</Key></Tag>".to_owned(), Code::MalformedXML),
        ] {
            assert_eq!(parse_tag_set(&tags), Err(code), "{tags}");
        }

        assert!(parse_tag_set(&(tag(&"k".repeat(128), &"v".repeat(256)))).is_ok());
    }
}
