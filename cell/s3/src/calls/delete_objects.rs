//! Handles the S3 DeleteObjects call. Each listed object succeeds or fails independently.

use super::{
    locks,
    shared::{parse_version_id, write_delete_error},
};
use crate::{
    audit::AffectedResources,
    context::RequestContext,
    denials,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::{DeleteObject, DeleteResult, EtagMatch, WriteCondition},
    date::{parse_http_date, parse_xml_date},
};
use bulkhead_cell_limits::DELETE_KEYS_MAX;
use bulkhead_cell_ops::{OpError, delete_objects, etag, version_id};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    if cx.buffered_body.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }

    let delete_element = Element::parse(&cx.buffered_body, "Delete")?;
    delete_element.reject_unknown_children(&["Object", "Quiet"])?;
    let is_quiet = delete_element.child_text("Quiet")?.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
    if !(1..=DELETE_KEYS_MAX).contains(&delete_element.children_named("Object").count()) {
        return Err(malformed_xml("the list must have 1 to 1,000 objects"));
    }

    let entries = delete_element.children_named("Object").map(parse_object).collect::<Result<Vec<_>, _>>()?;

    // An invalid version id fails only its own entry.
    let objects: Vec<DeleteObject> = entries.iter().filter_map(|(_, object)| object.clone().ok()).collect();
    cx.affected_resources = AffectedResources::Objects(objects.iter().map(|object| object.key.clone()).collect());

    let outcomes = if objects.is_empty() {
        Vec::new()
    } else {
        let request = delete_objects::Request {
            bucket: cx.bucket(),
            objects,
            bypass_governance: locks::requests_governance_bypass(&cx.head)?,
        };
        delete_objects::run(cx.node(), &cx.caller()?, request).await?
    };

    if let AffectedResources::Objects(keys) = &mut cx.affected_resources {
        let mut outcomes = outcomes.iter();
        keys.retain(|_| matches!(outcomes.next(), Some(Ok(_) | Err(OpError::OutcomeUnknown(_)))));
    }

    let mut outcomes = outcomes.into_iter();
    let versions = delete_element
        .children_named("Object")
        .map(|object| object.child_text("VersionId"))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Reply::xml(XmlWriter::document("DeleteResult", |xml| {
        for ((key, object), version) in entries.iter().zip(versions) {
            let version = version.filter(|version| !version.is_empty());
            match object {
                Err(error) => write_delete_error(xml, key, version, error.clone()),
                Ok(object) => match outcomes.next() {
                    Some(Ok(_)) if is_quiet => {}
                    Some(Ok(delete_result)) => {
                        xml.parent_element("Deleted", |xml| write_deleted(xml, object, delete_result))
                    }
                    Some(Err(error)) => {
                        write_delete_error(xml, key, version, denials::explain_in_message(cx, error.into()))
                    }
                    None => write_delete_error(xml, key, version, Code::InternalError.into()),
                },
            }
        }
    })))
}

fn write_deleted(xml: &mut XmlWriter, object: &DeleteObject, delete_result: DeleteResult) {
    xml.text("Key", &object.key);
    xml.optional_text("VersionId", object.version.map(version_id::format).as_deref());
    if delete_result.is_delete_marker {
        xml.value("DeleteMarker", true);
        xml.optional_text("DeleteMarkerVersionId", delete_result.version.map(version_id::format).as_deref());
    }
}

/// Parses one entry of the list. Returns its key, and either the object to delete or an error if its version id is
/// invalid.
pub(super) fn parse_object(element: &Element) -> Result<(String, Result<DeleteObject, Error>), Error> {
    element.reject_unknown_children(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?;
    let key = element.child_text("Key")?.ok_or_else(|| malformed_xml("an object needs its Key"))?;
    if key.is_empty() {
        return Err(Code::UserKeyMustBeSpecified.into());
    }

    let if_match = element.child_text("ETag")?.map(|etag_text| match etag_text.trim() {
        "*" => EtagMatch::Any,
        etag_text => EtagMatch::OneOf(etag::parse(etag_text).into_iter().collect()),
    });

    let parse_date = |text: &str| {
        parse_http_date(text)
            .or_else(|| parse_xml_date(text))
            .ok_or_else(|| malformed_xml("LastModifiedTime is not a valid date"))
    };

    let if_match_modified_at = element.child_text("LastModifiedTime")?.map(parse_date).transpose()?;
    let if_match_size =
        element.child_text("Size")?.map(|text| text.trim().parse().map_err(|_| malformed_xml("Size must be a number")));
    let if_match_size = if_match_size.transpose()?;
    let condition = WriteCondition { if_match, if_none_match: None };
    let version = parse_version_id(element.child_text("VersionId")?.map(str::trim).filter(|id| !id.is_empty()));
    let object = version.map_err(|_| Error::from(Code::NoSuchVersion));
    let object = object.map(|version| DeleteObject {
        key: key.to_owned(),
        version,
        condition,
        if_match_modified_at,
        if_match_size,
    });
    Ok((key.to_owned(), object))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::version::ClientVersionId;
    use bulkhead_model::Timestamp;

    fn parse_object_xml(inner: &str) -> Result<(String, Result<DeleteObject, Error>), Error> {
        let text = format!("<Object>{inner}</Object>");
        parse_object(&Element::parse(text.as_bytes(), "Object").expect("well formed"))
    }

    #[test]
    fn object_parses_with_key_optional_version_and_conditions() {
        let conditions = "<ETag>*</ETag><Size>5</Size><LastModifiedTime>1994-11-06T08:49:37Z</LastModifiedTime>";
        let (key, object) =
            parse_object_xml(&format!("<Key>a&#13;b</Key><VersionId>null</VersionId>{conditions}")).expect("valid");
        let object = object.expect("the version id is valid");
        assert_eq!((key.as_str(), object.version), ("a\rb", Some(ClientVersionId::Null)));
        assert_eq!(object.condition.if_match, Some(EtagMatch::Any));
        assert_eq!((object.if_match_size, object.if_match_modified_at), (Some(5), Some(Timestamp(784_111_777_000))));

        let (_, object) = parse_object_xml("<Key>a</Key><VersionId>abc</VersionId>").expect("valid");
        assert_eq!(object.expect_err("the version id is invalid").code, Code::NoSuchVersion);
    }

    #[test]
    fn invalid_or_unknown_elements_are_rejected() {
        for (inner, code) in [
            ("", Code::MalformedXML),
            ("<Key>a</Key><Bytes>1</Bytes>", Code::MalformedXML),
            ("<Key>a</Key><Size>small</Size>", Code::MalformedXML),
            ("<Key>a</Key><Key>b</Key>", Code::MalformedXML),
            ("<Key></Key>", Code::UserKeyMustBeSpecified),
        ] {
            assert_eq!(parse_object_xml(inner).expect_err("refused").code, code, "{inner}");
        }
    }
}
