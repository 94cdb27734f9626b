//! Writes requests to logged buckets into the node's journal, as lines of S3's server access log.

use super::{changes::Subject, context::Context, error::Code};
use bulkhead_cell_index::date::log_date;
use bulkhead_cell_limits::journals::LOGGED_TEXT_MAX;
use bulkhead_cell_ops::journal::access::{AccessEntry, AccessLogs};
use bulkhead_model::{AccountId, Timestamp, headers};
use bulkhead_policy::{Caller, Identity};
use bulkhead_replica::StoreError;
use bulkhead_s3::{Call, On};
use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const IN_KEYS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Clients choose some fields, and must not be able to end a field or a line.
const IN_QUOTES: &AsciiSet = &CONTROLS.add(b'"').add(b'\\');
const IN_FIELDS: &AsciiSet = &IN_QUOTES.add(b' ');
/// The ends of the names of parameters that a reader of the log must not see.
const SECRET_PARAMETERS: [&str; 3] = ["signature", "security-token", "customer-key"];
/// Begins the operation in the line for each object of a batch.
const BATCH: &str = "BATCH";

pub fn record(cx: &Context, logs: &AccessLogs) -> Result<(), StoreError> {
    let Some(name) = cx.head.address.bucket.as_deref().filter(|name| logs.is_logged(name)) else { return Ok(()) };
    // Refusing a flood must stay cheap.
    if cx.answered.code == Some(Code::SlowDown) {
        return Ok(());
    }
    let view = cx.cell().index.local();
    let Some(bucket) = view.bucket(name)? else { return Ok(()) };
    let Some(logging) = view.logging(bucket.id)? else { return Ok(()) };
    let at = cx.cell().env.clock.wall();
    let owner = bucket.owner;
    let mut entry = AccessEntry { at, owner, bucket: name.to_owned(), logging, line: String::new() };
    let mut append = |operation: &str, key: Option<&str>, code| {
        entry.line = line(cx, at, owner, operation, key, code);
        logs.append(&entry);
    };
    append(&operation(cx), cx.head.address.key.as_deref(), None);
    let verb = cx.called.map_or("", |(call, _)| call.name().trim_end_matches("Objects"));
    let of_item = || format!("{BATCH}.{}.OBJECT", verb.to_uppercase());
    match &cx.subject {
        _ if cx.answered.code.is_some() => {}
        Subject::Objects(keys) => keys.iter().for_each(|key| append(&of_item(), Some(key), None)),
        Subject::Batch(items) => items.iter().for_each(|(key, code)| append(&of_item(), Some(key), *code)),
        Subject::Address | Subject::Identities { .. } | Subject::Shared(_) => {}
    }
    Ok(())
}

/// `code` is the error of one object of a batch.
fn line(
    cx: &Context,
    now: Timestamp,
    owner: AccountId,
    operation: &str,
    key: Option<&str>,
    code: Option<Code>,
) -> String {
    let head = &cx.head;
    let answered = &cx.answered;
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    let plain = |text: Option<&str>| encoded(text, IN_FIELDS);
    let quoted =
        |text: Option<&str>| format!("\"{}\"", encoded(text.filter(|_| !operation.starts_with(BATCH)), IN_QUOTES));
    let bytes = |bytes: u64| if bytes == 0 { "-".to_owned() } else { bytes.to_string() };
    let took = cx.cell().env.clock.now().saturating_duration_since(cx.started);
    let requester = match &cx.identity {
        Caller::Known(Identity::Root(account)) => Some(account.canonical_id()),
        Caller::Known(_) | Caller::Anonymous | Caller::Web(_) | Caller::Service(_) => cx.caller_arn(),
    };
    let object_len = match cx.called.filter(|_| answered.code.is_none()) {
        Some((Call::PutObject | Call::UploadPart, _)) => {
            let decoded = head.query.get(bulkhead_pieces::delta::PARAMETER).or(header("x-amz-decoded-content-length"));
            decoded.or(header("content-length")).and_then(|len| len.parse().ok())
        }
        Some((Call::GetObject | Call::HeadObject, _)) => answered.object_len,
        _ => None,
    };
    let (signature, authentication) = match header("authorization") {
        Some(value) => (if value.starts_with("AWS ") { "SigV2" } else { "SigV4" }, "AuthHeader"),
        None if head.query.has("X-Amz-Signature") => ("SigV4", "QueryString"),
        None if head.query.has("Signature") => ("SigV2", "QueryString"),
        None => ("-", "-"),
    };
    let tls =
        header(headers::TLS).filter(|version| version.parse::<f64>().is_ok()).map(|version| format!("TLSv{version}"));
    let fields = [
        owner.canonical_id(),
        cx.bucket(),
        format!("[{}]", log_date(now.minus(took))),
        plain(header(headers::CLIENT)),
        plain(requester.as_deref()),
        cx.id.to_string(),
        plain(Some(operation)),
        encoded(key, IN_KEYS),
        quoted(Some(&format!("{} {} HTTP/1.1", head.method, without_secrets(&head.uri)))),
        code.map_or(answered.status, Code::status).as_str().to_owned(),
        plain(code.or(answered.code).map(Code::name)),
        bytes(if matches!(cx.subject, Subject::Batch(_)) && key.is_some() { 0 } else { answered.sent }),
        object_len.map_or_else(|| "-".to_owned(), |len: u64| len.to_string()),
        took.as_millis().to_string(),
        answered.at.saturating_duration_since(cx.started).as_millis().to_string(),
        quoted(header("referer")),
        quoted(header("user-agent")),
        plain(head.query.get("versionId")),
        cx.front.names.host_id.clone(),
        signature.to_owned(),
        plain(None), // cipher suite
        authentication.to_owned(),
        plain(header("host")),
        plain(tls.as_deref()),
        plain(None), // access point
        plain(None), // whether an ACL was needed
    ];
    fields.join(" ")
}

fn encoded(text: Option<&str>, set: &'static AsciiSet) -> String {
    let text = text.filter(|text| !text.is_empty()).unwrap_or("-");
    utf8_percent_encode(text, set).flat_map(str::chars).take(LOGGED_TEXT_MAX).collect()
}

fn without_secrets(uri: &Uri) -> String {
    let Some(query) = uri.query() else { return uri.path().to_owned() };
    let is_secret = |name| {
        let name = percent_decode_str(name).decode_utf8_lossy().to_lowercase();
        SECRET_PARAMETERS.iter().any(|end| name.ends_with(end))
    };
    let shown = bulkhead_s3::query::raw_parameters(query).map(|(name, pair)| {
        if pair.contains('=') && is_secret(name) { format!("{name}=XXXX") } else { pair.to_owned() }
    });
    format!("{}?{}", uri.path(), shown.collect::<Vec<_>>().join("&"))
}

/// S3's name of the operation, such as `REST.GET.OBJECT`.
fn operation(cx: &Context) -> String {
    let method = &cx.head.method;
    if cx.head.is_for_website() {
        return format!("WEBSITE.{method}.OBJECT");
    }
    let Some(call) = cx.called.map(|(call, _)| call).or_else(|| cx.head.call().ok()) else {
        return format!("REST.{method}.{}", if method == http::Method::OPTIONS { "PREFLIGHT" } else { "UNKNOWN" });
    };
    let resource = match call {
        Call::CopyObject => return "REST.COPY.OBJECT".into(),
        Call::UploadPartCopy => return "REST.COPY.PART".into(),
        Call::UploadPart => "PART",
        Call::PostObject => "OBJECT",
        Call::ListObjectsV2 => "BUCKET",
        _ => match (call.selectors().iter().copied().find(|selector| !selector.ends_with('?')), call.on()) {
            (None, On::Object) => "OBJECT",
            (None, _) => "BUCKET",
            (Some("uploadId"), _) => "UPLOAD",
            (Some("delete"), _) => "MULTI_OBJECT_DELETE",
            (Some("versions"), _) => "BUCKETVERSIONS",
            (Some("policy"), _) => "BUCKETPOLICY",
            (Some("logging"), _) => "LOGGING_STATUS",
            (Some("tagging"), On::Object) => "OBJECT_TAGGING",
            (Some(other), _) => other,
        },
    };
    format!("REST.{method}.{}", resource.to_uppercase().replace('-', "_"))
}
