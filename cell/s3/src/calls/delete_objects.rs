//! DeleteObjects: each listed object has its own outcome.

use super::{
    locks,
    shared::{version, write_error},
};
use crate::{
    answer::Answer,
    changes::Subject,
    context::Context,
    denials,
    error::{Code, Error},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::{Condition, DeleteObject, Deleted, EtagMatch},
    date::{parse_document, parse_http},
};
use bulkhead_cell_limits::DELETE_KEYS_MAX;
use bulkhead_cell_ops::{OpError, delete_objects, etag, version_id};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    if cx.document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    let delete = Element::parse(&cx.document, "Delete")?;
    delete.has_only(&["Object", "Quiet"])?;
    let is_quiet = delete.get("Quiet")?.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
    if !(1..=DELETE_KEYS_MAX).contains(&delete.all("Object").count()) {
        return Err(malformed("the list must have 1 to 1,000 objects"));
    }
    let named = delete.all("Object").map(object).collect::<Result<Vec<_>, _>>()?;
    // An id that no version can have fails alone.
    let objects: Vec<DeleteObject> = named.iter().filter_map(|(_, object)| object.clone().ok()).collect();
    cx.subject = Subject::Objects(objects.iter().map(|object| object.key.clone()).collect());
    let outcomes = if objects.is_empty() {
        Vec::new()
    } else {
        let asked = delete_objects::Request { bucket: cx.bucket(), objects, bypass: locks::bypass(&cx.head)? };
        delete_objects::run(cx.cell(), &cx.caller()?, asked).await?
    };
    if let Subject::Objects(keys) = &mut cx.subject {
        let mut outcomes = outcomes.iter();
        keys.retain(|_| matches!(outcomes.next(), Some(Ok(_) | Err(OpError::Unknown(_)))));
    }
    let mut outcomes = outcomes.into_iter();
    let versions = delete.all("Object").map(|object| object.get("VersionId")).collect::<Result<Vec<_>, _>>()?;
    Ok(Answer::document(Xml::document("DeleteResult", |xml| {
        for ((key, object), version) in named.iter().zip(versions) {
            let version = version.filter(|version| !version.is_empty());
            match object {
                Err(error) => write_error(xml, key, version, error.clone()),
                Ok(object) => match outcomes.next() {
                    Some(Ok(_)) if is_quiet => {}
                    Some(Ok(deleted)) => xml.group("Deleted", |xml| write_deleted(xml, object, deleted)),
                    Some(Err(error)) => write_error(xml, key, version, denials::explain_in_message(cx, error.into())),
                    None => write_error(xml, key, version, Code::InternalError.into()),
                },
            }
        }
    })))
}

fn write_deleted(xml: &mut Xml, object: &DeleteObject, deleted: Deleted) {
    xml.text("Key", &object.key);
    xml.maybe("VersionId", object.version.map(version_id::show).as_deref());
    if deleted.is_marker {
        xml.value("DeleteMarker", true);
        xml.maybe("DeleteMarkerVersionId", deleted.version.map(version_id::show).as_deref());
    }
}

/// The key of an object of the list, and what to delete; an error if its version cannot exist.
pub(super) fn object(named: &Element) -> Result<(String, Result<DeleteObject, Error>), Error> {
    named.has_only(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?;
    let key = named.get("Key")?.ok_or_else(|| malformed("an object needs its Key"))?;
    if key.is_empty() {
        return Err(Code::UserKeyMustBeSpecified.into());
    }
    let if_match = named.get("ETag")?.map(|tag| match tag.trim() {
        "*" => EtagMatch::Any,
        tag => EtagMatch::OneOf(etag::parse(tag).into_iter().collect()),
    });
    let date = |text: &str| {
        parse_http(text)
            .or_else(|| parse_document(text))
            .ok_or_else(|| malformed("LastModifiedTime is not a valid date"))
    };
    let modified = named.get("LastModifiedTime")?.map(date).transpose()?;
    let len = named.get("Size")?.map(|text| text.trim().parse().map_err(|_| malformed("Size must be a number")));
    let len = len.transpose()?;
    let condition = Condition { if_match, if_none_match: None };
    let version = version(named.get("VersionId")?.map(str::trim).filter(|id| !id.is_empty()));
    let object = version.map_err(|_| Error::from(Code::NoSuchVersion));
    let object = object.map(|version| DeleteObject { key: key.to_owned(), version, condition, modified, len });
    Ok((key.to_owned(), object))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::version::VersionName;
    use bulkhead_model::Timestamp;

    fn read(inner: &str) -> Result<(String, Result<DeleteObject, Error>), Error> {
        let text = format!("<Object>{inner}</Object>");
        object(&Element::parse(text.as_bytes(), "Object").expect("well formed"))
    }

    #[test]
    fn an_object_has_a_key_and_perhaps_a_version_and_conditions() {
        let conditions = "<ETag>*</ETag><Size>5</Size><LastModifiedTime>1994-11-06T08:49:37Z</LastModifiedTime>";
        let (key, object) = read(&format!("<Key>a&#13;b</Key><VersionId>null</VersionId>{conditions}")).expect("valid");
        let object = object.expect("a version");
        assert_eq!((key.as_str(), object.version), ("a\rb", Some(VersionName::Null)));
        assert_eq!(object.condition.if_match, Some(EtagMatch::Any));
        assert_eq!((object.len, object.modified), (Some(5), Some(Timestamp(784_111_777_000))));
        let (_, object) = read("<Key>a</Key><VersionId>abc</VersionId>").expect("valid");
        assert_eq!(object.expect_err("no version").code, Code::NoSuchVersion);
    }

    #[test]
    fn what_would_be_passed_over_is_malformed() {
        for (inner, code) in [
            ("", Code::MalformedXML),
            ("<Key>a</Key><Bytes>1</Bytes>", Code::MalformedXML),
            ("<Key>a</Key><Size>small</Size>", Code::MalformedXML),
            ("<Key>a</Key><Key>b</Key>", Code::MalformedXML),
            ("<Key></Key>", Code::UserKeyMustBeSpecified),
        ] {
            assert_eq!(read(inner).expect_err("refused").code, code, "{inner}");
        }
    }
}
