//! Fuzz targets for the XML documents of requests, and for the values of headers and parameters.

use super::{
    acl, bucket_encryption, complete_multipart_upload, cors, create_bucket, deduplication, delete_objects,
    fixed_settings, lifecycle, listen, locks, logging, notifications,
    object_reads::parse_range,
    parse_copy_source_header, public_access, quota, replication,
    shared::{decode_continuation_token, encode_continuation_token},
    tags, versioning, website,
};
use crate::{
    encryption::parse_encryption_context,
    error::Error,
    xml::{Element, XmlWriter},
};
use bulkhead_cell_index::{
    command::BucketChange,
    date::{amz_date, http_date, parse_amz_date, parse_http_date, parse_xml_date, xml_date},
    encryption::BucketEncryption,
    lifecycle::{DayLength, FilterInput, Lifecycle, TransitionMinSize},
    version::Tags,
};
use bulkhead_cell_ops::{etag, range::resolve, upload_id, version_id};
use bulkhead_model::{AccountId, Timestamp};
use std::fmt::Debug;

const NOW: Timestamp = Timestamp(1_750_000_000_000);

/// Parses the input as each kind of XML document.
pub fn fuzz_xml_documents(input: &[u8]) {
    assert_round_trip(input, replication::parse_configuration, replication::write_configuration);
    for has_lowercase_names in [false, true] {
        assert_round_trip(input, notifications::parse_configuration, |rules| {
            notifications::write_configuration(rules, has_lowercase_names)
        });
    }
    assert_round_trip(input, website::parse_configuration, website::write_configuration);
    assert_round_trip(input, logging::parse_configuration, |logging| logging::write_configuration(logging.as_ref()));
    assert_round_trip(input, parse_bucket_encryption, bucket_encryption::write);
    assert_round_trip(input, deduplication::read, |enabled| deduplication::write(*enabled));
    assert_round_trip(input, quota::read, |bucket_quota| quota::write(*bucket_quota));
    assert_round_trip(input, cors::read, |rules| cors::write(rules));
    assert_round_trip(input, public_access::parse_configuration, |public_access_block| {
        public_access::write_configuration(*public_access_block)
    });
    assert_round_trip(input, locks::parse_configuration, |default_retention| {
        locks::write_configuration(*default_retention)
    });
    assert_round_trip(input, |document| tags::parse_document(document, tags::TagTarget::Bucket), write_tags);

    let _ = super::restore_object::validate_request(input);
    if let Some(rules) = assert_round_trip(input, lifecycle::read, |rules| lifecycle::write(rules)) {
        let lifecycle = Lifecycle {
            revision: 1,
            rules,
            transition_min_size: TransitionMinSize::default(),
            paused_rule_ids: [].into(),
        };
        let filter_input = FilterInput { key: "logs/a", len: 5, tags: &[] };
        let _ = (
            lifecycle.current_version_expiry(&filter_input, NOW, DayLength::default()),
            lifecycle.delete_marker_expiry("a", NOW, DayLength::default()),
        );
        let _ = lifecycle.noncurrent_expiry(&filter_input, Some(3), NOW, DayLength::default());
    }

    if let Ok(Some(default_retention)) = locks::parse_configuration(input) {
        assert!(default_retention.starting_at(NOW).until > NOW);
    }

    if let Ok(Some(retention)) = locks::parse_retention(input) {
        let text = locks::write_retention(retention);
        assert_eq!(locks::parse_retention(text.as_bytes()).ok(), Some(Some(retention)), "{text}");
    }

    let _ = (locks::parse_legal_hold(input), versioning::parse_enabled(input));
    let _ = (fixed_settings::require_acceleration_suspended(input), fixed_settings::require_bucket_owner_pays(input));
    let _ = acl::grants_from_document(input, AccountId::new(AccountId::FIRST).expect("in range"));
    if let Ok(delete_element) = Element::parse(input, "Delete") {
        delete_element.children_named("Object").for_each(|object| drop(delete_objects::parse_object(object)));
    }
    if let Ok(part_list) = Element::parse(input, "CompleteMultipartUpload") {
        part_list.children_named("Part").for_each(|part| drop(complete_multipart_upload::parse_part(part)));
    }
    if let Ok(configuration) = Element::parse(input, "CreateBucketConfiguration") {
        let _ = create_bucket::parse_configuration(&configuration);
    }
}

/// Parses the input and, if it is valid, asserts that writing the value and parsing it again gives the same value.
/// Returns that value.
fn assert_round_trip<T: Debug + PartialEq>(
    input: &[u8],
    read: impl Fn(&[u8]) -> Result<T, Error>,
    write: impl Fn(&T) -> String,
) -> Option<T> {
    let value = read(input).ok()?;
    let text = write(&value);
    assert_eq!(read(text.as_bytes()).ok().as_ref(), Some(&value), "{text}");
    Some(value)
}

fn parse_bucket_encryption(document: &[u8]) -> Result<BucketEncryption, Error> {
    let BucketChange::Encryption { default, allows_customer_keys } = bucket_encryption::read(document)? else {
        panic!("expected an encryption change")
    };
    Ok(BucketEncryption {
        default_encryption: default.unwrap_or_default(),
        allows_customer_keys: allows_customer_keys == Some(true),
    })
}

fn write_tags(tags: &Tags) -> String {
    XmlWriter::document("Tagging", |xml| xml.parent_element("TagSet", |xml| tags::write(xml, tags)))
}

/// Parses the input as a date, a range, an ETag, a version id, an upload id, a continuation token, an encryption
/// context, a copy source and a ListenBucketNotification query.
pub fn fuzz_header_and_query_values(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Some(time) = parse_amz_date(text) {
        assert_eq!(parse_amz_date(&amz_date(time)), Some(time));
    }
    if let Some(time) = parse_http_date(text) {
        assert_eq!(parse_http_date(&http_date(time)), Some(time));
    }

    if let Some(time) = parse_xml_date(text) {
        let text = xml_date(time);
        assert_eq!(parse_xml_date(&text).map(Timestamp::unix_seconds), Some(time.unix_seconds()), "{text}");
    }

    if let Some(spec) = parse_range(text) {
        for len in [0, 1, 10, u64::MAX] {
            assert!(
                resolve(spec, len).is_ok_and(|range| range.start <= range.end && range.end <= len)
                    || resolve(spec, len).is_err()
            );
        }
    }

    if let Some(parsed_etag) = etag::parse(text) {
        assert_eq!(etag::parse(&etag::format(&parsed_etag)), Some(parsed_etag));
    }
    if let Some(version) = version_id::parse(text) {
        assert_eq!(version_id::format(version), text);
    }
    if let Ok(upload_id) = upload_id::parse(text) {
        assert_eq!(upload_id::format(upload_id), text);
    }
    if let Ok(last_key) = decode_continuation_token(text) {
        assert_eq!(decode_continuation_token(&encode_continuation_token(&last_key)).ok(), Some(last_key));
    }

    let _ = (
        parse_copy_source_header(text),
        parse_encryption_context(text),
        listen::parse_query(&bulkhead_s3::Query::parse(text)),
    );
}
