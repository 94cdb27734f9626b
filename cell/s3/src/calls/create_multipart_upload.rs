//! CreateMultipartUpload

use super::{
    put_object::marks,
    shared::{algorithm_in, kind_in},
};
use crate::{
    answer::Answer,
    context::Context,
    encryption,
    error::Error,
    headers::{content_headers, kind_name},
    xml::Xml,
};
use bulkhead_cell_index::date::http_date;
use bulkhead_cell_ops::{checksum, create_multipart_upload, upload_id};
use http::HeaderName;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let bucket = cx.bucket();
    let key = cx.key();
    let algorithm = algorithm_in(&cx.head, "x-amz-checksum-algorithm")?;
    let kind = kind_in(&cx.head)?;
    let headers = content_headers(&cx.head)?;
    let encryption = encryption::wanted(&cx.head)?;
    let asked =
        create_multipart_upload::Request { bucket, key, headers, algorithm, kind, marks: marks(cx)?, encryption };
    let created = create_multipart_upload::run(cx.cell(), &cx.caller()?, asked).await?;
    let answer = Answer::document(Xml::document("InitiateMultipartUploadResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        xml.text("UploadId", &upload_id::show(created.upload));
    }));
    let answer = encryption::shown(answer, created.encryption.as_ref(), &cx.head);
    let answer = match created.expiry {
        None => answer,
        Some(expiry) => answer
            .with(HeaderName::from_static("x-amz-abort-date"), http_date(expiry.at))
            .with(HeaderName::from_static("x-amz-abort-rule-id"), expiry.rule),
    };
    Ok(match created.checksum {
        None => answer,
        Some((algorithm, kind)) => answer
            .with(HeaderName::from_static("x-amz-checksum-algorithm"), checksum::name(algorithm))
            .with(HeaderName::from_static("x-amz-checksum-type"), kind_name(kind)),
    })
}
