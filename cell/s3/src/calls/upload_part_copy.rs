//! UploadPartCopy

use super::{
    copy_object::{copied_from, source, version_brought},
    shared::{write_checksum, write_etag},
    upload_part::part,
};
use crate::{
    answer::Answer,
    context::Context,
    copies::{self, Half},
    encryption,
    error::{Code, Error},
    head::Head,
    late,
    xml::Xml,
};
use bulkhead_cell_index::date::document_date;
use bulkhead_cell_ops::{upload_part, upload_part_copy};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    if let Some(Half::Target { len }) = cx.half {
        return from_another_cell(cx, len).await;
    }
    let (upload, number) = part(cx)?;
    let asked = upload_part_copy::Request {
        source: source(&cx.head)?,
        range: cx.head.text("x-amz-copy-source-range")?.map(range).transpose()?,
        bucket: cx.bucket(),
        key: cx.key(),
        upload,
        number,
        encryption: encryption::wanted(&cx.head)?,
    };
    let cell = cx.cell().clone();
    let caller = cx.caller()?;
    let head = cx.head.clone();
    let copying = async move {
        let (copied, version) = upload_part_copy::run(&cell, &caller, asked).await?;
        Ok(copied_from(result(&copied, &head), version))
    };
    late::answer(copying).await
}

fn result(copied: &upload_part::Response, request: &Head) -> Answer {
    let answer = Answer::document(Xml::document("CopyPartResult", |xml| {
        write_etag(xml, &copied.etag);
        xml.text("LastModified", &document_date(copied.modified));
        write_checksum(xml, copied.checksum.as_ref(), None);
    }));
    encryption::shown(answer, copied.encryption.as_ref(), request)
}

/// Stores the part that the router has brought from another cell.
async fn from_another_cell(cx: &mut Context, len: u64) -> Result<Answer, Error> {
    let (upload, number) = part(cx)?;
    let asked = cx.head.text("x-amz-copy-source-range")?.map(range).transpose()?;
    // Reads shorten a range that ends behind the object, and copies refuse it.
    if asked.is_some_and(|range| !has_length(range, len)) {
        return Err(Error::new(Code::InvalidArgument, "The range is not within the source object."));
    }
    let mut body = copies::body(cx, len)?;
    // The upload says which checksum its parts have.
    body.stated.checksum = None;
    let encryption = encryption::wanted(&cx.head)?;
    let asked = upload_part::Request { bucket: cx.bucket(), key: cx.key(), upload, number, encryption, body };
    let stored = upload_part::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(copied_from(result(&stored, &cx.head), version_brought(&copies::brought(&cx.head))?))
}

/// Whether a range has `len` bytes. The length of the largest range does not fit in a `u64`.
fn has_length((first, last): (u64, u64), len: u64) -> bool {
    (last - first).checked_add(1) == Some(len)
}

/// `bytes=first-last`, both required.
fn range(text: &str) -> Result<(u64, u64), Error> {
    let parse = || {
        let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
        let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten();
        digits(first).zip(digits(last)).filter(|(first, last)| first <= last)
    };
    parse().ok_or_else(|| {
        let message = "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are the \
                       zero-based offsets of the first and last bytes to copy";
        Error::new(Code::InvalidArgument, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_range_names_both_ends() {
        assert_eq!(range("bytes=0-9").expect("whole"), (0, 9));
        for bad in ["bytes=0-", "bytes=-5", "bytes=9-0", "0-9", "bytes=0-9,11-12", "bytes=+1-2", ""] {
            assert!(range(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn largest_range_matches_no_source_length() {
        let largest = range("bytes=0-18446744073709551615").expect("valid syntax");
        for len in [0, 10, u64::MAX] {
            assert!(!has_length(largest, len), "{len}");
        }

        assert!(has_length((3, 12), 10));
        assert!(!has_length((3, 13), 10));
    }
}
