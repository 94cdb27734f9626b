//! The calls of `docs/reference/archive-protocol.md`.

pub mod delta;

use super::shared::write_condition;
use crate::{
    answer::{Answer, Content},
    changes::Subject,
    context::Context,
    encryption,
    error::{Code, Error},
    stated::CHECKSUM,
};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError,
    archive::{
        ArchiveError, Results,
        batch::{self, Writes},
        copy, not_own, pieces,
    },
    budget::Share,
};
use bulkhead_model::names::KEY_BYTES_MAX;
use bulkhead_pieces::{
    frame::{self, Encoding, FrameError, HEADER_BYTES, Header},
    limits::MESSAGE_BYTES_MAX,
    messages::{Copied, CopyObjects, Failure, FindPieces, GetObjects, ObjectName, Outcomes, PutObjects},
};
use http::{StatusCode, header};
use serde::{Serialize, de::DeserializeOwned};

/// The `x-amz-` headers that describe a request and not its objects.
const OF_REQUESTS: [&str; 6] = [
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-expected-bucket-owner",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-security-token",
    "x-amz-user-agent",
];

pub async fn list(cx: &mut Context) -> Result<Answer, Error> {
    let offset = number(cx, "offset")?.unwrap_or(0);
    let name = ObjectName { bucket: cx.bucket(), key: cx.key() };
    let list = pieces::list(cx.cell(), &caller(cx)?, &name, offset).await?;
    respond(cx, list, Encoding::Plain, None).await
}

pub async fn filter(cx: &mut Context) -> Result<Answer, Error> {
    let filter = pieces::filter(cx.cell(), &caller(cx)?, &cx.bucket()).await?;
    respond(cx, filter, Encoding::Plain, None).await
}

pub async fn find(cx: &mut Context) -> Result<Answer, Error> {
    let (FindPieces { fingerprints }, request) = receive(cx).await?;
    let found = pieces::find(cx.cell(), &request.caller, &cx.bucket(), fingerprints).await?;
    respond(cx, found, request.encoding, None).await
}

pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let writes = writes(cx)?;
    let (PutObjects { objects }, request) = receive(cx).await?;
    begin(cx, objects.iter().map(|(key, _)| key))?;
    let results = batch::put(cx.cell(), &request.caller, &writes, objects).await?;
    let outcomes = outcomes(cx, results, None);
    respond(cx, outcomes, request.encoding, Some(request.memory)).await
}

pub async fn copy(cx: &mut Context) -> Result<Answer, Error> {
    let writes = writes(cx)?;
    let (message, request) = receive::<CopyObjects>(cx).await?;
    let keys = copy::keys(&message)?;
    begin(cx, keys.iter().map(|[_, to]| to))?;
    let copied = match copy::run(cx.cell(), &request.caller, &writes, keys, message.digest).await? {
        copy::Response::Copied => Copied::All,
        copy::Response::Refused(results) => Copied::Nothing(outcomes(cx, results, Some(Code::PreconditionFailed))),
    };
    respond(cx, copied, request.encoding, Some(request.memory)).await
}

pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let (GetObjects { keys }, request) = receive(cx).await?;
    begin(cx, keys.iter())?;
    let (results, memory) = batch::get(cx.cell(), &request.caller, &cx.bucket(), keys).await?;
    let outcomes = outcomes(cx, results, None);
    respond(cx, outcomes, request.encoding, Some(memory)).await
}

fn number(cx: &Context, parameter: &str) -> Result<Option<u64>, Error> {
    let invalid =
        |_| Error::new(Code::InvalidArgument, format!("The parameter {parameter} must be a number of bytes."));
    cx.head.query.get(parameter).map(str::parse).transpose().map_err(invalid)
}

/// A presigned URL does not cover the body, so its holder could use any object that the signer can.
fn caller(cx: &Context) -> Result<Caller, Error> {
    if cx.signed.is_none() || !cx.head.headers.contains_key(header::AUTHORIZATION) {
        let message = "The archive protocol requires Signature Version 4 in the Authorization header.";
        return Err(Error::new(Code::AccessDenied, message));
    }
    // A delta could otherwise write to another account's bucket, and read the signer's objects without a check of the signer's epoch.
    match (&cx.identity, cx.routed) {
        (bulkhead_policy::Caller::Known(signer), Some((owner, _))) if signer.account() != owner => {
            Err(not_own(&cx.bucket()).into())
        }
        _ => cx.caller(),
    }
}

/// Policies see all headers. A header that was ignored could satisfy a condition without having its effect.
fn writes(cx: &Context) -> Result<Writes, Error> {
    let is_known = |name: &str| {
        OF_REQUESTS.contains(&name) || encryption::OF_NEW_OBJECTS.contains(&name) || name.starts_with(CHECKSUM)
    };
    let mut names = cx.head.headers.keys().map(|name| name.as_str());
    if let Some(name) = names.find(|name| name.starts_with("x-amz-") && !is_known(name)) {
        let message = format!("The header {name} is not implemented for {}.", cx.call()?.name());
        return Err(Error::new(Code::NotImplemented, message));
    }
    Ok(Writes { bucket: cx.bucket(), condition: write_condition(&cx.head)?, encryption: encryption::wanted(&cx.head)? })
}

struct Received {
    caller: Caller,
    encoding: Encoding,
    /// Covers the message and one copy of its contents.
    memory: Share,
}

async fn receive<T: DeserializeOwned + Send + 'static>(cx: &mut Context) -> Result<(T, Received), Error> {
    // Taken first, so that policies do not look for tags in it.
    let body = std::mem::take(&mut cx.document);
    let caller = caller(cx)?;
    let header = Header::read(&body, MESSAGE_BYTES_MAX)?;
    cx.admitted.iter().for_each(|admitted| admitted.park());
    cx.meter()?.inflated(header.message_len.saturating_sub(body.len()) as u64).await;
    let memory = cx.cell().budgets.incoming.of(caller.account).take_up_to(2 * header.message_len as u64).await?;
    let message = blocking(cx.cell(), move || header.decode(&body[HEADER_BYTES..])).await??;
    // The client and its bandwidth limit decide how long the body takes.
    let caller = Caller { deadline: cx.cell().commit_deadline(), ..caller };
    Ok((message, Received { caller, encoding: header.encoding, memory }))
}

/// Counts the objects of a batch against the account's limits, and notes them for the logs.
fn begin<'k>(cx: &mut Context, keys: impl Iterator<Item = &'k String>) -> Result<(), Error> {
    let items: Vec<_> = keys.map(|key| (key.chars().take(KEY_BYTES_MAX).collect(), None)).collect();
    cx.front.limit_batch(cx, items.len() as u64)?;
    cx.subject = Subject::Batch(items);
    Ok(())
}

/// Converts the results for the client and the logs. The logs get `otherwise` for the items without an error of their own.
fn outcomes<T>(cx: &mut Context, results: Results<T>, otherwise: Option<Code>) -> Outcomes<T> {
    let is_fault = |error: &&ArchiveError| matches!(error, ArchiveError::Op(OpError::Internal(_)));
    if let Some(error) = results.iter().filter_map(|result| result.as_ref().err()).find(is_fault) {
        tracing::warn!(%error, "an item of a batch failed");
    }
    let results: Vec<Result<T, Error>> = results.into_iter().map(|result| Ok(result?)).collect();
    if let Subject::Batch(items) = &mut cx.subject {
        for ((_, code), result) in items.iter_mut().zip(&results) {
            *code = result.as_ref().err().map(|error| error.code).or(otherwise);
        }
    }
    let failure = |Error { code, message, .. }| Failure {
        status: code.status().as_u16(),
        code: code.name().to_owned(),
        message: message.into_owned(),
    };
    Outcomes { items: results.into_iter().map(|result| result.map_err(failure)).collect() }
}

/// The response holds `memory`, or else a share of its own size, until it is sent.
async fn respond<T: Serialize + Send + 'static>(
    cx: &mut Context,
    message: T,
    encoding: Encoding,
    memory: Option<Share>,
) -> Result<Answer, Error> {
    cx.admitted.iter().for_each(|admitted| admitted.park());
    let body = blocking(cx.cell(), move || frame::encode(&message, encoding)).await?;
    let memory = match memory {
        Some(memory) => memory,
        None => cx.cell().budgets.outgoing.of(cx.account()?).take_up_to(body.len() as u64).await?,
    };
    cx.meter()?.sent(Header::read(&body, usize::MAX)?.message_len.saturating_sub(body.len()) as u64);
    let answer = Answer { content: Content::Whole(memory.hold(body)), ..Answer::empty(StatusCode::OK) };
    Ok(answer.with(header::CONTENT_TYPE, "application/octet-stream"))
}

async fn blocking<T: Send + 'static>(
    cell: &NodeContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    cell.env.tasks.blocking(work).await.map_err(|error| OpError::Internal(error.to_string()).into())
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
