//! Uploads one object as a delta against data that the server already has, in parts if it is large. Continues a
//! multipart upload that an interrupted command started.

use crate::{
    BucketClient, Error, Result,
    bucket::{RequestBuilder, etag, md5},
    limits::{PART_BYTES, PARTS_MAX},
    pipeline::process_in_order,
};
use bulkhead_pieces::{
    delta::{self, DeltaWriter},
    split_into_pieces,
};
use bulkhead_s3_client::responses::ListingEntry as MultipartResponse;
use bytes::Bytes;
use http::Method;
use std::{
    collections::BTreeMap,
    io::{Read, Take},
};

pub struct Part {
    pub offset: u64,
    pub bytes: Bytes,
    pub pieces: Vec<Bytes>,
}

/// Splits a stream into one or more upload parts. Each part ends at the boundary of a piece, the content-defined unit
/// of deduplication.
pub struct PartSplitter<R> {
    stream: Take<R>,
    size: u64,
    /// Bytes that were read but belong to the next part, or `None` after the last part.
    leftover: Option<Vec<u8>>,
    /// The hash of all parts that have been read so far.
    pub hasher: blake3::Hasher,
}

impl<R: Read> PartSplitter<R> {
    /// Reads at most `size` bytes.
    pub fn new(stream: R, size: u64) -> Self {
        Self { stream: stream.take(size), size, leftover: Some(Vec::new()), hasher: blake3::Hasher::new() }
    }

    /// Reads the stream, and returns the ETag that its upload would have.
    pub fn etag(&mut self) -> Result<String> {
        let digests = self.by_ref().map(|part| Ok(md5(&part?.bytes))).collect::<Result<Vec<_>>>()?;
        let concatenated_digests = digests.as_flattened();
        Ok(if self.size <= PART_BYTES {
            hex::encode(concatenated_digests)
        } else {
            format!("{}-{}", hex::encode(md5(concatenated_digests)), digests.len())
        })
    }

    fn read_part(&mut self, mut data: Vec<u8>) -> Result<Part> {
        let requested_bytes = PART_BYTES.max(self.size / PARTS_MAX).min(self.stream.limit());
        data.reserve_exact(requested_bytes as usize);
        let read_bytes = self.stream.by_ref().take(requested_bytes).read_to_end(&mut data)? as u64;
        let mut data = Bytes::from(data);
        let is_end = read_bytes < requested_bytes || self.stream.limit() == 0;
        let pieces: Vec<_> = split_into_pieces(&data, is_end).map(|piece| data.slice_ref(piece)).collect();
        let offset = self.hasher.count();
        let bytes = data.split_to(pieces.iter().map(Bytes::len).sum());
        self.leftover = (!is_end).then(|| data.to_vec());
        self.hasher.update(&bytes);
        Ok(Part { offset, bytes, pieces })
    }
}

impl<R: Read> Iterator for PartSplitter<R> {
    type Item = Result<Part>;

    fn next(&mut self) -> Option<Result<Part>> {
        self.leftover.take().map(|leftover| self.read_part(leftover))
    }
}

type DeltaEncoder<'e> = &'e (dyn Fn(&Part) -> Result<DeltaWriter> + Sync);

pub struct Upload<'u> {
    pub bucket: &'u BucketClient,
    pub key: &'u str,
    /// The ETag of the object to replace. With `None`, the key must be unused.
    pub replaced_etag: Option<&'u str>,
    pub is_resumed: bool,
}

impl Upload<'_> {
    /// Uploads the object, and returns its ETag. Calls `report_progress` with the size of each stored part.
    pub fn send(
        &self,
        parts: &mut PartSplitter<impl Read>,
        encode: DeltaEncoder<'_>,
        report_progress: &dyn Fn(u64),
    ) -> Result<String> {
        let new_request = |method| self.bucket.request(method, self.key);
        if parts.size <= PART_BYTES {
            let part = parts.read_part(Vec::new())?;
            let digest = md5(&part.bytes);
            return match put_part(
                new_request(Method::PUT).if_current_etag_is(self.replaced_etag).content_md5(digest),
                &part,
                encode,
            ) {
                // If the object already has these contents, an earlier attempt of this request succeeded.
                Err(error) if error.has_code(&["PreconditionFailed"]) => {
                    self.bucket.fetch_etag(self.key)?.filter(|etag| *etag == hex::encode(digest)).ok_or(error)
                }
                other => other,
            }
            .inspect(|_| report_progress(parts.size));
        }

        let _guard = self.bucket.large_transfer_lock.lock();
        let (upload_id, stored_etags) = self.resume_or_start()?;
        let mut parts_xml = String::new();
        let send = |(number, part): (u32, Part)| {
            let digest = md5(&part.bytes);
            let etag = match stored_etags.get(&number) {
                Some(etag) if *etag == hex::encode(digest) => etag.clone(),
                Some(_) | None => put_part(
                    new_request(Method::PUT)
                        .query("partNumber", number)
                        .query("uploadId", &upload_id)
                        .content_md5(digest),
                    &part,
                    encode,
                )?,
            };

            Ok((format!("<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag></Part>"), part.bytes.len()))
        };

        let result =
            process_in_order((1..).zip(parts).map(|(number, part)| Ok((number, part?))), send, |(element, len)| {
                parts_xml.push_str(&element);
                report_progress(len as u64);
                Ok(())
            });

        // Abort the upload if the file is unreadable. The archive will be finished without the file, so no later
        // command would use these parts.
        if matches!(result, Err(Error::File(_))) {
            self.bucket.abort_upload(self.key, &upload_id)?;
        }

        result?;
        let body = format!("<CompleteMultipartUpload>{parts_xml}</CompleteMultipartUpload>");
        let complete =
            new_request(Method::POST).query("uploadId", &upload_id).if_current_etag_is(self.replaced_etag).body(body);
        Ok(complete
            .send_and_parse_xml::<MultipartResponse>("CompleteMultipartUploadResult")?
            .e_tag
            .trim_matches('"')
            .into())
    }

    /// Resumes or starts a multipart upload. Returns its id, and the ETags of the parts that it already has.
    fn resume_or_start(&self) -> Result<(String, BTreeMap<u32, String>)> {
        let Self { bucket, key, .. } = *self;
        if self.is_resumed
            && let Some(upload) =
                bucket.list_uploads_request(key).fetch_page()?.entries.into_iter().rfind(|upload| upload.key == key)
        {
            let parts = bucket.request(Method::GET, key).query("uploadId", upload.upload_id.clone()).all_entries();
            return Ok((
                upload.upload_id,
                parts.map(|part| part.map(|part| (part.part_number, part.e_tag))).collect::<Result<_>>()?,
            ));
        }

        let upload: MultipartResponse = bucket
            .request(Method::POST, key)
            .query("uploads", "")
            .send_and_parse_xml("InitiateMultipartUploadResult")?;
        Ok((upload.upload_id, BTreeMap::new()))
    }
}

/// Sends the part as a delta. If the server cannot use one of the delta's references, sends the part's bytes instead.
fn put_part(request: RequestBuilder<'_>, part: &Part, encode: DeltaEncoder<'_>) -> Result<String> {
    let result =
        request.clone().query(delta::DELTA_QUERY_PARAMETER, part.bytes.len()).body(encode(part)?.finish()).send();
    etag(&match result {
        // Also fall back after a lost connection, which is how a rejection in the middle of the body can appear.
        Err(error) if error.affects_only_one_file() && !error.has_code(&["PreconditionFailed"]) => {
            request.body(part.bytes.clone()).send()?
        }
        other => other?,
    })
}
