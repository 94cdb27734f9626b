//! Handles the [calls and headers](bulkhead_model::api::import) of `bulkhead import`, which are a Bulkhead extension of
//! S3.

use super::list_object_versions;
use crate::{
    context::RequestContext,
    error::{Code, Error},
    headers::stored_headers,
    reply::Reply,
};
use bulkhead_cell_index::{
    bucket_import::VersionOrigin,
    record::Object,
    version::{ClientVersionId, RetentionMode},
    version_lookup::StoredVersion,
};
use bulkhead_cell_ops::{bucket_import, etag};
use bulkhead_model::{
    Timestamp,
    api::import::{DATE_HEADER, ETAG_HEADER, ObjectDetails, VERSION_ID_HEADER, VersionDetails, VersionsPage},
};
use bulkhead_s3::Call;
use http::StatusCode;

/// GetBucketImport.
pub async fn get_state(cx: &mut RequestContext) -> Result<Reply, Error> {
    Reply::json(&bucket_import::get_state(cx.node(), &cx.caller()?, &cx.bucket()).await?)
}

/// PutBucketImport.
pub async fn put_state(cx: &mut RequestContext) -> Result<Reply, Error> {
    let state = serde_json::from_slice(&cx.buffered_body)
        .map_err(|error| Error::new(Code::InvalidRequest, format!("The state of the import is invalid: {error}.")))?;
    bucket_import::set_state(cx.node(), &cx.caller()?, &cx.bucket(), state).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// ListImportedVersions.
pub async fn list_versions(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (request, _) = list_object_versions::parse_request(cx)?;
    let (versions, next_marker) = bucket_import::list_versions(cx.node(), &cx.caller()?, request).await?;

    let versions = versions.into_iter().map(|(key, version)| version_details(key, version)).collect();
    let next = next_marker.and_then(|marker| Some((marker.key, ClientVersionId::Id(marker.version?).to_string())));
    Reply::json(&VersionsPage { versions, next })
}

fn version_details(key: String, stored_version: StoredVersion) -> VersionDetails {
    let version = stored_version.version();
    let object = stored_version.into_object();
    VersionDetails {
        key,
        version_id: version.client_version_id().to_string(),
        modified_at: object.as_ref().map_or(version.id.written_at(), |object| object.modified_at),
        object: object.map(object_details),
    }
}

fn object_details(object: Object) -> ObjectDetails {
    let retention = object.attributes.retention.map(|retention| match retention.mode {
        RetentionMode::Governance => ("GOVERNANCE".to_owned(), retention.until),
        RetentionMode::Compliance => ("COMPLIANCE".to_owned(), retention.until),
    });

    let user_metadata = object.headers.user_metadata();
    let user_metadata = user_metadata.map(|(name, value)| (format!("x-amz-meta-{name}"), value.clone()));
    let headers = stored_headers(&object.headers).map(|(name, value)| (name.to_string(), value.to_owned()));
    ObjectDetails {
        size: object.len,
        etag: etag::format(&object.etag),
        part_count: object.parts.len() as u64,
        headers: headers.chain(user_metadata).collect(),
        tags: object.attributes.tags.into_iter().collect(),
        retention,
        has_legal_hold: object.attributes.has_legal_hold,
    }
}

/// Parses the headers that give a new version its foreign id, date and ETag.
///
/// # Errors
/// Fails if the request has such a header although it is not an import key's call that adds a version.
pub fn parse_version_origin(cx: &RequestContext, call: Call) -> Result<Option<Box<VersionOrigin>>, Error> {
    let head = &cx.head;
    if [VERSION_ID_HEADER, DATE_HEADER, ETAG_HEADER].iter().all(|name| !head.headers.contains_key(*name)) {
        return Ok(None);
    }

    // The caller is not cached here, because the body that its policies can test has not been read yet.
    bucket_import::require_import_key(&cx.caller_for_account(cx.account()?))?;
    let adds_version = matches!(call, Call::PutObject | Call::CompleteMultipartUpload)
        || (call == Call::DeleteObject && !head.query.has("versionId"));
    if !adds_version {
        return Err(Error::new(
            Code::InvalidRequest,
            "The x-amz-import- headers are only for calls that add a version.",
        ));
    }

    let invalid = |name: &str| Error::new(Code::InvalidArgument, format!("The header {name} is missing or invalid."));
    let version_id = head.header_text(VERSION_ID_HEADER)?.and_then(ClientVersionId::parse);
    let date = head.header_text(DATE_HEADER)?.and_then(|text| text.parse().ok()).map(Timestamp);
    let etag = head.header_text(ETAG_HEADER)?.map(|text| etag::parse(text).ok_or_else(|| invalid(ETAG_HEADER)));
    Ok(Some(Box::new(VersionOrigin {
        version_id: version_id.ok_or_else(|| invalid(VERSION_ID_HEADER))?,
        modified_at: date.ok_or_else(|| invalid(DATE_HEADER))?,
        etag: etag.transpose()?,
    })))
}
