//! CopyObject, and the headers for the source that UploadPartCopy has too.

use super::{
    put_object::marks_but_tags,
    shared::{algorithm_in, etags, version, write_checksum, write_condition, write_etag},
    tags,
};
use crate::{
    answer::Answer,
    context::Context,
    copies::{self, Half},
    encryption,
    error::{Code, Error},
    head::Head,
    headers::{content_headers, kind_name, written},
    late,
    xml::Xml,
};
use bulkhead_cell_index::{
    date::{document_date, parse_http},
    record::{Checksum, Etag},
    version::{Marks, VersionName},
};
use bulkhead_cell_ops::{
    body::StatedChecksum,
    conditions::ReadConditions,
    copy_object::{self, MetadataDirective, Source},
    put_object, version_id,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::{Address, Query};
use http::HeaderName;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    if let Some(Half::Target { len }) = cx.half {
        return from_another_cell(cx, len).await;
    }
    let head = &cx.head;
    let replaces = says_replace(head, "x-amz-metadata-directive")?;
    let replaces_tags = says_replace(head, "x-amz-tagging-directive")?;
    let asked = copy_object::Request {
        source: source(head)?,
        bucket: cx.bucket(),
        key: cx.key(),
        directive: if replaces { MetadataDirective::Replace } else { MetadataDirective::Copy },
        headers: content_headers(head)?,
        names_class: head.headers.contains_key("x-amz-storage-class"),
        checksum: algorithm_in(head, "x-amz-checksum-algorithm")?,
        condition: write_condition(head)?,
        tags: if replaces_tags { Some(tags::in_header(head)?) } else { None },
        lock: marks_but_tags(cx)?,
        encryption: encryption::wanted(head)?,
    };
    let cell = cx.cell().clone();
    let caller = cx.caller()?;
    let head = cx.head.clone();
    let copying = async move {
        let copied = copy_object::run(&cell, &caller, asked).await?;
        let answer = result(&copied.etag, copied.modified, copied.checksum.as_ref());
        let answer = encryption::shown(answer, copied.encryption.as_ref(), &head);
        Ok(copied_from(written(answer, copied.version, copied.expiry.as_ref()), copied.source))
    };
    late::answer(copying).await
}

fn result(etag: &Etag, modified: Timestamp, checksum: Option<&Checksum>) -> Answer {
    Answer::document(Xml::document("CopyObjectResult", |xml| {
        write_etag(xml, etag);
        xml.text("LastModified", &document_date(modified));
        write_checksum(xml, checksum, None);
        xml.maybe("ChecksumType", checksum.map(|checksum| kind_name(checksum.kind)));
    }))
}

/// Stores the object that the router has brought from another cell.
async fn from_another_cell(cx: &mut Context, len: u64) -> Result<Answer, Error> {
    let mut body = copies::body(cx, len)?;
    let head = &cx.head;
    let brought = copies::brought(&cx.head);
    if let Some(algorithm) = algorithm_in(head, "x-amz-checksum-algorithm")? {
        body.stated.checksum = Some(StatedChecksum::unstated(algorithm));
    }
    let headers = if says_replace(head, "x-amz-metadata-directive")? {
        content_headers(head)?
    } else {
        copy_object::kept(&content_headers(&brought)?, content_headers(head)?)
    };
    let tags = if says_replace(head, "x-amz-tagging-directive")? { head } else { &brought };
    let marks = Marks { tags: tags::in_header(tags)?, ..marks_but_tags(cx)? };
    let condition = write_condition(head)?;
    let encryption = encryption::wanted(head)?;
    let asked = put_object::Request { bucket: cx.bucket(), key: cx.key(), headers, condition, marks, encryption, body };
    let put = put_object::run(cx.cell(), &cx.caller()?, asked).await?;
    let answer =
        encryption::shown(result(&put.etag, put.modified, put.checksum.as_ref()), put.encryption.as_ref(), head);
    Ok(copied_from(written(answer, put.version, put.expiry.as_ref()), version_brought(&brought)?))
}

/// The version that another cell has copied.
pub fn version_brought(brought: &Head) -> Result<Option<VersionName>, Error> {
    version(brought.text("x-amz-version-id")?)
}

fn says_replace(head: &Head, name: &'static str) -> Result<bool, Error> {
    Ok(head.text(name)?.is_some_and(|text| text.eq_ignore_ascii_case("REPLACE")))
}

/// Names the version that was copied.
pub fn copied_from(answer: Answer, source: Option<VersionName>) -> Answer {
    match source {
        Some(version) => {
            answer.with(HeaderName::from_static("x-amz-copy-source-version-id"), version_id::show(version))
        }
        None => answer,
    }
}

/// The object to copy, and the conditions on it.
pub fn source(head: &Head) -> Result<Source, Error> {
    let (bucket, key, version) = source_name(head.text("x-amz-copy-source")?.unwrap_or_default())?;
    let date = |name| head.text(name).map(|text| text.and_then(parse_http));
    let conditions = ReadConditions {
        if_match: etags(head, "x-amz-copy-source-if-match", false)?,
        if_none_match: etags(head, "x-amz-copy-source-if-none-match", true)?,
        if_modified_since: date("x-amz-copy-source-if-modified-since")?,
        if_unmodified_since: date("x-amz-copy-source-if-unmodified-since")?,
        if_range: None,
    };
    Ok(Source { bucket, key, version, conditions, customer_key: encryption::SOURCE_CUSTOMER.read(head)? })
}

/// Parses `bucket/key?versionId=id`, percent-encoded, with or without a leading slash. A `+` is a space, as in forms: clients encode a plus.
pub fn source_name(text: &str) -> Result<(String, String, Option<VersionName>), Error> {
    let refused = |code, message| Err(Error::new(code, message));
    if text.starts_with("arn:") {
        return refused(Code::NotImplemented, "Access points as x-amz-copy-source are not implemented.");
    }
    let (path, query) = text.split_once("?versionId=").map_or((text, None), |(path, version)| (path, Some(version)));
    let query = query.map(|version| Query::parse(&format!("versionId={version}")));
    let version = version(query.as_ref().and_then(|query| query.get("versionId")))?;
    // The leading slash may be encoded too.
    let path = path.replace('+', "%20");
    let path = path.strip_prefix("%2F").or(path.strip_prefix("%2f")).unwrap_or(&path);
    let path = if path.contains('/') { path.to_owned() } else { path.replacen("%2F", "/", 1).replacen("%2f", "/", 1) };
    match Address::parse(None, &path) {
        Ok(Address { bucket: Some(bucket), key: Some(key) }) => Ok((bucket, key, version)),
        Ok(_) | Err(_) => {
            refused(Code::InvalidArgument, "Copy Source must mention the source bucket and key: sourcebucket/sourcekey")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_a_bucket_and_a_key_however_they_are_encoded() {
        for (source, key, version) in [
            ("/bucket/a+b%2Bc", "a b+c", None),
            ("bucket/a%20b", "a b", None),
            ("bucket%2Fa%2Fb", "a/b", None),
            ("/bucket/a?b", "a?b", None),
            ("bucket/a?versionId=null", "a", Some(VersionName::Null)),
        ] {
            assert_eq!(source_name(source).expect("valid"), ("bucket".into(), key.into(), version), "{source}");
        }
        for (source, code) in [
            ("", Code::InvalidArgument),
            ("bucket", Code::InvalidArgument),
            ("bucket/a?versionId=x", Code::InvalidArgument),
            ("arn:aws:s3:us-east-1:123456789012:accesspoint/a/object/b", Code::NotImplemented),
        ] {
            assert_eq!(source_name(source).expect_err("refused").code, code, "{source}");
        }
    }
}
