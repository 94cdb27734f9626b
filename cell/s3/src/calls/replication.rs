//! The replication configuration of a bucket, in both versions of S3's schema (V1 and V2).

use super::{
    lifecycle,
    shared::{bucket_settings, change_bucket, with_no_content_status},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    headers::parse_storage_class,
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    lifecycle::{FilterXmlForm, ObjectFilter},
    replication::{ReplicationConfig, ReplicationDestination, ReplicationRule},
    storage_class::StorageClass,
};
use bulkhead_cell_limits::{
    LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, RULE_ID_CHARACTERS_MAX, moves::REPLICATION_DESTINATIONS_MAX,
};
use bulkhead_model::names::check_bucket_name;
use bulkhead_s3::Call;
use std::collections::BTreeSet;

const BUCKET_ARN_PREFIX: &str = "arn:aws:s3:::";

/// GetBucketReplication.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let replication = bucket_settings(cx, Call::GetBucketReplication).await?.replication;
    Ok(Reply::xml(write_configuration(&replication.ok_or(Code::ReplicationConfigurationNotFoundError)?)))
}

/// PutBucketReplication: replaces all rules. The new rules apply to versions that are written from now on.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    change_bucket(
        cx,
        Call::PutBucketReplication,
        BucketChange::Replication(Some(parse_configuration(&cx.buffered_body)?)),
    )
    .await
}

/// DeleteBucketReplication.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_bucket(cx, Call::DeleteBucketReplication, BucketChange::Replication(None)).await)
}

pub(super) fn parse_configuration(document: &[u8]) -> Result<ReplicationConfig, Error> {
    if document.len() > LIFECYCLE_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }

    let configuration = Element::parse(document, "ReplicationConfiguration")?;
    configuration.reject_unknown_children(&["Role", "Rule"])?;
    let role_arn = configuration.child_text("Role")?.ok_or_else(|| malformed_xml("the Role is missing"))?.to_owned();
    let rules = configuration.children_named("Rule").zip(1..).map(|(rule, number)| self::parse_rule(rule, number));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=LIFECYCLE_RULES_MAX).contains(&rules.len()) {
        return Err(malformed_xml(&format!("there must be 1 to {LIFECYCLE_RULES_MAX} rules")));
    }

    let destinations: BTreeSet<_> = rules.iter().map(|rule| &rule.destination.bucket).collect();
    if destinations.len() > REPLICATION_DESTINATIONS_MAX {
        return Err(invalid_request(&format!(
            "The rules can specify at most {REPLICATION_DESTINATIONS_MAX} destination buckets."
        )));
    }
    for (index, rule) in rules.iter().enumerate() {
        rules[..index].iter().try_for_each(|other| check_rules_compatible(rule, other))?;
    }
    Ok(ReplicationConfig { role_arn, rules })
}

fn invalid_request(message: &str) -> Error {
    Error::new(Code::InvalidRequest, message.to_owned())
}

fn is_v1_rule(rule: &ReplicationRule) -> bool {
    rule.filter.xml_form == FilterXmlForm::RulePrefix
}

fn check_rules_compatible(rule: &ReplicationRule, other: &ReplicationRule) -> Result<(), Error> {
    let [rule_prefix, other_prefix] = [rule, other].map(|rule| rule.filter.prefix.as_deref().unwrap_or_default());
    match (is_v1_rule(rule), is_v1_rule(other)) {
        _ if rule.id == other.id => Err(Error::new(Code::InvalidArgument, "Rule Id must be unique")),
        (true, false) | (false, true) => Err(invalid_request("If any rule has a Filter, all rules must have one.")),
        (true, true) if rule.destination.bucket != other.destination.bucket => {
            Err(invalid_request("Rules without a Filter must all have the same destination bucket."))
        }
        (true, true) if rule_prefix.starts_with(other_prefix) || other_prefix.starts_with(rule_prefix) => {
            Err(invalid_request(&format!("Found overlapping prefixes '{rule_prefix}' and '{other_prefix}'")))
        }
        (false, false) if rule.priority == other.priority => Err(invalid_request("Found duplicate priority.")),
        (true, true) | (false, false) => Ok(()),
    }
}

/// Whether the element's `Status` is `Enabled`.
fn is_enabled(element: &Element) -> Result<bool, Error> {
    match element.child_text("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        Some(_) | None => Err(malformed_xml(&format!("the Status of {} must be Enabled or Disabled", element.name))),
    }
}

/// Returns whether the child element `name` is enabled, or `None` if there is no such child.
fn is_child_enabled(parent: Option<&Element>, name: &str) -> Result<Option<bool>, Error> {
    parent.and_then(|parent| parent.children_named(name).next()).map(is_enabled).transpose()
}

fn not_implemented(feature: &str) -> Error {
    Error::new(Code::NotImplemented, format!("{feature} is not implemented."))
}

fn parse_rule(rule: &Element, number: usize) -> Result<ReplicationRule, Error> {
    const DELETE_MARKER_REPLICATION: &str = "DeleteMarkerReplication";
    const SOURCE_SELECTION_CRITERIA: &str = "SourceSelectionCriteria";
    const EXISTING_OBJECT_REPLICATION: &str = "ExistingObjectReplication";
    rule.reject_unknown_children(&[
        "ID",
        "Priority",
        "Prefix",
        "Filter",
        "Status",
        "Destination",
        DELETE_MARKER_REPLICATION,
        SOURCE_SELECTION_CRITERIA,
        EXISTING_OBJECT_REPLICATION,
    ])?;

    let id = rule.child_text("ID")?.filter(|id| !id.is_empty()).map_or_else(|| format!("rule-{number}"), str::to_owned);
    if id.chars().count() > RULE_ID_CHARACTERS_MAX {
        return Err(Error::new(Code::InvalidArgument, "ID length should not exceed allowed limit of 255"));
    }

    let criteria = rule.children_named(SOURCE_SELECTION_CRITERIA).next();
    criteria.map_or(Ok(()), |criteria| {
        criteria.reject_unknown_children(&["SseKmsEncryptedObjects", "ReplicaModifications"])
    })?;
    let is_explicitly_disabled = |parent, name| match is_child_enabled(parent, name)? {
        Some(true) => Err(not_implemented(name)),
        setting => Ok(setting.is_some()),
    };

    let parse_priority =
        |text: &str| text.trim().parse().map_err(|_| malformed_xml("Priority must be a non-negative integer"));
    let parsed_rule = ReplicationRule {
        id,
        priority: rule.child_text("Priority")?.map(parse_priority).transpose()?,
        is_enabled: is_enabled(rule)?,
        // Terraform omits the prefix of a V1 rule if it is empty.
        filter: match rule.children_named("Prefix").chain(rule.children_named("Filter")).next() {
            Some(_) => lifecycle::parse_filter(rule)?,
            None => ObjectFilter {
                xml_form: FilterXmlForm::RulePrefix,
                prefix: Some(String::new()),
                ..ObjectFilter::default()
            },
        },
        replicates_delete_markers: is_child_enabled(Some(rule), DELETE_MARKER_REPLICATION)?,
        replicates_kms_objects: is_child_enabled(criteria, "SseKmsEncryptedObjects")?,
        explicitly_disabled_options: (
            is_explicitly_disabled(criteria, "ReplicaModifications")?,
            is_explicitly_disabled(Some(rule), EXISTING_OBJECT_REPLICATION)?,
        ),
        destination: parse_destination(
            rule.children_named("Destination").next().ok_or_else(|| malformed_xml("a Rule needs a Destination"))?,
        )?,
    };

    let is_v1 = is_v1_rule(&parsed_rule);
    let has_replica_kms_key = parsed_rule.destination.kms_key.is_some();
    Err(match parsed_rule.replicates_delete_markers {
        _ if parsed_rule.filter.larger_than.or(parsed_rule.filter.smaller_than).is_some() => {
            malformed_xml("a replication Filter cannot specify object sizes")
        }
        Some(_) if is_v1 => invalid_request("DeleteMarkerReplication cannot be used in a rule without a Filter."),
        None if !is_v1 => invalid_request("DeleteMarkerReplication must be specified in a rule with a Filter."),
        Some(true) if !parsed_rule.filter.tags.is_empty() => {
            invalid_request("Delete marker replication is not supported if any Tag filter is specified.")
        }
        _ if has_replica_kms_key != (parsed_rule.replicates_kms_objects == Some(true)) => {
            invalid_request("ReplicaKmsKeyID must be specified if, and only if, SseKmsEncryptedObjects is enabled.")
        }
        Some(_) | None => return Ok(parsed_rule),
    })
}

fn parse_destination(destination: &Element) -> Result<ReplicationDestination, Error> {
    const ACCESS_CONTROL_TRANSLATION: &str = "AccessControlTranslation";
    const ENCRYPTION: &str = "EncryptionConfiguration";
    if let Some(name) =
        ["ReplicationTime", "Metrics"].into_iter().find(|name| destination.children_named(name).next().is_some())
    {
        return Err(not_implemented(name));
    }

    destination.reject_unknown_children(&[
        "Bucket",
        "Account",
        "StorageClass",
        ACCESS_CONTROL_TRANSLATION,
        ENCRYPTION,
    ])?;
    let invalid_argument = |reason: &'static str| Error::new(Code::InvalidArgument, reason);
    let bucket = destination.child_text("Bucket")?.and_then(|arn| arn.strip_prefix(BUCKET_ARN_PREFIX));
    let bucket = bucket.filter(|name| check_bucket_name(name).is_ok());
    let parse_account = |text: &str| {
        text.parse().map_err(|_| invalid_argument("The Account of a Destination must have twelve digits."))
    };
    let class = destination.child_text("StorageClass")?.map(parse_storage_class).transpose()?;
    let grandchild_text =
        |name, field| destination.children_named(name).next().map_or(Ok(None), |child| child.child_text(field));
    let owner = grandchild_text(ACCESS_CONTROL_TRANSLATION, "Owner")?;
    if owner.is_some_and(|owner| owner != "Destination") {
        return Err(malformed_xml("the Owner of an AccessControlTranslation must be Destination"));
    }

    Ok(ReplicationDestination {
        bucket: bucket
            .ok_or_else(|| invalid_argument("The Bucket of a Destination must be arn:aws:s3:::NAME."))?
            .to_owned(),
        expected_owner: destination.child_text("Account")?.map(parse_account).transpose()?,
        kms_key: grandchild_text(ENCRYPTION, "ReplicaKmsKeyID")?.map(str::to_owned),
        storage_class: class,
        overrides_owner: owner.is_some(),
    })
}

/// Writes the configuration in the form in which the client sent it.
pub(super) fn write_configuration(replication: &ReplicationConfig) -> String {
    XmlWriter::document("ReplicationConfiguration", |xml| {
        xml.text("Role", &replication.role_arn);
        replication.rules.iter().for_each(|rule| xml.parent_element("Rule", |xml| write_rule(xml, rule)));
    })
}

fn write_rule(xml: &mut XmlWriter, rule: &ReplicationRule) {
    let write_status =
        |xml: &mut XmlWriter, is_enabled| xml.text("Status", if is_enabled { "Enabled" } else { "Disabled" });
    let write_status_element = |xml: &mut XmlWriter, name, setting: Option<bool>| {
        setting.into_iter().for_each(|is_enabled| xml.parent_element(name, |xml| write_status(xml, is_enabled)));
    };
    xml.text("ID", &rule.id);
    rule.priority.into_iter().for_each(|priority| xml.value("Priority", priority));
    lifecycle::write_filter(xml, &rule.filter);
    write_status(xml, rule.is_enabled);
    write_status_element(xml, "DeleteMarkerReplication", rule.replicates_delete_markers);
    write_status_element(xml, "ExistingObjectReplication", rule.explicitly_disabled_options.1.then_some(false));

    if rule.replicates_kms_objects.is_some() || rule.explicitly_disabled_options.0 {
        xml.parent_element("SourceSelectionCriteria", |xml| {
            write_status_element(xml, "SseKmsEncryptedObjects", rule.replicates_kms_objects);
            write_status_element(xml, "ReplicaModifications", rule.explicitly_disabled_options.0.then_some(false));
        });
    }

    let ReplicationDestination { bucket, expected_owner, kms_key, storage_class: class, overrides_owner } =
        &rule.destination;
    xml.parent_element("Destination", |xml| {
        xml.text("Bucket", &format!("{BUCKET_ARN_PREFIX}{bucket}"));
        expected_owner.iter().for_each(|account| xml.value("Account", account));
        xml.optional_text("StorageClass", class.map(StorageClass::name));
        if *overrides_owner {
            xml.parent_element("AccessControlTranslation", |xml| xml.text("Owner", "Destination"));
        }
        kms_key
            .iter()
            .for_each(|key| xml.parent_element("EncryptionConfiguration", |xml| xml.text("ReplicaKmsKeyID", key)));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{lifecycle::FilterInput, replication::ReplicationCandidate};

    const DELETE_MARKERS_ENABLED: &str = "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
    const DELETE_MARKERS_DISABLED: &str =
        "<DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication>";
    const TAG_FILTER: &str = "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>";

    /// Parses a configuration built from pairs of rule XML and destination bucket.
    fn parse_rules(rules: &[(&str, &str)]) -> Result<ReplicationConfig, Error> {
        let rule_xml = |(fields, destination): &(&str, &str)| {
            format!(
                "<Rule><Status>Enabled</Status>{fields}<Destination><Bucket>{BUCKET_ARN_PREFIX}{destination}</Bucket></Destination></Rule>"
            )
        };
        let rules_xml: String = rules.iter().map(rule_xml).collect();
        parse_configuration(
            format!("<ReplicationConfiguration><Role>r</Role>{rules_xml}</ReplicationConfiguration>").as_bytes(),
        )
    }

    #[test]
    fn highest_priority_rule_applies_per_destination() {
        let catch_all_rule = format!("<Priority>1</Priority><Filter/>{DELETE_MARKERS_ENABLED}");
        let logs_rule =
            format!("<Priority>3</Priority><Filter><Prefix>logs/</Prefix></Filter>{DELETE_MARKERS_DISABLED}");
        let tagged_rule = format!("<Priority>2</Priority>{TAG_FILTER}{DELETE_MARKERS_DISABLED}");
        let configuration =
            parse_rules(&[(&catch_all_rule, "one"), (&logs_rule, "one"), (&tagged_rule, "two")]).expect("valid");
        assert_eq!(
            parse_configuration(write_configuration(&configuration).as_bytes()).ok().as_ref(),
            Some(&configuration)
        );

        let destinations_for = |candidate| {
            configuration
                .destinations(candidate)
                .iter()
                .map(|destination| destination.bucket.clone())
                .collect::<Vec<_>>()
                .join(" ")
        };

        let object = |tags, uses_kms_key| ReplicationCandidate::Object {
            filter_input: FilterInput { key: "logs/a", len: 1, tags },
            uses_kms_key,
        };

        let tags = [("k".to_owned(), "v".to_owned())];
        assert_eq!(
            [
                destinations_for(object(&[], false)),
                destinations_for(object(&tags, false)),
                destinations_for(object(&tags, true))
            ],
            ["one", "one two", ""]
        );

        assert_eq!(
            [
                destinations_for(ReplicationCandidate::DeleteMarker { key: "a" }),
                destinations_for(ReplicationCandidate::DeleteMarker { key: "logs/a" })
            ],
            ["one", ""]
        );
    }

    #[test]
    fn invalid_or_unsupported_rules_are_rejected() {
        let v2_rule = format!("<Filter/>{DELETE_MARKERS_DISABLED}");
        let existing_objects_xml = "<ExistingObjectReplication><Status>Enabled</Status></ExistingObjectReplication>";
        let kms_xml = "<SourceSelectionCriteria><SseKmsEncryptedObjects><Status>Enabled</Status></SseKmsEncryptedObjects></SourceSelectionCriteria>";
        for (rule_specs, code) in [
            (&[("<Filter/>", "one")][..], Code::InvalidRequest),
            (&[(&format!("<Prefix/>{DELETE_MARKERS_ENABLED}"), "one")], Code::InvalidRequest),
            (&[(&format!("{TAG_FILTER}{DELETE_MARKERS_ENABLED}"), "one")], Code::InvalidRequest),
            (&[(&format!("{v2_rule}{kms_xml}"), "one")], Code::InvalidRequest),
            (&[(&v2_rule, "one"), (&v2_rule, "two")], Code::InvalidRequest),
            (&[("<Prefix>a</Prefix>", "one"), ("<Prefix>ab</Prefix>", "one")], Code::InvalidRequest),
            (&[(&format!("{v2_rule}{existing_objects_xml}"), "one")], Code::NotImplemented),
            (&[(&v2_rule, "NO")], Code::InvalidArgument),
            (&[], Code::MalformedXML),
        ] {
            assert_eq!(parse_rules(rule_specs).expect_err("refused").code, code, "{rule_specs:?}");
        }
    }
}
