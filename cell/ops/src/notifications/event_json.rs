//! Formats bucket events as JSON, in the format of S3 event notifications.

use crate::{change_object::REPORTED_RESTORE_EXPIRY, etag, upload_id, version_id};
use bulkhead_cell_index::{
    date::xml_date_with_millis,
    notification::{BucketEvent, Kind, ObjectEvent},
    record::ContentHeaders,
};
use bulkhead_model::{AccountId, RequestId};
use serde_json::Value;

/// Reported as the principal and the source address if the cell made the change itself.
pub(crate) const S3_SERVICE_PRINCIPAL: &str = "s3.amazonaws.com";
/// The value of `x-amz-id-2`. It is a constant, because events do not record the node that served the request.
const HOST_ID: &str = "bulkhead";

/// Formats an event as the body of a message in a queue or topic.
pub fn to_json(event: &BucketEvent, account: AccountId, region: &str) -> String {
    let Some(object_event) = &event.object else {
        let test_event = Value::from_iter([
            ("Service", "Amazon S3"),
            ("Event", "s3:TestEvent"),
            ("Time", &xml_date_with_millis(event.time)),
            ("Bucket", &event.bucket),
            ("RequestId", &request_id(event)),
            ("HostId", HOST_ID),
        ]);

        return test_event.to_string();
    };

    let event_name = object_event.kind.name().trim_start_matches("s3:");
    records_json(event, event_name, object_json(event, object_event, &form_encoded(&object_event.key)), account, region)
}

/// Formats an event as one line of a ListenBucketNotification response. MinIO's clients expect the `s3:` prefix in the
/// event's name, and a key that is not URL-encoded.
pub(super) fn to_listener_line(
    event: &BucketEvent,
    event_name: &str,
    headers: Option<&ContentHeaders>,
    account: AccountId,
    region: &str,
) -> String {
    let mut object = match &event.object {
        Some(object_event) => object_json(event, object_event, &object_event.key),
        None => Value::from_iter([("key", "")]),
    };

    if let Some(headers) = headers {
        object["contentType"] = headers.content_type_or_default().into();
        object["userMetadata"] = metadata_json(headers);
    }
    records_json(event, event_name, object, account, region) + "\n"
}

/// Lists an object's headers as MinIO does: standard names in lower case, and the others as `X-Amz-Meta-Name`.
fn metadata_json(headers: &ContentHeaders) -> Value {
    let mut metadata = Value::from_iter([("content-type", headers.content_type_or_default())]);
    for (name, value) in [
        ("cache-control", &headers.cache_control),
        ("content-disposition", &headers.content_disposition),
        ("content-encoding", &headers.content_encoding),
        ("content-language", &headers.content_language),
    ] {
        if let Some(value) = value {
            metadata[name] = value.as_str().into();
        }
    }

    for (key, value) in headers.user_metadata() {
        let mut name = "X-Amz-Meta-".to_owned();
        for character in key.chars() {
            let starts_word = name.ends_with('-');
            name.push(if starts_word { character.to_ascii_uppercase() } else { character });
        }
        metadata[name.as_str()] = value.as_str().into();
    }

    metadata
}

fn records_json(event: &BucketEvent, event_name: &str, object: Value, account: AccountId, region: &str) -> String {
    let (principal, source_ip) = match &event.request_details {
        None => (S3_SERVICE_PRINCIPAL.to_owned(), S3_SERVICE_PRINCIPAL.to_owned()),
        Some(request_details) => {
            let principal = if request_details.principal == "anonymous" {
                "Anonymous".into()
            } else {
                format!("AWS:{}", request_details.principal)
            };
            (principal, request_details.source_ip.map(|address| address.to_string()).unwrap_or_default())
        }
    };

    let bucket = Value::from_iter([
        ("name", event.bucket.as_str().into()),
        ("ownerIdentity", Value::from_iter([("principalId", account.to_string())])),
        ("arn", format!("arn:aws:s3:::{}", event.bucket).into()),
    ]);

    let s3 = [
        ("s3SchemaVersion", "1.0".into()),
        ("configurationId", event.rule_id.as_str().into()),
        ("bucket", bucket),
        ("object", object),
    ];

    let mut record = Value::from_iter([
        ("eventVersion", "2.5".into()),
        ("eventSource", "aws:s3".into()),
        ("awsRegion", region.into()),
        ("eventTime", xml_date_with_millis(event.time).into()),
        ("eventName", event_name.into()),
        ("userIdentity", Value::from_iter([("principalId", principal)])),
        ("requestParameters", Value::from_iter([("sourceIPAddress", source_ip)])),
        (
            "responseElements",
            Value::from_iter([("x-amz-request-id", request_id(event).as_str()), ("x-amz-id-2", HOST_ID)]),
        ),
        ("s3", Value::from_iter(s3)),
    ]);

    match event.object.as_ref().and_then(|change| Some((change.kind, change.storage_class?.name()))) {
        Some((Kind::Transitioned, class)) => {
            record["lifecycleEventData"]["transitionEventData"]["destinationStorageClass"] = class.into();
        }
        Some((Kind::RestoreCompleted, class)) => {
            record["glacierEventData"]["restoreEventData"] = Value::from_iter([
                ("lifecycleRestorationExpiryTime", xml_date_with_millis(REPORTED_RESTORE_EXPIRY).as_str()),
                ("lifecycleRestoreStorageClass", class),
            ]);
        }
        _ => {}
    }

    format!(r#"{{"Records":[{record}]}}"#)
}

fn object_json(event: &BucketEvent, object_event: &ObjectEvent, key: &str) -> Value {
    let fields = [
        ("key", Value::from(key)),
        ("size", object_event.size_and_etag.map(|(len, _)| len).into()),
        ("eTag", object_event.size_and_etag.map(|(_, etag)| etag::format(&etag)).into()),
        ("versionId", object_event.version.map(version_id::format).into()),
        ("uploadId", object_event.upload_id.map(upload_id::format).into()),
        ("partNumber", object_event.part_number.into()),
        ("sequencer", format!("{:016X}", event.sequencer).into()),
    ];

    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

fn request_id(event: &BucketEvent) -> String {
    event.request_details.as_ref().map_or_else(
        || format!("{:016X}", event.sequencer),
        |request_details| RequestId(u128::from_be_bytes(request_details.request_id)).to_string(),
    )
}

/// Encodes an object key as S3 does in events: like an HTML form field, except that slashes are kept.
fn form_encoded(key: &str) -> String {
    let mut encoded = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b' ' => encoded.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"-_.*/".contains(&byte) => encoded.push(byte.into()),
            _ => encoded.extend(["%", &hex::encode_upper([byte])]),
        }
    }

    encoded
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::storage_class::StorageClass;
    use bulkhead_model::Timestamp;

    #[test]
    fn transition_reports_its_class_if_the_event_has_one() {
        for (storage_class, expected) in [(None, None), (Some(StorageClass::GlacierIr), Some("GLACIER_IR"))] {
            let change = ObjectEvent::for_version(Kind::Transitioned, "k", None);
            let event = BucketEvent {
                time: Timestamp(1_234),
                sequencer: 1,
                bucket: "b".into(),
                rule_id: "r".into(),
                request_details: None,
                object: Some(ObjectEvent { storage_class, ..change }),
            };
            let json: Value = serde_json::from_str(&to_json(&event, AccountId::PROBE, "region")).expect("JSON");

            let record = &json["Records"][0];
            let class = &record["lifecycleEventData"]["transitionEventData"]["destinationStorageClass"];
            assert_eq!(class.as_str(), expected);
            assert_eq!(record["eventTime"], "1970-01-01T00:00:01.234Z");
            assert_eq!(record["s3"]["object"].get("partNumber"), None);
        }
    }

    #[test]
    fn metadata_names_are_spelled_as_in_minio() {
        let headers = ContentHeaders {
            cache_control: Some("no-cache".into()),
            metadata_entries: vec![("taken-by".into(), "Ann".into())],
            ..ContentHeaders::default()
        };
        let expected =
            [("content-type", "binary/octet-stream"), ("cache-control", "no-cache"), ("X-Amz-Meta-Taken-By", "Ann")];

        assert_eq!(metadata_json(&headers), Value::from_iter(expected));
    }
}
