//! Uploads one object as a delta, in parts if it is large. Continues a multipart upload that an interrupted run began.

use crate::{
    Bucket, Error, Result,
    bucket::{Call, etag, md5},
    limits::{PART_BYTES, PARTS_MAX},
    pipeline::in_order,
};
use bulkhead_pieces::{
    cut,
    delta::{self, DeltaWriter},
};
use bulkhead_s3_client::responses::Entry as Listed;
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

/// Splits a stream into one or more parts that end at piece boundaries.
pub struct Parts<R> {
    stream: Take<R>,
    size: u64,
    /// The start of the next part, or `None` after the last one.
    rest: Option<Vec<u8>>,
    /// Has all parts so far.
    pub hasher: blake3::Hasher,
}

impl<R: Read> Parts<R> {
    /// Reads at most `size` bytes.
    pub fn new(stream: R, size: u64) -> Self {
        Self { stream: stream.take(size), size, rest: Some(Vec::new()), hasher: blake3::Hasher::new() }
    }

    /// Reads the stream, and returns the ETag that its upload would have.
    pub fn etag(&mut self) -> Result<String> {
        let digests = self.by_ref().map(|part| Ok(md5(&part?.bytes))).collect::<Result<Vec<_>>>()?;
        let all = digests.as_flattened();
        Ok(if self.size <= PART_BYTES {
            hex::encode(all)
        } else {
            format!("{}-{}", hex::encode(md5(all)), digests.len())
        })
    }

    fn read(&mut self, mut data: Vec<u8>) -> Result<Part> {
        let wanted = PART_BYTES.max(self.size / PARTS_MAX).min(self.stream.limit());
        data.reserve_exact(wanted as usize);
        let read = self.stream.by_ref().take(wanted).read_to_end(&mut data)? as u64;
        let mut data = Bytes::from(data);
        let is_end = read < wanted || self.stream.limit() == 0;
        let pieces: Vec<_> = cut(&data, is_end).map(|piece| data.slice_ref(piece)).collect();
        let offset = self.hasher.count();
        let bytes = data.split_to(pieces.iter().map(Bytes::len).sum());
        self.rest = (!is_end).then(|| data.to_vec());
        self.hasher.update(&bytes);
        Ok(Part { offset, bytes, pieces })
    }
}

impl<R: Read> Iterator for Parts<R> {
    type Item = Result<Part>;

    fn next(&mut self) -> Option<Result<Part>> {
        self.rest.take().map(|rest| self.read(rest))
    }
}

type Encode<'e> = &'e (dyn Fn(&Part) -> Result<DeltaWriter> + Sync);

pub struct Upload<'u> {
    pub bucket: &'u Bucket,
    pub key: &'u str,
    /// The ETag of the object to replace. With `None`, the key must be unused.
    pub replaces: Option<&'u str>,
    pub is_resumed: bool,
}

impl Upload<'_> {
    /// Returns the object's ETag. Calls `progress` with the size of each stored part.
    pub fn send(&self, parts: &mut Parts<impl Read>, encode: Encode<'_>, progress: &dyn Fn(u64)) -> Result<String> {
        let call = |method| self.bucket.call(method, self.key);
        if parts.size <= PART_BYTES {
            let part = parts.read(Vec::new())?;
            let digest = md5(&part.bytes);
            return match put(call(Method::PUT).expecting(self.replaces).content_md5(digest), &part, encode) {
                // An earlier try may have succeeded.
                Err(error) if error.is(&["PreconditionFailed"]) => {
                    self.bucket.etag(self.key)?.filter(|etag| *etag == hex::encode(digest)).ok_or(error)
                }
                other => other,
            }
            .inspect(|_| progress(parts.size));
        }
        let _turn = self.bucket.large_transfer.lock();
        let (id, stored) = self.begin()?;
        let mut list = String::new();
        let send = |(number, part): (u32, Part)| {
            let digest = md5(&part.bytes);
            let etag = match stored.get(&number) {
                Some(etag) if *etag == hex::encode(digest) => etag.clone(),
                Some(_) | None => put(
                    call(Method::PUT).query("partNumber", number).query("uploadId", &id).content_md5(digest),
                    &part,
                    encode,
                )?,
            };
            Ok((format!("<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag></Part>"), part.bytes.len()))
        };
        let sent = in_order((1..).zip(parts).map(|(number, part)| Ok((number, part?))), send, |(element, len)| {
            list.push_str(&element);
            progress(len as u64);
            Ok(())
        });
        // The archive is finished without an unreadable file, so no later run would use these parts.
        if matches!(sent, Err(Error::File(_))) {
            self.bucket.abort(self.key, &id)?;
        }
        sent?;
        let body = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let complete = call(Method::POST).query("uploadId", &id).expecting(self.replaces).body(body);
        Ok(complete.document::<Listed>("CompleteMultipartUploadResult")?.e_tag.trim_matches('"').into())
    }

    /// Returns the id of a multipart upload, and the ETags of the parts that it already has.
    fn begin(&self) -> Result<(String, BTreeMap<u32, String>)> {
        let Self { bucket, key, .. } = *self;
        if self.is_resumed
            && let Some(upload) = bucket.uploads(key).page()?.files.into_iter().rfind(|upload| upload.key == key)
        {
            let parts = bucket.call(Method::GET, key).query("uploadId", upload.upload_id.clone()).items();
            return Ok((
                upload.upload_id,
                parts.map(|part| part.map(|part| (part.part_number, part.e_tag))).collect::<Result<_>>()?,
            ));
        }
        let upload: Listed =
            bucket.call(Method::POST, key).query("uploads", "").document("InitiateMultipartUploadResult")?;
        Ok((upload.upload_id, BTreeMap::new()))
    }
}

/// Sends the delta, or the bytes themselves if the server cannot use one of its references.
fn put(call: Call<'_>, part: &Part, encode: Encode<'_>) -> Result<String> {
    let sent = call.clone().query(delta::PARAMETER, part.bytes.len()).body(encode(part)?.finish()).send();
    etag(&match sent {
        // A refusal in the middle of a body can also arrive as a lost connection.
        Err(error) if error.concerns_one_file() && !error.is(&["PreconditionFailed"]) => {
            call.body(part.bytes.clone()).send()?
        }
        other => other?,
    })
}
