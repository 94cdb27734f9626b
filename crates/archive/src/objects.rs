//! Lists and reads objects with ordinary S3 calls.

use crate::{
    BucketClient, Error, Result,
    bucket::{RequestBuilder, etag, header},
    limits::PART_BYTES,
    pipeline::process_in_order,
};
use bulkhead_s3_client::responses::{Listing, ListingEntry};
use bytes::Bytes;
use http::{Method, Response};
use std::ops::Range;

/// Receives the bytes of an object in order.
pub type Sink<'s> = &'s mut dyn FnMut(&[u8]) -> Result<()>;

impl BucketClient {
    /// Returns the ETag of an object, or `None` if the object does not exist.
    pub(crate) fn fetch_etag(&self, key: &str) -> Result<Option<String>> {
        match self.request(Method::HEAD, key).send() {
            Err(Error::Rejected { status: 404, .. }) => Ok(None),
            response => etag(&response?).map(Some),
        }
    }

    /// Reads a byte range of an object. Also returns the size of the whole object.
    pub(crate) fn get_range(&self, key: &str, Range { start, end }: Range<u64>) -> Result<(Response<Bytes>, u64)> {
        let response = self.request(Method::GET, key).header("range", format!("bytes={start}-{}", end - 1)).send()?;
        let size = header(&response, "content-range").and_then(|range| range.rsplit_once('/')?.1.parse().ok());
        Ok((response, size.ok_or(Error::InvalidResponse("Content-Range"))?))
    }

    /// Passes an object's bytes from offset `start` to its end to `sink`. Fails unless the object is `size` bytes long.
    pub(crate) fn download(&self, key: &str, start: u64, size: u64, sink: Sink<'_>) -> Result<()> {
        if size == 0 {
            let is_empty = header(&self.request(Method::HEAD, key).send()?, "content-length") == Some("0");
            return if is_empty { Ok(()) } else { Err(Error::ContentMismatch) };
        }

        let _guard = (size > PART_BYTES).then(|| self.large_transfer_lock.lock());
        let read = |start: u64| match self.get_range(key, start..start.saturating_add(PART_BYTES))? {
            (response, actual_size) if actual_size == size => Ok(response.into_body()),
            _ => Err(Error::ContentMismatch),
        };
        process_in_order((start..size).step_by(PART_BYTES as usize).map(Ok), read, |bytes| sink(&bytes))
    }

    pub(crate) fn list_objects_request(&self, prefix: &str) -> RequestBuilder<'_> {
        self.request(Method::GET, "").query("list-type", 2).query("encoding-type", "url").query("prefix", prefix)
    }

    pub(crate) fn is_prefix_empty(&self, prefix: &str) -> Result<bool> {
        Ok(self.list_objects_request(prefix).query("max-keys", 1).all_entries().next().transpose()?.is_none())
    }

    /// Builds a request that lists the unfinished multipart uploads under `prefix`.
    pub(crate) fn list_uploads_request(&self, prefix: &str) -> RequestBuilder<'_> {
        self.request(Method::GET, "").query("uploads", "").query("encoding-type", "url").query("prefix", prefix)
    }

    pub(crate) fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()> {
        match self.request(Method::DELETE, key).query("uploadId", upload_id).send() {
            Err(error) if !error.has_code(&["NoSuchUpload"]) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl RequestBuilder<'_> {
    /// One page of objects, uploads or parts, with decoded keys and unquoted ETags.
    pub fn fetch_page(&self) -> Result<Listing> {
        let mut page = Listing::parse(self.send()?.body()).ok_or(Error::InvalidResponse("listing"))?;
        page.entries.iter_mut().for_each(|entry| entry.e_tag.retain(|c| c != '"'));
        for key in page.entries.iter_mut().map(|entry| &mut entry.key).chain(&mut page.prefixes) {
            *key = percent_encoding::percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned();
        }
        Ok(page)
    }

    pub fn pages(self) -> impl Iterator<Item = Result<Listing>> {
        let mut next = Some(self);
        std::iter::from_fn(move || {
            let request = next.take()?;
            Some(request.fetch_page().and_then(|page| {
                next = match (&page.next_continuation_token, page.entries.last()) {
                    _ if !page.is_truncated => None,
                    (Some(token), _) => Some(request.query("continuation-token", token)),
                    (None, Some(last)) if last.part_number > 0 => {
                        Some(request.query("part-number-marker", last.part_number))
                    }
                    (None, Some(last)) if !last.upload_id.is_empty() => {
                        Some(request.query("key-marker", &last.key).query("upload-id-marker", &last.upload_id))
                    }
                    (None, _) => return Err(Error::InvalidResponse("listing")),
                };

                Ok(page)
            }))
        })
    }

    pub fn all_entries(self) -> impl Iterator<Item = Result<ListingEntry>> {
        self.pages().flat_map(|page| {
            page.map_or_else(|error| vec![Err(error)], |page| page.entries.into_iter().map(Ok).collect())
        })
    }
}
