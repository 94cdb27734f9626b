//! Fuzz targets: documents of requests, and values of headers and parameters.

use super::{
    acl, bucket_encryption, complete_multipart_upload, cors, create_bucket, deduplication, delete_objects,
    fixed_settings, lifecycle, listen, locks, logging, notifications, public_access,
    read::range,
    replication,
    shared::{token, untoken},
    source_name, tags, versioning, website,
};
use crate::{
    encryption::read_context,
    error::Error,
    xml::{Element, Xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    date::{basic_date, document_date, http_date, parse_basic, parse_document, parse_http},
    encryption::BucketEncryption,
    lifecycle::{Day, Lifecycle, Subject, TransitionMinimum},
    version::Tags,
};
use bulkhead_cell_ops::{etag, range::resolve, upload_id, version_id};
use bulkhead_model::{AccountId, Timestamp};
use std::fmt::Debug;

const NOW: Timestamp = Timestamp(1_750_000_000_000);

/// Tries each kind of document.
pub fn documents(input: &[u8]) {
    comes_back(input, replication::read, replication::write);
    comes_back(input, notifications::read, notifications::write);
    comes_back(input, website::read, website::write);
    comes_back(input, logging::read, |logging| logging::write(logging.as_ref()));
    comes_back(input, encryption_of_new_bucket, bucket_encryption::write);
    comes_back(input, deduplication::read, |enabled| deduplication::write(*enabled));
    comes_back(input, cors::read, |rules| cors::write(rules));
    comes_back(input, public_access::read, |block| public_access::write(*block));
    comes_back(input, locks::configuration, |default| locks::write_configuration(*default));
    comes_back(input, |document| tags::read(document, tags::Tagged::Bucket), write_tags);
    let _ = super::restore_object::check(input);
    if let Some(rules) = comes_back(input, lifecycle::read, |rules| lifecycle::write(rules)) {
        let lifecycle = Lifecycle { revision: 1, rules, minimum: TransitionMinimum::default(), paused: [].into() };
        let subject = Subject { key: "logs/a", len: 5, tags: &[] };
        let _ = (lifecycle.expiry(&subject, NOW, Day::default()), lifecycle.marker_expiry("a", NOW, Day::default()));
        let _ = lifecycle.noncurrent_expiry(&subject, Some(3), NOW, Day::default());
    }
    if let Ok(Some(default)) = locks::configuration(input) {
        assert!(default.from(NOW).until > NOW);
    }
    if let Ok(Some(retention)) = locks::retention(input) {
        let written = locks::write_retention(retention);
        assert_eq!(locks::retention(written.as_bytes()).ok(), Some(Some(retention)), "{written}");
    }
    let _ = (locks::legal_hold(input), versioning::enabled(input));
    let _ = (fixed_settings::check_acceleration(input), fixed_settings::check_payer(input));
    let _ = acl::in_document(input, AccountId::new(AccountId::FIRST).expect("in range"));
    if let Ok(delete) = Element::parse(input, "Delete") {
        delete.all("Object").for_each(|object| drop(delete_objects::object(object)));
    }
    if let Ok(list) = Element::parse(input, "CompleteMultipartUpload") {
        list.all("Part").for_each(|part| drop(complete_multipart_upload::part(part)));
    }
    if let Ok(bucket) = Element::parse(input, "CreateBucketConfiguration") {
        let _ = create_bucket::configuration(&bucket);
    }
}

/// What a client has stated must be read in the same way once it is written.
fn comes_back<T: Debug + PartialEq>(
    input: &[u8],
    read: impl Fn(&[u8]) -> Result<T, Error>,
    write: impl Fn(&T) -> String,
) -> Option<T> {
    let stated = read(input).ok()?;
    let written = write(&stated);
    assert_eq!(read(written.as_bytes()).ok().as_ref(), Some(&stated), "{written}");
    Some(stated)
}

fn encryption_of_new_bucket(document: &[u8]) -> Result<BucketEncryption, Error> {
    let BucketChange::Encryption { default, allows_customer_keys } = bucket_encryption::read(document)? else {
        panic!("another change")
    };
    Ok(BucketEncryption {
        default: default.unwrap_or_default(),
        allows_customer_keys: allows_customer_keys == Some(true),
    })
}

fn write_tags(tags: &Tags) -> String {
    Xml::document("Tagging", |xml| xml.group("TagSet", |xml| tags::write(xml, tags)))
}

/// Takes one text, and tries it as a date, a range, an id, a token, an encryption context, the source of a copy and the query of a listener.
pub fn header_values(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Some(time) = parse_basic(text) {
        assert_eq!(parse_basic(&basic_date(time)), Some(time));
    }
    if let Some(time) = parse_http(text) {
        assert_eq!(parse_http(&http_date(time)), Some(time));
    }
    if let Some(time) = parse_document(text) {
        let written = document_date(time);
        assert_eq!(parse_document(&written).map(Timestamp::seconds), Some(time.seconds()), "{written}");
    }
    if let Some(spec) = range(text) {
        for len in [0, 1, 10, u64::MAX] {
            assert!(
                resolve(spec, len).is_ok_and(|range| range.start <= range.end && range.end <= len)
                    || resolve(spec, len).is_err()
            );
        }
    }
    if let Some(tag) = etag::parse(text) {
        assert_eq!(etag::parse(&etag::show(&tag)), Some(tag));
    }
    if let Some(version) = version_id::parse(text) {
        assert_eq!(version_id::show(version), text);
    }
    if let Ok(upload) = upload_id::parse(text) {
        assert_eq!(upload_id::show(upload), text);
    }
    if let Ok(after) = untoken(text) {
        assert_eq!(untoken(&token(&after)).ok(), Some(after));
    }
    let _ = (source_name(text), read_context(text), listen::read(&bulkhead_s3::Query::parse(text)));
}
