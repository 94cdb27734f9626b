//! Writes lines of S3's server access log to the node's journal, for requests to buckets that have logging enabled.

use super::{audit::AffectedResources, calls::parse_copy_source_header, context::RequestContext, error::Code};
use bulkhead_cell_index::date::access_log_date;
use bulkhead_cell_limits::journals::LOGGED_TEXT_CHARACTERS_MAX;
use bulkhead_cell_ops::{
    journal::access::{AccessLogEntry, AccessLogs},
    point_in_time::parse_alias,
};
use bulkhead_model::headers;
use bulkhead_policy::{Caller, Identity};
use bulkhead_raft_store::StoreError;
use bulkhead_s3::{Call, ResourceKind};
use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const KEY_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Clients control some fields, so characters that could terminate a field or a line are escaped.
const QUOTED_FIELD_ESCAPE_SET: &AsciiSet = &CONTROLS.add(b'"').add(b'\\');
const UNQUOTED_FIELD_ESCAPE_SET: &AsciiSet = &QUOTED_FIELD_ESCAPE_SET.add(b' ');
/// The name suffixes of query parameters that are redacted in the log.
const SECRET_PARAMETER_SUFFIXES: [&str; 3] = ["signature", "security-token", "customer-key"];
/// The prefix of the operation name in the log lines that describe the individual objects of a batch request, such as
/// DeleteObjects.
const BATCH_OPERATION_PREFIX: &str = "BATCH";

/// Logs a request. A request to a point-in-time alias, and a copy from one, go to the log of the alias's bucket.
pub fn log_request(cx: &RequestContext, logs: &AccessLogs) -> Result<(), StoreError> {
    // Throttled requests are not logged, so that rejecting a flood of requests stays cheap.
    if cx.response_state.error_code == Some(Code::SlowDown) {
        return Ok(());
    }
    log_copy_from_alias(cx, logs)?;

    let Some(name) = cx.head.address.bucket.as_deref() else { return Ok(()) };
    let bucket_name = parse_alias(name).map_or(name, |(bucket_name, _)| bucket_name);
    let Some(mut entry) = new_entry(cx, logs, bucket_name)? else { return Ok(()) };
    let mut append = |operation: &str, key: Option<&str>, item_error_code| {
        entry.line = format_line(cx, &entry, operation, key, item_error_code);
        logs.append(&entry);
    };

    append(&operation_name(cx), cx.head.address.key.as_deref(), None);
    let batch_verb = cx.identified_call.map_or("", |(call, _)| call.name().trim_end_matches("Objects"));
    let item_operation = || format!("{BATCH_OPERATION_PREFIX}.{}.OBJECT", batch_verb.to_uppercase());
    match &cx.affected_resources {
        _ if cx.response_state.error_code.is_some() => {}
        AffectedResources::Objects(keys) => keys.iter().for_each(|key| append(&item_operation(), Some(key), None)),
        AffectedResources::ArchiveBatch(items) => {
            items.iter().for_each(|(key, item_error_code)| append(&item_operation(), Some(key), *item_error_code))
        }
        AffectedResources::BucketOrObjectInUrl
        | AffectedResources::NamedResources { .. }
        | AffectedResources::SharedObject(_) => {}
    }

    Ok(())
}

/// Logs the read of a copy's source. The source of a copy between cells is a request of its own, and is logged as such.
fn log_copy_from_alias(cx: &RequestContext, logs: &AccessLogs) -> Result<(), StoreError> {
    if let Some((Call::CopyObject | Call::UploadPartCopy, _)) = cx.identified_call
        && cx.cross_cell_copy_side.is_none()
        && let Ok(Some(source)) = cx.head.header_text("x-amz-copy-source")
        && let Ok((name, key, _)) = parse_copy_source_header(source)
        && let Some((bucket_name, _)) = parse_alias(&name)
        && let Some(mut entry) = new_entry(cx, logs, bucket_name)?
    {
        entry.line = format_line(cx, &entry, &format!("{}_GET", operation_name(cx)), Some(&key), None);
        logs.append(&entry);
    }
    Ok(())
}

/// Returns an entry without a line, or `None` if the bucket has no access log.
fn new_entry(cx: &RequestContext, logs: &AccessLogs, bucket_name: &str) -> Result<Option<AccessLogEntry>, StoreError> {
    if !logs.has_logging_enabled(bucket_name) {
        return Ok(None);
    }

    let view = cx.node().index.local_view();
    let Some(bucket) = view.bucket(bucket_name)? else { return Ok(None) };
    Ok(view.logging(bucket.id)?.map(|logging| AccessLogEntry {
        at: cx.node().env.clock.wall_time(),
        owner: bucket.owner,
        bucket: bucket_name.to_owned(),
        logging,
        line: String::new(),
    }))
}

/// Formats one log line. `item_error_code` is the error of one object of a batch.
fn format_line(
    cx: &RequestContext,
    entry: &AccessLogEntry,
    operation: &str,
    key: Option<&str>,
    item_error_code: Option<Code>,
) -> String {
    let head = &cx.head;
    let response_state = &cx.response_state;
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    let unquoted = |text: Option<&str>| encode_field(text, UNQUOTED_FIELD_ESCAPE_SET);
    let quoted = |text: Option<&str>| {
        format!(
            "\"{}\"",
            encode_field(text.filter(|_| !operation.starts_with(BATCH_OPERATION_PREFIX)), QUOTED_FIELD_ESCAPE_SET)
        )
    };
    let format_byte_count = |bytes: u64| if bytes == 0 { "-".to_owned() } else { bytes.to_string() };
    let elapsed = cx.node().env.clock.now().saturating_duration_since(cx.started_at);
    let requester = match &cx.identity {
        Caller::Authenticated(Identity::Root(account)) => Some(account.canonical_id()),
        Caller::Authenticated(_) | Caller::Anonymous | Caller::WebIdentity(_) | Caller::Service(_) => cx.caller_arn(),
    };

    let object_len = match cx.identified_call.filter(|_| response_state.error_code.is_none()) {
        Some((Call::PutObject | Call::UploadPart, _)) => {
            let decoded_len = head
                .query
                .get(bulkhead_pieces::delta::DELTA_QUERY_PARAMETER)
                .or(header("x-amz-decoded-content-length"));
            decoded_len.or(header("content-length")).and_then(|len| len.parse().ok())
        }
        Some((Call::GetObject | Call::HeadObject, _)) => response_state.object_len,
        _ => None,
    };

    let (signature_version, authentication_type) = match header("authorization") {
        Some(value) => (if value.starts_with("AWS ") { "SigV2" } else { "SigV4" }, "AuthHeader"),
        None if head.query.has("X-Amz-Signature") => ("SigV4", "QueryString"),
        None if head.query.has("Signature") => ("SigV2", "QueryString"),
        None => ("-", "-"),
    };

    let tls_version = header(headers::TLS_VERSION)
        .filter(|version| version.parse::<f64>().is_ok())
        .map(|version| format!("TLSv{version}"));
    let fields = [
        entry.owner.canonical_id(),
        entry.bucket.clone(),
        format!("[{}]", access_log_date(entry.at.minus(elapsed))),
        unquoted(header(headers::CLIENT_IP)),
        unquoted(requester.as_deref()),
        cx.request_id.to_string(),
        unquoted(Some(operation)),
        encode_field(key, KEY_ESCAPE_SET),
        quoted(Some(&format!("{} {} HTTP/1.1", head.method, without_secrets(&head.uri)))),
        item_error_code.map_or(response_state.status, Code::status).as_str().to_owned(),
        unquoted(item_error_code.or(response_state.error_code).map(Code::name)),
        format_byte_count(if matches!(cx.affected_resources, AffectedResources::ArchiveBatch(_)) && key.is_some() {
            0
        } else {
            response_state.bytes_sent
        }),
        object_len.map_or_else(|| "-".to_owned(), |len: u64| len.to_string()),
        elapsed.as_millis().to_string(),
        response_state.ready_at.saturating_duration_since(cx.started_at).as_millis().to_string(),
        quoted(header("referer")),
        quoted(header("user-agent")),
        unquoted(head.query.get("versionId")),
        cx.api.node_headers.host_id.clone(),
        signature_version.to_owned(),
        unquoted(None), // cipher suite
        authentication_type.to_owned(),
        unquoted(header("host")),
        unquoted(tls_version.as_deref()),
        unquoted(None), // access point
        unquoted(None), // whether an ACL was needed
    ];

    fields.join(" ")
}

fn encode_field(text: Option<&str>, escapes: &'static AsciiSet) -> String {
    let text = text.filter(|text| !text.is_empty()).unwrap_or("-");
    utf8_percent_encode(text, escapes).flat_map(str::chars).take(LOGGED_TEXT_CHARACTERS_MAX).collect()
}

fn without_secrets(uri: &Uri) -> String {
    let Some(query) = uri.query() else { return uri.path().to_owned() };
    let is_secret = |name| {
        let name = percent_decode_str(name).decode_utf8_lossy().to_lowercase();
        SECRET_PARAMETER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
    };

    let redacted_pairs = bulkhead_s3::query::raw_parameters(query).map(|(name, pair)| {
        if pair.contains('=') && is_secret(name) { format!("{name}=XXXX") } else { pair.to_owned() }
    });
    format!("{}?{}", uri.path(), redacted_pairs.collect::<Vec<_>>().join("&"))
}

/// S3's name of the operation, such as `REST.GET.OBJECT`.
fn operation_name(cx: &RequestContext) -> String {
    let method = &cx.head.method;
    if cx.head.is_for_website() {
        return format!("WEBSITE.{method}.OBJECT");
    }

    let Some(call) = cx.identified_call.map(|(call, _)| call).or_else(|| cx.head.identify_call().ok()) else {
        return format!("REST.{method}.{}", if method == http::Method::OPTIONS { "PREFLIGHT" } else { "UNKNOWN" });
    };
    let resource = match call {
        Call::CopyObject => return "REST.COPY.OBJECT".into(),
        Call::UploadPartCopy => return "REST.COPY.PART".into(),
        Call::UploadPart => "PART",
        Call::PostObject => "OBJECT",
        Call::ListObjectsV2 => "BUCKET",
        _ => match (
            call.distinguishing_parameters().iter().copied().find(|parameter| !parameter.ends_with('?')),
            call.resource_kind(),
        ) {
            (None, ResourceKind::Object) => "OBJECT",
            (None, _) => "BUCKET",
            (Some("uploadId"), _) => "UPLOAD",
            (Some("delete"), _) => "MULTI_OBJECT_DELETE",
            (Some("versions"), _) => "BUCKETVERSIONS",
            (Some("policy"), _) => "BUCKETPOLICY",
            (Some("logging"), _) => "LOGGING_STATUS",
            (Some("tagging"), ResourceKind::Object) => "OBJECT_TAGGING",
            (Some(other), _) => other,
        },
    };

    format!("REST.{method}.{}", resource.to_uppercase().replace('-', "_"))
}
