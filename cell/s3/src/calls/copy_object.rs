//! Handles the S3 CopyObject call, and parses the copy source headers that it shares with UploadPartCopy.

use super::{
    put_object::attributes_without_tags,
    shared::{
        parse_checksum_algorithm_header, parse_etags, parse_version_id, parse_write_condition, write_checksum,
        write_etag,
    },
    tags,
};
use crate::{
    context::RequestContext,
    cross_cell_copy::{self, CrossCellCopySide},
    encryption,
    error::{Code, Error},
    head::RequestHead,
    headers::{checksum_type_name, content_headers, with_version_headers},
    keepalive,
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::{
    date::{parse_http_date, xml_date},
    record::{Checksum, Etag},
    version::{ClientVersionId, VersionAttributes},
};
use bulkhead_cell_ops::{
    body::DeclaredChecksum,
    conditions::ReadConditions,
    copy_object::{self, MetadataDirective, SourceObject},
    put_object, version_id,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::{BucketAndKey, Query};
use http::HeaderName;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    if let Some(CrossCellCopySide::Target { len }) = cx.cross_cell_copy_side {
        return copy_from_another_cell(cx, len).await;
    }

    let head = &cx.head;
    let replaces_metadata = is_replace_directive(head, "x-amz-metadata-directive")?;
    let replaces_tags = is_replace_directive(head, "x-amz-tagging-directive")?;
    let request = copy_object::Request {
        source: parse_source(head)?,
        bucket: cx.bucket(),
        key: cx.key(),
        metadata_directive: if replaces_metadata { MetadataDirective::Replace } else { MetadataDirective::Copy },
        headers: content_headers(head)?,
        has_storage_class: head.headers.contains_key("x-amz-storage-class"),
        checksum_algorithm: parse_checksum_algorithm_header(head, "x-amz-checksum-algorithm")?,
        condition: parse_write_condition(head)?,
        tags: if replaces_tags { Some(tags::from_header(head)?) } else { None },
        locks_and_acl: attributes_without_tags(cx)?,
        encryption: encryption::parse_requested_encryption(head)?,
    };

    let node = cx.node().clone();
    let caller = cx.caller()?;
    let head = cx.head.clone();
    let copy_future = async move {
        let result = copy_object::run(&node, &caller, request).await?;
        let reply = copy_result_reply(&result.etag, result.modified_at, result.checksum.as_ref());
        let reply = encryption::with_encryption_headers(reply, result.encryption.as_ref(), &head);
        Ok(with_source_version(
            with_version_headers(reply, result.version, result.expiry.as_ref()),
            result.source_version,
        ))
    };

    keepalive::respond_with_keepalive(copy_future).await
}

fn copy_result_reply(etag: &Etag, modified_at: Timestamp, checksum: Option<&Checksum>) -> Reply {
    Reply::xml(XmlWriter::document("CopyObjectResult", |xml| {
        write_etag(xml, etag);
        xml.text("LastModified", &xml_date(modified_at));
        write_checksum(xml, checksum, None);
        xml.optional_text("ChecksumType", checksum.map(|checksum| checksum_type_name(checksum.kind)));
    }))
}

/// Handles the destination side of a copy between cells. The router has fetched the source object from its cell, and
/// sends it as the body of this request.
async fn copy_from_another_cell(cx: &mut RequestContext, len: u64) -> Result<Reply, Error> {
    let mut body = cross_cell_copy::source_body(cx, len)?;
    let head = &cx.head;
    let source_head = cross_cell_copy::source_response_head(&cx.head);
    if let Some(algorithm) = parse_checksum_algorithm_header(head, "x-amz-checksum-algorithm")? {
        body.declared_digests.checksum = Some(DeclaredChecksum::without_expected_value(algorithm));
    }

    let headers = if is_replace_directive(head, "x-amz-metadata-directive")? {
        content_headers(head)?
    } else {
        copy_object::copied_headers(&content_headers(&source_head)?, content_headers(head)?)
    };

    let head_with_tags = if is_replace_directive(head, "x-amz-tagging-directive")? { head } else { &source_head };
    let attributes = VersionAttributes { tags: tags::from_header(head_with_tags)?, ..attributes_without_tags(cx)? };
    let condition = parse_write_condition(head)?;
    let encryption = encryption::parse_requested_encryption(head)?;
    let request =
        put_object::Request { bucket: cx.bucket(), key: cx.key(), headers, condition, attributes, encryption, body };
    let result = put_object::run(cx.node(), &cx.caller()?, request).await?;

    let reply = encryption::with_encryption_headers(
        copy_result_reply(&result.etag, result.modified_at, result.checksum.as_ref()),
        result.encryption.as_ref(),
        head,
    );

    Ok(with_source_version(
        with_version_headers(reply, result.version, result.expiry.as_ref()),
        parse_source_version(&source_head)?,
    ))
}

/// Returns the version id that the source cell reported for a copy between cells. `source_head` holds the headers of
/// that cell's response.
pub fn parse_source_version(source_head: &RequestHead) -> Result<Option<ClientVersionId>, Error> {
    parse_version_id(source_head.header_text("x-amz-version-id")?)
}

fn is_replace_directive(head: &RequestHead, name: &'static str) -> Result<bool, Error> {
    Ok(head.header_text(name)?.is_some_and(|text| text.eq_ignore_ascii_case("REPLACE")))
}

/// Adds the header that reports the version that was copied.
pub fn with_source_version(reply: Reply, source_version: Option<ClientVersionId>) -> Reply {
    match source_version {
        Some(version) => {
            reply.with_header(HeaderName::from_static("x-amz-copy-source-version-id"), version_id::format(version))
        }
        None => reply,
    }
}

/// Parses the address of the object to copy, and the conditions on it.
pub fn parse_source(head: &RequestHead) -> Result<SourceObject, Error> {
    let (bucket, key, version) = parse_copy_source_header(head.header_text("x-amz-copy-source")?.unwrap_or_default())?;
    let parse_date = |name| head.header_text(name).map(|text| text.and_then(parse_http_date));
    let conditions = ReadConditions {
        if_match: parse_etags(head, "x-amz-copy-source-if-match", false)?,
        if_none_match: parse_etags(head, "x-amz-copy-source-if-none-match", true)?,
        if_modified_since: parse_date("x-amz-copy-source-if-modified-since")?,
        if_unmodified_since: parse_date("x-amz-copy-source-if-unmodified-since")?,
        if_range: None,
    };

    Ok(SourceObject {
        bucket,
        key,
        version,
        conditions,
        customer_key: encryption::SOURCE_CUSTOMER_KEY_HEADERS.parse_key(head)?,
    })
}

/// Parses `bucket/key?versionId=id`, percent-encoded, with or without a leading slash. As in HTML forms, `+` means a
/// space, because clients percent-encode a literal plus sign.
pub fn parse_copy_source_header(text: &str) -> Result<(String, String, Option<ClientVersionId>), Error> {
    let reject = |code, message| Err(Error::new(code, message));
    if text.starts_with("arn:") {
        return reject(Code::NotImplemented, "Access points as x-amz-copy-source are not implemented.");
    }

    let (path, encoded_version_id) =
        text.split_once("?versionId=").map_or((text, None), |(path, version)| (path, Some(version)));
    let query = encoded_version_id.map(|version| Query::parse(&format!("versionId={version}")));
    let version = parse_version_id(query.as_ref().and_then(|query| query.get("versionId")))?;

    // The leading slash may be encoded too.
    let path = path.replace('+', "%20");
    let path = path.strip_prefix("%2F").or(path.strip_prefix("%2f")).unwrap_or(&path);
    let path = if path.contains('/') { path.to_owned() } else { path.replacen("%2F", "/", 1).replacen("%2f", "/", 1) };
    match BucketAndKey::parse(None, &path) {
        Ok(BucketAndKey { bucket: Some(bucket), key: Some(key) }) => Ok((bucket, key, version)),
        Ok(_) | Err(_) => {
            reject(Code::InvalidArgument, "Copy Source must mention the source bucket and key: sourcebucket/sourcekey")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_source_parses_in_every_encoding() {
        for (source, key, version) in [
            ("/bucket/a+b%2Bc", "a b+c", None),
            ("bucket/a%20b", "a b", None),
            ("bucket%2Fa%2Fb", "a/b", None),
            ("/bucket/a?b", "a?b", None),
            ("bucket/a?versionId=null", "a", Some(ClientVersionId::Null)),
        ] {
            assert_eq!(
                parse_copy_source_header(source).expect("valid"),
                ("bucket".into(), key.into(), version),
                "{source}"
            );
        }

        for (source, code) in [
            ("", Code::InvalidArgument),
            ("bucket", Code::InvalidArgument),
            ("bucket/a?versionId=x", Code::InvalidArgument),
            ("arn:aws:s3:us-east-1:123456789012:accesspoint/a/object/b", Code::NotImplemented),
        ] {
            assert_eq!(parse_copy_source_header(source).expect_err("refused").code, code, "{source}");
        }
    }
}
