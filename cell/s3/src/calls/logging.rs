//! The access logging configuration of a bucket.

use super::shared::{bucket_settings, change_bucket};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    access_logging::{LogKeyFormat, LoggingConfig},
    command::BucketChange,
};
use bulkhead_cell_limits::journals::LOG_PREFIX_BYTES_MAX;
use bulkhead_s3::Call;

/// GetBucketLogging.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    Ok(Reply::xml(write_configuration(bucket_settings(cx, Call::GetBucketLogging).await?.logging.as_ref())))
}

/// PutBucketLogging. An empty `<BucketLoggingStatus>` element disables logging.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    change_bucket(cx, Call::PutBucketLogging, BucketChange::Logging(parse_configuration(&cx.buffered_body)?)).await
}

pub(super) fn parse_configuration(document: &[u8]) -> Result<Option<LoggingConfig>, Error> {
    let logging_status = Element::parse(document, "BucketLoggingStatus")?;
    logging_status.reject_unknown_children(&["LoggingEnabled"])?;
    let Some(logging_element) = single_child(&logging_status, "LoggingEnabled")? else { return Ok(None) };
    logging_element.reject_unknown_children(&[
        "TargetBucket",
        "TargetPrefix",
        "TargetGrants",
        "TargetObjectKeyFormat",
    ])?;
    if logging_element.children_named("TargetGrants").any(|grants| grants.reject_unknown_children(&[]).is_err()) {
        return Err(Error::new(
            Code::NotImplemented,
            "TargetGrants is not implemented. Use a bucket policy on the target bucket instead.",
        ));
    }

    let target_bucket = logging_element
        .child_text("TargetBucket")?
        .ok_or_else(|| malformed_xml("LoggingEnabled needs a TargetBucket"))?;
    let prefix = logging_element
        .child_text("TargetPrefix")?
        .ok_or_else(|| malformed_xml("LoggingEnabled needs a TargetPrefix"))?;
    if prefix.len() > LOG_PREFIX_BYTES_MAX {
        let message = format!("TargetPrefix has {} bytes, more than the {LOG_PREFIX_BYTES_MAX} allowed.", prefix.len());
        return Err(Error::new(Code::InvalidArgument, message));
    }

    let key_format = single_child(logging_element, "TargetObjectKeyFormat")?.map(parse_key_format).transpose()?;
    Ok(Some(LoggingConfig { target_bucket: target_bucket.to_owned(), prefix: prefix.to_owned(), key_format }))
}

/// Returns the child element called `name`, if any. Fails if there is more than one.
pub(super) fn single_child<'e>(parent: &'e Element, name: &'e str) -> Result<Option<&'e Element>, Error> {
    Ok(parent.child_text(name)?.and(parent.children_named(name).next()))
}

fn parse_key_format(format: &Element) -> Result<LogKeyFormat, Error> {
    format.reject_unknown_children(&["SimplePrefix", "PartitionedPrefix"])?;
    match (single_child(format, "SimplePrefix")?, single_child(format, "PartitionedPrefix")?) {
        (Some(_), None) => Ok(LogKeyFormat::Simple),
        (None, Some(partitioned)) => {
            partitioned.reject_unknown_children(&["PartitionDateSource"])?;
            match partitioned.child_text("PartitionDateSource")?.map(str::trim) {
                Some("EventTime") => Ok(LogKeyFormat::ByEventTime),
                Some("DeliveryTime") | None => Ok(LogKeyFormat::ByDeliveryTime),
                Some(_) => Err(malformed_xml("PartitionDateSource must be EventTime or DeliveryTime")),
            }
        }
        _ => Err(malformed_xml("TargetObjectKeyFormat needs either SimplePrefix or PartitionedPrefix")),
    }
}

pub(super) fn write_configuration(logging: Option<&LoggingConfig>) -> String {
    XmlWriter::document("BucketLoggingStatus", |xml| {
        let Some(LoggingConfig { target_bucket, prefix, key_format }) = logging else { return };
        xml.parent_element("LoggingEnabled", |xml| {
            xml.text("TargetBucket", target_bucket);
            xml.text("TargetPrefix", prefix);
            let Some(format) = key_format else { return };
            let write_partitioned = |xml: &mut XmlWriter, date_source| {
                xml.parent_element("PartitionedPrefix", |xml| xml.text("PartitionDateSource", date_source))
            };

            xml.parent_element("TargetObjectKeyFormat", |xml| match format {
                LogKeyFormat::Simple => xml.parent_element("SimplePrefix", |_| {}),
                LogKeyFormat::ByEventTime => write_partitioned(xml, "EventTime"),
                LogKeyFormat::ByDeliveryTime => write_partitioned(xml, "DeliveryTime"),
            });
        });
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_or_unsupported_configuration_is_rejected() {
        let long_prefix = format!("<TargetPrefix>{}</TargetPrefix>", "p".repeat(LOG_PREFIX_BYTES_MAX + 1));
        for (extra_xml, code) in [
            ("", Code::MalformedXML),
            (&long_prefix, Code::InvalidArgument),
            ("<TargetPrefix/><TargetGrants><Grant/></TargetGrants>", Code::NotImplemented),
            ("<TargetPrefix/><TargetObjectKeyFormat/>", Code::MalformedXML),
            ("<TargetPrefix/></LoggingEnabled><LoggingEnabled>", Code::MalformedXML),
        ] {
            let logging_xml = format!("<LoggingEnabled><TargetBucket>t</TargetBucket>{extra_xml}</LoggingEnabled>");
            let document = format!("<BucketLoggingStatus>{logging_xml}</BucketLoggingStatus>");
            assert_eq!(parse_configuration(document.as_bytes()).expect_err(extra_xml).code, code, "{extra_xml}");
        }
    }
}
