//! The lifecycle rules of a bucket.

use super::{
    shared::{bucket_settings, change_bucket, no_content},
    tags, transitions,
};
use crate::{
    context::Context,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::BucketChange,
    date::{document_date, parse_document},
    lifecycle::{Expiration, Filter, FilterForm, NoncurrentExpiration, Rule, TransitionMinimum},
};
use bulkhead_cell_limits::{LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, NEWER_VERSIONS_MAX, RULE_ID_CHARACTERS_MAX};
use bulkhead_model::{Timestamp, headers};
use bulkhead_s3::Call;
use http::HeaderName;

/// GetBucketLifecycleConfiguration.
pub async fn get(cx: &mut Context) -> Result<Reply, Error> {
    let lifecycle = bucket_settings(cx, Call::GetBucketLifecycleConfiguration).await?.lifecycle;
    let lifecycle = lifecycle.ok_or(Code::NoSuchLifecycleConfiguration)?;
    let paused_flags: String =
        lifecycle.rules.iter().map(|rule| if lifecycle.paused.contains(&rule.id) { '1' } else { '0' }).collect();
    Ok(Reply::document(write(&lifecycle.rules))
        .with_header(MINIMUM_SIZE_HEADER, minimum_size_name(lifecycle.transition_minimum))
        .with_header(PAUSED_RULES_HEADER, paused_flags))
}

const PAUSED_RULES_HEADER: HeaderName = HeaderName::from_static(headers::PAUSED_RULES);

/// The header that selects the default minimum object size for transitions. The value must be stored and returned,
/// because Terraform polls until it reads back the value that it sent.
pub const MINIMUM_SIZE_HEADER: HeaderName = HeaderName::from_static("x-amz-transition-default-minimum-object-size");

/// Returns the value of [`MINIMUM_SIZE_HEADER`] that represents `minimum`.
pub fn minimum_size_name(minimum: TransitionMinimum) -> &'static str {
    match minimum {
        TransitionMinimum::All128K => "all_storage_classes_128K",
        TransitionMinimum::VariesByClass => "varies_by_storage_class",
    }
}

/// PutBucketLifecycleConfiguration: replaces all rules.
pub async fn put(cx: &mut Context) -> Result<Reply, Error> {
    let rules = read(&cx.document)?;
    let minimum = match cx.head.text("x-amz-transition-default-minimum-object-size")? {
        None => TransitionMinimum::default(),
        Some(text) => {
            let minimums = [TransitionMinimum::All128K, TransitionMinimum::VariesByClass];
            let minimum = minimums.into_iter().find(|minimum| minimum_size_name(*minimum) == text);
            minimum
                .ok_or_else(|| Error::new(Code::InvalidArgument, format!("{MINIMUM_SIZE_HEADER} is invalid: {text}")))?
        }
    };

    let change = BucketChange::Lifecycle { rules, minimum };
    Ok(change_bucket(cx, Call::PutBucketLifecycleConfiguration, change)
        .await?
        .with_header(MINIMUM_SIZE_HEADER, minimum_size_name(minimum)))
}

/// DeleteBucketLifecycle.
pub async fn delete(cx: &mut Context) -> Result<Reply, Error> {
    let change = BucketChange::Lifecycle { rules: Vec::new(), minimum: TransitionMinimum::default() };
    no_content(change_bucket(cx, Call::DeleteBucketLifecycle, change).await)
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Reads `<LifecycleConfiguration>`.
pub fn read(document: &[u8]) -> Result<Vec<Rule>, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    if document.len() > LIFECYCLE_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }

    let configuration = Element::parse(document, "LifecycleConfiguration")?;
    configuration.allow_only(&["Rule"])?;
    let rules = configuration.children_named("Rule").zip(1..).map(|(rule, number)| self::parse_rule(rule, number));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=LIFECYCLE_RULES_MAX).contains(&rules.len()) {
        return Err(malformed(&format!("there must be 1 to {LIFECYCLE_RULES_MAX} rules")));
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

fn parse_rule(rule: &Element, number: usize) -> Result<Rule, Error> {
    rule.allow_only(&[
        "ID",
        "Prefix",
        "Filter",
        "Status",
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        transitions::CURRENT_ELEMENT,
        transitions::NONCURRENT_ELEMENT,
    ])?;

    let id = rule.get("ID")?.filter(|id| !id.is_empty()).map_or_else(|| format!("rule-{number}"), str::to_owned);
    if id.chars().count() > RULE_ID_CHARACTERS_MAX {
        return Err(invalid_argument("ID length should not exceed allowed limit of 255"));
    }

    let is_enabled = match rule.get("Status")?.map(str::trim) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        Some(_) | None => return Err(malformed("the Status of a Rule must be Enabled or Disabled")),
    };

    let parsed_rule = Rule {
        id,
        is_enabled,
        filter: parse_filter(rule)?,
        expiration: rule.children_named("Expiration").next().map(parse_expiration).transpose()?,
        noncurrent: rule
            .children_named("NoncurrentVersionExpiration")
            .next()
            .map(parse_noncurrent_expiration)
            .transpose()?,
        abort_uploads_days: match rule.children_named("AbortIncompleteMultipartUpload").next() {
            Some(abort) => Some(
                parse_days(abort, "DaysAfterInitiation")?.ok_or_else(|| malformed("DaysAfterInitiation is missing"))?,
            ),
            None => None,
        },
        transitions: transitions::read(rule)?,
    };

    let has_delete_action = parsed_rule.expiration.is_some()
        || parsed_rule.noncurrent.is_some()
        || parsed_rule.abort_uploads_days.is_some();
    if !has_delete_action && parsed_rule.transitions.is_empty() {
        return Err(Error::new(Code::InvalidRequest, "At least one action needs to be specified in a rule"));
    }

    if parsed_rule.filter.tests_size_or_tags() && parsed_rule.abort_uploads_days.is_some() {
        let message = "AbortIncompleteMultipartUpload cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }

    if parsed_rule.filter.tests_size_or_tags() && parsed_rule.expiration == Some(Expiration::ExpiredDeleteMarkers) {
        let message = "ExpiredObjectDeleteMarker cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    Ok(parsed_rule)
}

/// Parses a positive number of days.
fn parse_days(element: &Element, name: &'static str) -> Result<Option<u32>, Error> {
    let Some(text) = element.get(name)? else { return Ok(None) };
    let days = text.trim().parse().ok().filter(|days| *days > 0 && i32::try_from(*days).is_ok());
    days.map(Some).ok_or_else(|| {
        Error::new(Code::InvalidArgument, format!("'{name}' for {} action must be a positive integer", element.name))
    })
}

fn parse_expiration(expiration: &Element) -> Result<Expiration, Error> {
    expiration.allow_only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    let expires_markers = match expiration.get("ExpiredObjectDeleteMarker")?.map(str::trim) {
        None => None,
        Some(text) if text.eq_ignore_ascii_case("true") => Some(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Some(false),
        Some(_) => return Err(malformed("ExpiredObjectDeleteMarker must be true or false")),
    };

    match (parse_days(expiration, "Days")?, expiration.get("Date")?, expires_markers) {
        (Some(days), None, None | Some(false)) => Ok(Expiration::Days(days)),
        (None, Some(date), None | Some(false)) => parse_midnight_date(date).map(Expiration::Date),
        (None, None, Some(true)) => Ok(Expiration::ExpiredDeleteMarkers),
        (None, None, Some(false)) => Ok(Expiration::Never),
        (_, _, _) => Err(malformed("an Expiration needs one of Days, Date and ExpiredObjectDeleteMarker")),
    }
}

fn parse_noncurrent_expiration(expiration: &Element) -> Result<NoncurrentExpiration, Error> {
    expiration.allow_only(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
    let days = parse_days(expiration, "NoncurrentDays")?.ok_or_else(|| malformed("NoncurrentDays is missing"))?;
    Ok(NoncurrentExpiration { days, keep: parse_newer_versions(expiration)? })
}

pub(super) fn parse_newer_versions(action: &Element) -> Result<Option<u32>, Error> {
    let Some(text) = action.get("NewerNoncurrentVersions")? else { return Ok(None) };
    let versions_to_keep =
        text.trim().parse().ok().filter(|versions_to_keep| (1..=NEWER_VERSIONS_MAX).contains(versions_to_keep));
    versions_to_keep
        .map(Some)
        .ok_or_else(|| invalid_argument("'NewerNoncurrentVersions' must be an integer from 1 to 100"))
}

pub(super) fn parse_midnight_date(date: &str) -> Result<Timestamp, Error> {
    let date = parse_document(date).ok_or_else(|| malformed("the Date of an action is not a valid date"))?;
    if date.0.is_multiple_of(DAY_MS) { Ok(date) } else { Err(invalid_argument("'Date' must be at midnight GMT")) }
}

pub(super) fn parse_filter(rule: &Element) -> Result<Filter, Error> {
    let filters = (rule.get("Prefix")?, rule.children_named("Filter").next());
    let (conditions, form) = match filters {
        (Some(prefix), None) => {
            let prefix = Some(prefix.to_owned());
            return Ok(Filter { form: FilterForm::RulePrefix, prefix, ..Filter::default() });
        }
        (None, Some(filter)) => match filter.children_named("And").next() {
            Some(and_element) if filter.children.len() == 1 => (and_element, FilterForm::And),
            Some(_) => return Err(malformed("a Filter that contains And must not contain other elements")),
            None if filter.children.len() > 1 => {
                return Err(malformed("multiple conditions in a Filter must be wrapped in And"));
            }
            None => (filter, FilterForm::Single),
        },
        (_, _) => return Err(malformed("a Rule needs either Filter or Prefix")),
    };

    conditions.allow_only(&["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"])?;
    let parse_size = |name: &str| {
        let text = conditions.get(name)?;
        text.map(|text| text.trim().parse().map_err(|_| malformed(&format!("{name} must be a number")))).transpose()
    };

    let larger_than = parse_size("ObjectSizeGreaterThan")?;
    let smaller_than = parse_size("ObjectSizeLessThan")?;
    if larger_than.zip(smaller_than).is_some_and(|(larger, smaller): (u64, u64)| larger >= smaller) {
        return Err(invalid_argument("'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'"));
    }

    Ok(Filter {
        form,
        prefix: conditions.get("Prefix")?.map(str::to_owned),
        tags: tags::check(
            conditions.children_named("Tag").map(tags::parse_tag).collect::<Result<_, _>>()?,
            tags::TagTarget::Object,
        )?,
        larger_than,
        smaller_than,
    })
}

/// Writes the rules in the form in which the client sent them.
pub fn write(rules: &[Rule]) -> String {
    Xml::document("LifecycleConfiguration", |xml| {
        rules.iter().for_each(|rule| xml.group("Rule", |xml| write_rule(xml, rule)))
    })
}

fn write_rule(xml: &mut Xml, rule: &Rule) {
    xml.text("ID", &rule.id);
    write_filter(xml, &rule.filter);
    xml.text("Status", if rule.is_enabled { "Enabled" } else { "Disabled" });
    transitions::write(xml, &rule.transitions);
    if let Some(expiration) = rule.expiration {
        xml.group("Expiration", |xml| match expiration {
            Expiration::Days(days) => xml.value("Days", days),
            Expiration::Date(date) => xml.text("Date", &document_date(date)),
            Expiration::ExpiredDeleteMarkers | Expiration::Never => {
                xml.value("ExpiredObjectDeleteMarker", expiration == Expiration::ExpiredDeleteMarkers);
            }
        });
    }

    if let Some(NoncurrentExpiration { days, keep }) = rule.noncurrent {
        xml.group("NoncurrentVersionExpiration", |xml| {
            xml.value("NoncurrentDays", days);
            if let Some(keep) = keep {
                xml.value("NewerNoncurrentVersions", keep);
            }
        });
    }

    if let Some(days) = rule.abort_uploads_days {
        xml.group("AbortIncompleteMultipartUpload", |xml| xml.value("DaysAfterInitiation", days));
    }
}

pub(super) fn write_filter(xml: &mut Xml, filter: &Filter) {
    match filter.form {
        FilterForm::RulePrefix => xml.text("Prefix", filter.prefix.as_deref().unwrap_or_default()),
        FilterForm::Single => xml.group("Filter", |xml| write_conditions(xml, filter)),
        FilterForm::And => xml.group("Filter", |xml| xml.group("And", |xml| write_conditions(xml, filter))),
    }
}

fn write_conditions(xml: &mut Xml, filter: &Filter) {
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
