//! Reads, sets and deletes the lifecycle rules of a bucket.

use super::{
    shared::{bucket_settings, change_bucket, with_no_content_status},
    tags, transitions,
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    date::{parse_xml_date, xml_date},
    lifecycle::{Expiration, FilterXmlForm, LifecycleRule, NoncurrentExpiration, ObjectFilter, TransitionMinSize},
};
use bulkhead_cell_limits::{
    LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, NEWER_NONCURRENT_VERSIONS_MAX, RULE_ID_CHARACTERS_MAX,
};
use bulkhead_model::{Timestamp, headers};
use bulkhead_s3::Call;
use http::HeaderName;

/// GetBucketLifecycleConfiguration. A Bulkhead-specific header has one digit for each rule, which is 1 if the rule is
/// paused: it deletes nothing until an operator confirms it after a restore, rewind or failover.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let lifecycle = bucket_settings(cx, Call::GetBucketLifecycleConfiguration).await?.lifecycle;
    let lifecycle = lifecycle.ok_or(Code::NoSuchLifecycleConfiguration)?;
    let paused_flags: String = lifecycle
        .rules
        .iter()
        .map(|rule| if lifecycle.paused_rule_ids.contains(&rule.id) { '1' } else { '0' })
        .collect();
    Ok(Reply::xml(write(&lifecycle.rules))
        .with_header(TRANSITION_MIN_SIZE_HEADER, min_size_header_value(lifecycle.transition_min_size))
        .with_header(PAUSED_RULES_HEADER, paused_flags))
}

const PAUSED_RULES_HEADER: HeaderName = HeaderName::from_static(headers::PAUSED_RULES);

/// The header that selects the default minimum object size for transitions. The value must be stored and returned,
/// because Terraform polls until it reads back the value that it sent.
pub const TRANSITION_MIN_SIZE_HEADER: HeaderName =
    HeaderName::from_static("x-amz-transition-default-minimum-object-size");

/// Returns the value of [`TRANSITION_MIN_SIZE_HEADER`] that represents `minimum`.
pub fn min_size_header_value(minimum: TransitionMinSize) -> &'static str {
    match minimum {
        TransitionMinSize::AllClasses128K => "all_storage_classes_128K",
        TransitionMinSize::VariesByClass => "varies_by_storage_class",
    }
}

/// PutBucketLifecycleConfiguration: replaces all rules.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let rules = read(&cx.buffered_body)?;
    let transition_min_size = match cx.head.header_text("x-amz-transition-default-minimum-object-size")? {
        None => TransitionMinSize::default(),
        Some(text) => {
            let choices = [TransitionMinSize::AllClasses128K, TransitionMinSize::VariesByClass];
            let minimum = choices.into_iter().find(|minimum| min_size_header_value(*minimum) == text);
            minimum.ok_or_else(|| {
                Error::new(Code::InvalidArgument, format!("{TRANSITION_MIN_SIZE_HEADER} is invalid: {text}"))
            })?
        }
    };

    let change = BucketChange::Lifecycle { rules, transition_min_size };
    Ok(change_bucket(cx, Call::PutBucketLifecycleConfiguration, change)
        .await?
        .with_header(TRANSITION_MIN_SIZE_HEADER, min_size_header_value(transition_min_size)))
}

/// DeleteBucketLifecycle.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    let change = BucketChange::Lifecycle { rules: Vec::new(), transition_min_size: TransitionMinSize::default() };
    with_no_content_status(change_bucket(cx, Call::DeleteBucketLifecycle, change).await)
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Reads `<LifecycleConfiguration>`.
pub fn read(document: &[u8]) -> Result<Vec<LifecycleRule>, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    if document.len() > LIFECYCLE_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }

    let configuration = Element::parse(document, "LifecycleConfiguration")?;
    configuration.reject_unknown_children(&["Rule"])?;
    let rules = configuration.children_named("Rule").zip(1..).map(|(rule, number)| self::parse_rule(rule, number));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=LIFECYCLE_RULES_MAX).contains(&rules.len()) {
        return Err(malformed_xml(&format!("there must be 1 to {LIFECYCLE_RULES_MAX} rules")));
    }

    for (index, rule) in rules.iter().enumerate() {
        if rules[..index].iter().any(|other| other.id == rule.id) {
            return Err(invalid_argument("Rule ID must be unique. Found same ID for more than one rule"));
        }
    }

    Ok(rules)
}

fn invalid_argument(message: &'static str) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn parse_rule(rule: &Element, rule_number: usize) -> Result<LifecycleRule, Error> {
    rule.reject_unknown_children(&[
        "ID",
        "Prefix",
        "Filter",
        "Status",
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        transitions::TRANSITION_ELEMENT,
        transitions::NONCURRENT_TRANSITION_ELEMENT,
    ])?;

    let id =
        rule.child_text("ID")?.filter(|id| !id.is_empty()).map_or_else(|| format!("rule-{rule_number}"), str::to_owned);
    if id.chars().count() > RULE_ID_CHARACTERS_MAX {
        return Err(invalid_argument("ID length should not exceed allowed limit of 255"));
    }

    let is_enabled = match rule.child_text("Status")?.map(str::trim) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        Some(_) | None => return Err(malformed_xml("the Status of a Rule must be Enabled or Disabled")),
    };

    let parsed_rule = LifecycleRule {
        id,
        is_enabled,
        filter: parse_filter(rule)?,
        expiration: rule.children_named("Expiration").next().map(parse_expiration).transpose()?,
        noncurrent_expiration: rule
            .children_named("NoncurrentVersionExpiration")
            .next()
            .map(parse_noncurrent_expiration)
            .transpose()?,
        abort_uploads_after_days: match rule.children_named("AbortIncompleteMultipartUpload").next() {
            Some(abort) => Some(
                parse_days(abort, "DaysAfterInitiation")?
                    .ok_or_else(|| malformed_xml("DaysAfterInitiation is missing"))?,
            ),
            None => None,
        },
        transitions: transitions::parse(rule)?,
    };

    let has_delete_action = parsed_rule.expiration.is_some()
        || parsed_rule.noncurrent_expiration.is_some()
        || parsed_rule.abort_uploads_after_days.is_some();
    if !has_delete_action && parsed_rule.transitions.is_empty() {
        return Err(Error::new(Code::InvalidRequest, "At least one action needs to be specified in a rule"));
    }

    if parsed_rule.filter.has_size_or_tag_condition() && parsed_rule.abort_uploads_after_days.is_some() {
        let message = "AbortIncompleteMultipartUpload cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }

    if parsed_rule.filter.has_size_or_tag_condition()
        && parsed_rule.expiration == Some(Expiration::ExpiredDeleteMarkers)
    {
        let message = "ExpiredObjectDeleteMarker cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    Ok(parsed_rule)
}

/// Parses the text of the child element `name` as a positive number of days.
fn parse_days(element: &Element, name: &'static str) -> Result<Option<u32>, Error> {
    let Some(text) = element.child_text(name)? else { return Ok(None) };
    let days = text.trim().parse().ok().filter(|days| *days > 0 && i32::try_from(*days).is_ok());
    days.map(Some).ok_or_else(|| {
        Error::new(Code::InvalidArgument, format!("'{name}' for {} action must be a positive integer", element.name))
    })
}

fn parse_expiration(expiration: &Element) -> Result<Expiration, Error> {
    expiration.reject_unknown_children(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    let expires_delete_markers = match expiration.child_text("ExpiredObjectDeleteMarker")?.map(str::trim) {
        None => None,
        Some(text) if text.eq_ignore_ascii_case("true") => Some(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Some(false),
        Some(_) => return Err(malformed_xml("ExpiredObjectDeleteMarker must be true or false")),
    };

    match (parse_days(expiration, "Days")?, expiration.child_text("Date")?, expires_delete_markers) {
        (Some(days), None, None | Some(false)) => Ok(Expiration::Days(days)),
        (None, Some(date), None | Some(false)) => parse_midnight_date(date).map(Expiration::Date),
        (None, None, Some(true)) => Ok(Expiration::ExpiredDeleteMarkers),
        (None, None, Some(false)) => Ok(Expiration::Never),
        (_, _, _) => Err(malformed_xml("an Expiration needs one of Days, Date and ExpiredObjectDeleteMarker")),
    }
}

fn parse_noncurrent_expiration(expiration: &Element) -> Result<NoncurrentExpiration, Error> {
    expiration.reject_unknown_children(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
    let days = parse_days(expiration, "NoncurrentDays")?.ok_or_else(|| malformed_xml("NoncurrentDays is missing"))?;
    Ok(NoncurrentExpiration { days, versions_to_keep: parse_versions_to_keep(expiration)? })
}

pub(super) fn parse_versions_to_keep(action: &Element) -> Result<Option<u32>, Error> {
    let Some(text) = action.child_text("NewerNoncurrentVersions")? else { return Ok(None) };
    let versions_to_keep = text
        .trim()
        .parse()
        .ok()
        .filter(|versions_to_keep| (1..=NEWER_NONCURRENT_VERSIONS_MAX).contains(versions_to_keep));
    versions_to_keep
        .map(Some)
        .ok_or_else(|| invalid_argument("'NewerNoncurrentVersions' must be an integer from 1 to 100"))
}

pub(super) fn parse_midnight_date(date: &str) -> Result<Timestamp, Error> {
    let date = parse_xml_date(date).ok_or_else(|| malformed_xml("the Date of an action is not a valid date"))?;
    if date.0.is_multiple_of(DAY_MS) { Ok(date) } else { Err(invalid_argument("'Date' must be at midnight GMT")) }
}

pub(super) fn parse_filter(rule: &Element) -> Result<ObjectFilter, Error> {
    let filters = (rule.child_text("Prefix")?, rule.children_named("Filter").next());
    let (conditions, xml_form) = match filters {
        (Some(prefix), None) => {
            let prefix = Some(prefix.to_owned());
            return Ok(ObjectFilter { xml_form: FilterXmlForm::RulePrefix, prefix, ..ObjectFilter::default() });
        }
        (None, Some(filter)) => match filter.children_named("And").next() {
            Some(and_element) if filter.children.len() == 1 => (and_element, FilterXmlForm::And),
            Some(_) => return Err(malformed_xml("a Filter that contains And must not contain other elements")),
            None if filter.children.len() > 1 => {
                return Err(malformed_xml("multiple conditions in a Filter must be wrapped in And"));
            }
            None => (filter, FilterXmlForm::Single),
        },
        (_, _) => return Err(malformed_xml("a Rule needs either Filter or Prefix")),
    };

    conditions.reject_unknown_children(&["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"])?;
    let parse_size = |name: &str| {
        let text = conditions.child_text(name)?;
        text.map(|text| text.trim().parse().map_err(|_| malformed_xml(&format!("{name} must be a number")))).transpose()
    };

    let larger_than = parse_size("ObjectSizeGreaterThan")?;
    let smaller_than = parse_size("ObjectSizeLessThan")?;
    if larger_than.zip(smaller_than).is_some_and(|(lower_bound, upper_bound): (u64, u64)| lower_bound >= upper_bound) {
        return Err(invalid_argument("'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'"));
    }

    Ok(ObjectFilter {
        xml_form,
        prefix: conditions.child_text("Prefix")?.map(str::to_owned),
        tags: tags::validate(
            conditions.children_named("Tag").map(tags::parse_tag).collect::<Result<_, _>>()?,
            tags::TagTarget::Object,
        )?,
        larger_than,
        smaller_than,
    })
}

/// Formats the rules as XML, in the form in which the client sent them.
pub fn write(rules: &[LifecycleRule]) -> String {
    XmlWriter::document("LifecycleConfiguration", |xml| {
        rules.iter().for_each(|rule| xml.parent_element("Rule", |xml| write_rule(xml, rule)))
    })
}

fn write_rule(xml: &mut XmlWriter, rule: &LifecycleRule) {
    xml.text("ID", &rule.id);
    write_filter(xml, &rule.filter);
    xml.text("Status", if rule.is_enabled { "Enabled" } else { "Disabled" });
    transitions::write(xml, &rule.transitions);
    if let Some(expiration) = rule.expiration {
        xml.parent_element("Expiration", |xml| match expiration {
            Expiration::Days(days) => xml.value("Days", days),
            Expiration::Date(date) => xml.text("Date", &xml_date(date)),
            Expiration::ExpiredDeleteMarkers | Expiration::Never => {
                xml.value("ExpiredObjectDeleteMarker", expiration == Expiration::ExpiredDeleteMarkers);
            }
        });
    }

    if let Some(NoncurrentExpiration { days, versions_to_keep }) = rule.noncurrent_expiration {
        xml.parent_element("NoncurrentVersionExpiration", |xml| {
            xml.value("NoncurrentDays", days);
            if let Some(versions_to_keep) = versions_to_keep {
                xml.value("NewerNoncurrentVersions", versions_to_keep);
            }
        });
    }

    if let Some(days) = rule.abort_uploads_after_days {
        xml.parent_element("AbortIncompleteMultipartUpload", |xml| xml.value("DaysAfterInitiation", days));
    }
}

pub(super) fn write_filter(xml: &mut XmlWriter, filter: &ObjectFilter) {
    match filter.xml_form {
        FilterXmlForm::RulePrefix => xml.text("Prefix", filter.prefix.as_deref().unwrap_or_default()),
        FilterXmlForm::Single => xml.parent_element("Filter", |xml| write_conditions(xml, filter)),
        FilterXmlForm::And => {
            xml.parent_element("Filter", |xml| xml.parent_element("And", |xml| write_conditions(xml, filter)))
        }
    }
}

fn write_conditions(xml: &mut XmlWriter, filter: &ObjectFilter) {
    xml.optional_text("Prefix", filter.prefix.as_deref());
    tags::write(xml, &filter.tags);
    for (name, size) in [("ObjectSizeGreaterThan", filter.larger_than), ("ObjectSizeLessThan", filter.smaller_than)] {
        if let Some(size) = size {
            xml.value(name, size);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPIRATION_XML: &str = "<Expiration><Days>3</Days></Expiration>";

    fn document(rules: &[&str]) -> String {
        let rules: String = rules.iter().map(|rule| format!("<Rule>{rule}</Rule>")).collect();
        format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>")
    }

    #[test]
    fn rules_round_trip() {
        let and_filter = "<Filter><And><Prefix>a/</Prefix><Tag><Key>k</Key><Value>v</Value></Tag>\
                   <ObjectSizeGreaterThan>5</ObjectSizeGreaterThan></And></Filter>";
        for (id, filter, actions) in [
            ("all", "<Filter></Filter>", EXPIRATION_XML),
            (
                "prefix",
                "<Filter><Prefix>logs/</Prefix></Filter>",
                "<Expiration><Date>2030-01-01T00:00:00.000Z</Date></Expiration>",
            ),
            (
                "old form",
                "<Prefix>a</Prefix>",
                "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
            ),
            ("and", and_filter, EXPIRATION_XML),
            (
                "versions",
                "<Filter><Prefix></Prefix></Filter>",
                "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>\
                 </NoncurrentVersionExpiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation>\
                 </AbortIncompleteMultipartUpload>",
            ),
        ] {
            let original = format!("<ID>{id}</ID>{filter}<Status>Enabled</Status>{actions}");
            let xml = write(&read(document(&[&original]).as_bytes()).expect(id));
            assert!(xml.contains(&format!("<Rule>{original}</Rule>")), "{xml} is not {original}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected_with_s3_error_codes() {
        let rule = |rest: &str| format!("<ID>a</ID><Filter/><Status>Enabled</Status>{rest}");
        let rule_with_tag_filter =
            "<ID>a</ID><Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter><Status>Enabled</Status>";
        let abort_action = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
        for (rules, code) in [
            (vec![], Code::MalformedXML),
            (vec![rule(EXPIRATION_XML), rule(EXPIRATION_XML)], Code::InvalidArgument),
            (vec![rule("")], Code::InvalidRequest),
            (vec![rule("<Expiration><Days>0</Days></Expiration>")], Code::InvalidArgument),
            (vec![rule("<Expiration><Date>2030-01-01T10:00:00Z</Date></Expiration>")], Code::InvalidArgument),
            (
                vec![rule("<Expiration><Days>1</Days><Date>2030-01-01T00:00:00Z</Date></Expiration>")],
                Code::MalformedXML,
            ),
            (
                vec![rule("<Transition><Days>1</Days><StorageClass>STANDARD</StorageClass></Transition>")],
                Code::InvalidStorageClass,
            ),
            (vec![rule(&format!("{EXPIRATION_XML}<Prefix>a</Prefix>"))], Code::MalformedXML),
            (vec![format!("{rule_with_tag_filter}{abort_action}")], Code::InvalidRequest),
            (vec![rule(EXPIRATION_XML).replace("Enabled", "On")], Code::MalformedXML),
        ] {
            let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
            assert_eq!(read(document(&rules).as_bytes()).expect_err("refused").code, code, "{rules:?}");
        }
    }
}
