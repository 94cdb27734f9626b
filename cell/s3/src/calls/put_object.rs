//! PutObject

use super::{acl, archive::delta, locks, shared::write_condition, tags};
use crate::{
    answer::Answer,
    context::Context,
    encryption,
    error::Error,
    headers::{content_headers, put_checksum, written},
    stated::Stated,
};
use bulkhead_cell_index::{record::Checksum, version::Marks};
use bulkhead_cell_ops::{etag, put_object};
use http::{HeaderName, StatusCode, header};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let stated = Stated::read(&cx.head)?.with_default_checksum();
    let (body, undecodable) = delta::object_bytes(cx, stated)?;
    let headers = content_headers(&cx.head)?;
    let condition = write_condition(&cx.head)?;
    let marks = marks(cx)?;
    let encryption = encryption::wanted(&cx.head)?;
    let asked = put_object::Request { bucket: cx.bucket(), key: cx.key(), headers, condition, marks, encryption, body };
    let put = put_object::run(cx.cell(), &cx.caller()?, asked).await.map_err(|error| undecodable.or(error))?;
    let answer = stored(&etag::show(&put.etag), put.checksum.as_ref())?;
    let answer = answer.with(HeaderName::from_static("x-amz-checksum-type"), "FULL_OBJECT");
    let answer = encryption::shown(answer, put.encryption.as_ref(), &cx.head);
    Ok(written(answer, put.version, put.expiry.as_ref()))
}

/// The tags, locks and ACL in the headers of a new object.
pub fn marks(cx: &Context) -> Result<Marks, Error> {
    Ok(Marks { tags: tags::in_header(&cx.head)?, ..marks_but_tags(cx)? })
}

/// The same without tags. A copy has its own rule for those.
pub fn marks_but_tags(cx: &Context) -> Result<Marks, Error> {
    let acl = acl::in_headers(&cx.head, cx.account()?)?.unwrap_or_default();
    Ok(Marks { acl, ..locks::in_headers(&cx.head)? })
}

/// The response for a stored object or part.
pub fn stored(etag: &str, checksum: Option<&Checksum>) -> Result<Answer, Error> {
    let mut answer = Answer::empty(StatusCode::OK).with(header::ETAG, format!("\"{etag}\""));
    if let Some(checksum) = checksum {
        put_checksum(&mut answer.headers, checksum, None)?;
    }
    Ok(answer)
}
