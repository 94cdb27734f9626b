//! Tags in headers and documents, with S3's limits.

use super::{
    read::object,
    shared::{bucket_settings, change_bucket, change_object, no_content},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head::Head,
    headers::VERSION_ID,
    xml::{self, Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::{BucketChange, ObjectChange},
    version::Tags,
};
use bulkhead_cell_limits::{BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, TAG_KEY_CHARACTERS_MAX, TAG_VALUE_CHARACTERS_MAX};
use bulkhead_cell_ops::version_id;
use bulkhead_s3::{Call, Query};

/// GetBucketTagging.
pub async fn get_of_bucket(cx: &mut Context) -> Result<Answer, Error> {
    let tags = bucket_settings(cx, Call::GetBucketTagging).await?.tags;
    if tags.is_empty() {
        return Err(Code::NoSuchTagSet.into());
    }
    Ok(Answer::document(Xml::document("Tagging", |xml| xml.group("TagSet", |xml| write(xml, &tags)))))
}

/// PutBucketTagging: replaces all tags.
pub async fn put_of_bucket(cx: &mut Context) -> Result<Answer, Error> {
    let tags = read(&cx.document, Tagged::Bucket)?;
    no_content(change_bucket(cx, Call::PutBucketTagging, BucketChange::Tags(tags)).await)
}

/// DeleteBucketTagging.
pub async fn delete_of_bucket(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketTagging, BucketChange::Tags(Vec::new())).await)
}

/// GetObjectTagging.
pub async fn get_of_object(cx: &mut Context) -> Result<Answer, Error> {
    let head = object(cx).await?.head;
    let answer = Answer::document(Xml::document("Tagging", |xml| {
        xml.group("TagSet", |xml| write(xml, &head.marks.tags));
    }));
    Ok(match head.version {
        Some(version) => answer.with(VERSION_ID, version_id::show(version)),
        None => answer,
    })
}

/// PutObjectTagging: replaces all tags of a version.
pub async fn put_of_object(cx: &mut Context) -> Result<Answer, Error> {
    let tags = read(&cx.document, Tagged::Object)?;
    change_object(cx, Call::PutObjectTagging, ObjectChange::Tags(tags)).await
}

/// DeleteObjectTagging.
pub async fn delete_of_object(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_object(cx, Call::DeleteObjectTagging, ObjectChange::Tags(Vec::new())).await)
}

/// What has the tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tagged {
    Bucket,
    Object,
}

/// Reads `<Tagging><TagSet><Tag>…`.
pub fn read(document: &[u8], of: Tagged) -> Result<Tags, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    let tagging = Element::parse(document, "Tagging")?;
    tagging.has_only(&["TagSet"])?;
    let set = tagging.all("TagSet").next().ok_or_else(|| malformed("Tagging needs a TagSet"))?;
    set.has_only(&["Tag"])?;
    check(set.all("Tag").map(tag).collect::<Result<_, _>>()?, of)
}

/// Reads one `<Tag>`.
pub fn tag(tag: &Element) -> Result<(String, String), Error> {
    tag.has_only(&["Key", "Value"])?;
    match (tag.get("Key")?, tag.get("Value")?) {
        (Some(key), Some(value)) => Ok((key.to_owned(), value.to_owned())),
        (_, _) => Err(malformed("a Tag needs Key and Value")),
    }
}

/// Reads `x-amz-tagging`, which is encoded like a query: a tag needs no value.
pub fn in_header(head: &Head) -> Result<Tags, Error> {
    let text = head.text("x-amz-tagging")?.unwrap_or_default();
    let tags = Query::parse(text);
    let names = || tags.iter().map(|(key, _)| key);
    if let Some((_, key)) = names().enumerate().find(|(at, key)| key.is_empty() || names().take(*at).any(|k| k == *key))
    {
        let why = if key.is_empty() {
            "A tag key must not be empty.".to_owned()
        } else {
            format!("The tag {key:?} is repeated.")
        };
        return Err(Error::new(Code::InvalidArgument, format!("The header x-amz-tagging is invalid. {why}")));
    }
    check(tags.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(), Tagged::Object)
}

/// Checks number, lengths and characters of tags.
pub fn check(tags: Tags, of: Tagged) -> Result<Tags, Error> {
    let max = if of == Tagged::Object { OBJECT_TAGS_MAX } else { BUCKET_TAGS_MAX };
    if tags.len() > max {
        let what = if of == Tagged::Object { "Object tags" } else { "Bucket tag count" };
        return Err(Error::new(Code::BadRequest, format!("{what} cannot be greater than {max}")));
    }
    let invalid = |message: String| Err(Error::new(Code::InvalidTag, message));
    let is_space = |c: char| c.is_whitespace() && xml::is_allowed(c);
    let is_allowed = |c: char| c.is_alphanumeric() || is_space(c) || "+-=._:/@".contains(c);
    for (at, (key, value)) in tags.iter().enumerate() {
        if !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count()) || !key.chars().all(is_allowed) {
            return invalid(format!("The TagKey you have provided is invalid: {key:?}"));
        }
        if value.chars().count() > TAG_VALUE_CHARACTERS_MAX || !value.chars().all(is_allowed) {
            return invalid(format!("The TagValue you have provided is invalid: {value:?}"));
        }
        if key.starts_with("aws:") {
            return invalid("System tags cannot be added/updated by requester".to_owned());
        }
        if tags[..at].iter().any(|(other, _)| other == key) {
            return invalid(format!("Cannot provide multiple Tags with the same key: {key:?}"));
        }
    }
    Ok(tags)
}

/// Writes the tags, each in a `<Tag>`.
pub fn write(xml: &mut Xml, tags: &[(String, String)]) {
    for (key, value) in tags {
        xml.group("Tag", |xml| {
            xml.text("Key", key);
            xml.text("Value", value);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;

    fn read_set(tags: &str) -> Result<Tags, Code> {
        let document = format!("<Tagging><TagSet>{tags}</TagSet></Tagging>");
        read(document.as_bytes(), Tagged::Object).map_err(|error| error.code)
    }

    fn tag(key: &str, value: &str) -> String {
        format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>")
    }

    #[test]
    fn tags_are_read_in_their_order() {
        let tags = read_set(&(tag("b", "1 é") + &tag("a", ""))).expect("valid");
        assert_eq!(tags, [("b".to_owned(), "1 é".to_owned()), ("a".to_owned(), String::new())]);
        let sent = head("PUT", "/b/k", &[("x-amz-tagging", "a%20b=c%2Fd&e=")]);
        let tags = in_header(&sent).expect("valid");
        assert_eq!(tags, [("a b".to_owned(), "c/d".to_owned()), ("e".to_owned(), String::new())]);
    }

    #[test]
    fn a_header_names_each_tag_once_with_or_without_a_value() {
        for (text, expected) in [
            ("a&b=1", Ok(2)),
            ("&", Ok(0)),
            ("=", Err(Code::InvalidArgument)),
            ("=1", Err(Code::InvalidArgument)),
            ("a=1&b=2&a=3", Err(Code::InvalidArgument)),
            ("a=%7B%7D", Err(Code::InvalidTag)),
            ("a=%0B", Err(Code::InvalidTag)),
        ] {
            let read = in_header(&head("PUT", "/b/k", &[("x-amz-tagging", text)]));
            assert_eq!(read.map(|tags| tags.len()).map_err(|error| error.code), expected, "{text}");
        }
    }

    #[test]
    fn a_tag_that_s3_refuses_is_refused_with_its_code() {
        let eleven: String = (0..11).map(|n| tag(&n.to_string(), "")).collect();
        for (tags, code) in [
            (eleven, Code::BadRequest),
            (tag("a", "1") + &tag("a", "2"), Code::InvalidTag),
            (tag("", "1"), Code::InvalidTag),
            (tag("a", "{}"), Code::InvalidTag),
            (tag("aws:a", ""), Code::InvalidTag),
            (tag(&"k".repeat(129), ""), Code::InvalidTag),
            (tag("k", &"v".repeat(257)), Code::InvalidTag),
            ("<Tag><Key>a</Key></Tag>".to_owned(), Code::MalformedXML),
        ] {
            assert_eq!(read_set(&tags), Err(code), "{tags}");
        }
        assert!(read_set(&(tag(&"k".repeat(128), &"v".repeat(256)))).is_ok());
    }
}
