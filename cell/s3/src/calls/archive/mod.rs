//! Handles the calls of the archive protocol, Bulkhead's S3 extension for batched and deduplicated transfers. See
//! `docs/reference/archive-protocol.md`.
//!
//! [`put`], [`copy()`] and [`get`] transfer a batch of objects. [`list_pieces`], [`get_piece_filter`] and
//! [`find_pieces`] tell a client which pieces (units of deduplication) are already stored, so that it need not upload
//! them again.

pub mod delta;

use super::shared::parse_write_condition;
use crate::{
    audit::AffectedResources,
    body_declaration::CHECKSUM_HEADER_PREFIX,
    context::RequestContext,
    encryption,
    error::{Code, Error},
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError,
    archive::{
        ArchiveError, BatchResults,
        batch::{self, WriteOptions},
        copy, foreign_bucket_error, pieces,
    },
    memory_budget::MemoryReservation,
};
use bulkhead_model::names::KEY_BYTES_MAX;
use bulkhead_pieces::{
    frame::{self, Encoding, FrameError, FrameHeader, HEADER_BYTES},
    limits::MESSAGE_BYTES_MAX,
    messages::{BatchOutcomes, CopyObjects, CopyOutcome, FindPieces, GetObjects, ItemError, ObjectName, PutObjects},
};
use http::{StatusCode, header};
use serde::{Serialize, de::DeserializeOwned};

/// The `x-amz-` headers that apply to the request itself and do not affect the objects that it writes.
const REQUEST_LEVEL_HEADERS: [&str; 6] = [
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-expected-bucket-owner",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-security-token",
    "x-amz-user-agent",
];

pub async fn list_pieces(cx: &mut RequestContext) -> Result<Reply, Error> {
    let offset = byte_count_parameter(cx, "offset")?.unwrap_or(0);
    let name = ObjectName { bucket: cx.bucket(), key: cx.key() };
    let piece_list = pieces::list(cx.node(), &signed_caller(cx)?, &name, offset).await?;
    encode_reply(cx, piece_list, Encoding::Plain, None).await
}

pub async fn get_piece_filter(cx: &mut RequestContext) -> Result<Reply, Error> {
    let piece_filter = pieces::build_filter(cx.node(), &signed_caller(cx)?, &cx.bucket()).await?;
    encode_reply(cx, piece_filter, Encoding::Plain, None).await
}

pub async fn find_pieces(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (FindPieces { fingerprints }, message_context) = decode_request(cx).await?;
    let lookup_result = pieces::find(cx.node(), &message_context.caller, &cx.bucket(), fingerprints).await?;
    encode_reply(cx, lookup_result, message_context.encoding, None).await
}

pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let write_options = write_options(cx)?;
    let (PutObjects { objects }, message_context) = decode_request(cx).await?;
    admit_and_record_batch(cx, objects.iter().map(|(key, _)| key))?;
    let results = batch::put(cx.node(), &message_context.caller, &write_options, objects).await?;
    let outcomes = to_outcomes(cx, results, None);
    encode_reply(cx, outcomes, message_context.encoding, Some(message_context.memory_reservation)).await
}

pub async fn copy(cx: &mut RequestContext) -> Result<Reply, Error> {
    let write_options = write_options(cx)?;
    let (message, message_context) = decode_request::<CopyObjects>(cx).await?;
    let key_pairs = copy::key_pairs(&message)?;
    admit_and_record_batch(cx, key_pairs.iter().map(|[_, to]| to))?;

    let copy_outcome =
        match copy::run(cx.node(), &message_context.caller, &write_options, key_pairs, message.expected_etags_digest)
            .await?
        {
            copy::Response::Copied => CopyOutcome::AllCopied,
            copy::Response::Rejected(results) => {
                CopyOutcome::NoneCopied(to_outcomes(cx, results, Some(Code::PreconditionFailed)))
            }
        };

    encode_reply(cx, copy_outcome, message_context.encoding, Some(message_context.memory_reservation)).await
}

pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (GetObjects { keys }, message_context) = decode_request(cx).await?;
    admit_and_record_batch(cx, keys.iter())?;
    let (results, memory_reservation) = batch::get(cx.node(), &message_context.caller, &cx.bucket(), keys).await?;
    let outcomes = to_outcomes(cx, results, None);
    encode_reply(cx, outcomes, message_context.encoding, Some(memory_reservation)).await
}

fn byte_count_parameter(cx: &RequestContext, parameter: &str) -> Result<Option<u64>, Error> {
    let invalid_number_error =
        |_| Error::new(Code::InvalidArgument, format!("The parameter {parameter} must be a number of bytes."));
    cx.head.query.get(parameter).map(str::parse).transpose().map_err(invalid_number_error)
}

/// Returns the caller, and requires a signature in the Authorization header. Presigned URLs are rejected because their
/// signature does not cover the body, so the holder of one could access any object that the signer can.
fn signed_caller(cx: &RequestContext) -> Result<Caller, Error> {
    if cx.chunk_verification.is_none() || !cx.head.headers.contains_key(header::AUTHORIZATION) {
        let message = "The archive protocol requires Signature Version 4 in the Authorization header.";
        return Err(Error::new(Code::AccessDenied, message));
    }

    // Reject requests to another account's bucket. Such a request could read the signer's own objects, for example
    // through references in a delta upload. Only the epoch of the bucket's owner is checked, so this cell might no
    // longer serve the signer's account.
    match (&cx.identity, cx.routed_account_epoch) {
        (bulkhead_policy::Caller::Authenticated(signer), Some((owner, _))) if signer.account() != owner => {
            Err(foreign_bucket_error(&cx.bucket()).into())
        }
        _ => cx.caller(),
    }
}

/// Reads the write options from the headers. Unknown `x-amz-` headers are rejected, because an ignored header could
/// satisfy a policy condition without taking effect.
fn write_options(cx: &RequestContext) -> Result<WriteOptions, Error> {
    let is_supported = |name: &str| {
        REQUEST_LEVEL_HEADERS.contains(&name)
            || encryption::WRITE_ONLY_SSE_HEADERS.contains(&name)
            || name.starts_with(CHECKSUM_HEADER_PREFIX)
    };

    let mut names = cx.head.headers.keys().map(|name| name.as_str());
    if let Some(name) = names.find(|name| name.starts_with("x-amz-") && !is_supported(name)) {
        let message = format!("The header {name} is not implemented for {}.", cx.call()?.name());
        return Err(Error::new(Code::NotImplemented, message));
    }

    Ok(WriteOptions {
        bucket: cx.bucket(),
        condition: parse_write_condition(&cx.head)?,
        encryption: encryption::parse_requested_encryption(&cx.head)?,
    })
}

struct MessageContext {
    caller: Caller,
    encoding: Encoding,
    /// The memory that is reserved for the decoded request message and one copy of its contents.
    memory_reservation: MemoryReservation,
}

async fn decode_request<T: DeserializeOwned + Send + 'static>(
    cx: &mut RequestContext,
) -> Result<(T, MessageContext), Error> {
    // Take the body out of `buffered_body` first, so that policy evaluation does not try to parse it as an XML document
    // with tags.
    let body = std::mem::take(&mut cx.buffered_body);
    let caller = signed_caller(cx)?;
    let header = FrameHeader::read(&body, MESSAGE_BYTES_MAX)?;
    cx.admitted_request.iter().for_each(|admitted| admitted.release_permit());
    cx.traffic_meter()?.charge_decompressed_bytes(header.message_len.saturating_sub(body.len()) as u64).await;

    let memory_reservation = cx
        .node()
        .memory_budgets
        .incoming
        .for_account(caller.account)
        .acquire_up_to(2 * header.message_len as u64)
        .await?;
    let message = run_blocking(cx.node(), move || header.decode(&body[HEADER_BYTES..])).await??;

    // The time to receive the body depends on the client and its bandwidth limit, so the deadline restarts here.
    let caller = Caller { deadline: cx.node().commit_deadline(), ..caller };
    Ok((message, MessageContext { caller, encoding: header.encoding, memory_reservation }))
}

/// Counts the objects of a batch against the account's rate limits, and records them for the audit and access logs.
fn admit_and_record_batch<'k>(cx: &mut RequestContext, keys: impl Iterator<Item = &'k String>) -> Result<(), Error> {
    let items: Vec<_> = keys.map(|key| (key.chars().take(KEY_BYTES_MAX).collect(), None)).collect();
    cx.api.apply_limits_to_batch(cx, items.len() as u64)?;
    cx.affected_resources = AffectedResources::ArchiveBatch(items);
    Ok(())
}

/// Converts the results of a batch into outcomes for the client, and records their error codes for the audit and access
/// logs. Items without an error of their own are logged with `default_code`.
fn to_outcomes<T>(cx: &mut RequestContext, results: BatchResults<T>, default_code: Option<Code>) -> BatchOutcomes<T> {
    let is_internal_error = |error: &&ArchiveError| matches!(error, ArchiveError::Op(OpError::Internal(_)));
    if let Some(error) = results.iter().filter_map(|result| result.as_ref().err()).find(is_internal_error) {
        tracing::warn!(%error, "an item of a batch failed");
    }

    let results: Vec<Result<T, Error>> = results.into_iter().map(|result| Ok(result?)).collect();
    if let AffectedResources::ArchiveBatch(items) = &mut cx.affected_resources {
        for ((_, code), result) in items.iter_mut().zip(&results) {
            *code = result.as_ref().err().map(|error| error.code).or(default_code);
        }
    }

    let to_item_error = |Error { code, message, .. }| ItemError {
        status: code.status().as_u16(),
        code: code.name().to_owned(),
        message: message.into_owned(),
    };

    BatchOutcomes { items: results.into_iter().map(|result| result.map_err(to_item_error)).collect() }
}

/// Encodes the response. The body holds `memory_reservation` until it has been sent. If that is `None`, new memory is
/// reserved for the body.
async fn encode_reply<T: Serialize + Send + 'static>(
    cx: &mut RequestContext,
    message: T,
    encoding: Encoding,
    memory_reservation: Option<MemoryReservation>,
) -> Result<Reply, Error> {
    cx.admitted_request.iter().for_each(|admitted| admitted.release_permit());
    let body = run_blocking(cx.node(), move || frame::encode(&message, encoding)).await?;
    let memory_reservation = match memory_reservation {
        Some(memory_reservation) => memory_reservation,
        None => cx.node().memory_budgets.outgoing.for_account(cx.account()?).acquire_up_to(body.len() as u64).await?,
    };

    cx.traffic_meter()?
        .record_sent(FrameHeader::read(&body, usize::MAX)?.message_len.saturating_sub(body.len()) as u64);
    let reply =
        Reply { content: ReplyContent::Buffered(memory_reservation.attach_to(body)), ..Reply::empty(StatusCode::OK) };
    Ok(reply.with_header(header::CONTENT_TYPE, "application/octet-stream"))
}

async fn run_blocking<T: Send + 'static>(
    node: &NodeContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    node.env.tasks.run_blocking_work(work).await.map_err(|error| OpError::Internal(error.to_string()).into())
}

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Self {
        Self::new(Code::InvalidRequest, format!("The body does not follow the archive protocol: {error}."))
    }
}

impl From<ArchiveError> for Error {
    fn from(error: ArchiveError) -> Self {
        let code = match error {
            ArchiveError::Op(error) => return error.into(),
            ArchiveError::BatchTooLarge => return Code::BatchTooLarge.into(),
            ArchiveError::InvalidPiece { .. } => Code::InvalidPiece,
            ArchiveError::DamagedPiece { .. } => Code::DamagedPiece,
            ArchiveError::NotShareable(_) => Code::NotShareable,
        };
        Self::new(code, error.to_string())
    }
}
