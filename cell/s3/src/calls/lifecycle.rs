//! The lifecycle rules of a bucket.

use super::{
    shared::{bucket_settings, change_bucket, no_content},
    tags, transitions,
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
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
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let lifecycle = bucket_settings(cx, Call::GetBucketLifecycleConfiguration).await?.lifecycle;
    let lifecycle = lifecycle.ok_or(Code::NoSuchLifecycleConfiguration)?;
    let paused: String =
        lifecycle.rules.iter().map(|rule| if lifecycle.paused.contains(&rule.id) { '1' } else { '0' }).collect();
    Ok(Answer::document(write(&lifecycle.rules)).with(MINIMUM, minimum_name(lifecycle.minimum)).with(PAUSED, paused))
}

const PAUSED: HeaderName = HeaderName::from_static(headers::PAUSED_RULES);

/// The smallest size of objects that transitions move. Terraform waits until a bucket has the value that it sent.
pub const MINIMUM: HeaderName = HeaderName::from_static("x-amz-transition-default-minimum-object-size");

/// The name of a minimum in that header.
pub fn minimum_name(minimum: TransitionMinimum) -> &'static str {
    match minimum {
        TransitionMinimum::All128K => "all_storage_classes_128K",
        TransitionMinimum::VariesByClass => "varies_by_storage_class",
    }
}

/// PutBucketLifecycleConfiguration: replaces all rules.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let rules = read(&cx.document)?;
    let minimum = match cx.head.text("x-amz-transition-default-minimum-object-size")? {
        None => TransitionMinimum::default(),
        Some(text) => {
            let all = [TransitionMinimum::All128K, TransitionMinimum::VariesByClass];
            let minimum = all.into_iter().find(|minimum| minimum_name(*minimum) == text);
            minimum.ok_or_else(|| Error::new(Code::InvalidArgument, format!("{MINIMUM} is invalid: {text}")))?
        }
    };
    let change = BucketChange::Lifecycle { rules, minimum };
    Ok(change_bucket(cx, Call::PutBucketLifecycleConfiguration, change).await?.with(MINIMUM, minimum_name(minimum)))
}

/// DeleteBucketLifecycle.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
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
    configuration.has_only(&["Rule"])?;
    let rules = configuration.all("Rule").zip(1..).map(|(rule, number)| self::rule(rule, number));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=LIFECYCLE_RULES_MAX).contains(&rules.len()) {
        return Err(malformed(&format!("there must be 1 to {LIFECYCLE_RULES_MAX} rules")));
    }
    for (at, rule) in rules.iter().enumerate() {
        if rules[..at].iter().any(|other| other.id == rule.id) {
            return Err(wrong("Rule ID must be unique. Found same ID for more than one rule"));
        }
    }
    Ok(rules)
}

fn wrong(message: &'static str) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn rule(rule: &Element, number: usize) -> Result<Rule, Error> {
    rule.has_only(&[
        "ID",
        "Prefix",
        "Filter",
        "Status",
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        transitions::CURRENT,
        transitions::NONCURRENT,
    ])?;
    let id = rule.get("ID")?.filter(|id| !id.is_empty()).map_or_else(|| format!("rule-{number}"), str::to_owned);
    if id.chars().count() > RULE_ID_CHARACTERS_MAX {
        return Err(wrong("ID length should not exceed allowed limit of 255"));
    }
    let is_enabled = match rule.get("Status")?.map(str::trim) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        Some(_) | None => return Err(malformed("the Status of a Rule must be Enabled or Disabled")),
    };
    let read = Rule {
        id,
        is_enabled,
        filter: filter(rule)?,
        expiration: rule.all("Expiration").next().map(expiration).transpose()?,
        noncurrent: rule.all("NoncurrentVersionExpiration").next().map(noncurrent).transpose()?,
        abort_uploads_days: match rule.all("AbortIncompleteMultipartUpload").next() {
            Some(abort) => {
                Some(days(abort, "DaysAfterInitiation")?.ok_or_else(|| malformed("DaysAfterInitiation is missing"))?)
            }
            None => None,
        },
        transitions: transitions::read(rule)?,
    };
    let deletes = read.expiration.is_some() || read.noncurrent.is_some() || read.abort_uploads_days.is_some();
    if !deletes && read.transitions.is_empty() {
        return Err(Error::new(Code::InvalidRequest, "At least one action needs to be specified in a rule"));
    }
    if read.filter.needs_object() && read.abort_uploads_days.is_some() {
        let message = "AbortIncompleteMultipartUpload cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    if read.filter.needs_object() && read.expiration == Some(Expiration::LoneMarkers) {
        let message = "ExpiredObjectDeleteMarker cannot be specified with Tags or Object Size.";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    Ok(read)
}

/// A positive number of days.
fn days(element: &Element, name: &'static str) -> Result<Option<u32>, Error> {
    let Some(text) = element.get(name)? else { return Ok(None) };
    let days = text.trim().parse().ok().filter(|days| *days > 0 && i32::try_from(*days).is_ok());
    days.map(Some).ok_or_else(|| {
        Error::new(Code::InvalidArgument, format!("'{name}' for {} action must be a positive integer", element.name))
    })
}

fn expiration(expiration: &Element) -> Result<Expiration, Error> {
    expiration.has_only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    let markers = match expiration.get("ExpiredObjectDeleteMarker")?.map(str::trim) {
        None => None,
        Some(text) if text.eq_ignore_ascii_case("true") => Some(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Some(false),
        Some(_) => return Err(malformed("ExpiredObjectDeleteMarker must be true or false")),
    };
    match (days(expiration, "Days")?, expiration.get("Date")?, markers) {
        (Some(days), None, None | Some(false)) => Ok(Expiration::Days(days)),
        (None, Some(date), None | Some(false)) => midnight(date).map(Expiration::Date),
        (None, None, Some(true)) => Ok(Expiration::LoneMarkers),
        (None, None, Some(false)) => Ok(Expiration::Never),
        (_, _, _) => Err(malformed("an Expiration needs one of Days, Date and ExpiredObjectDeleteMarker")),
    }
}

fn noncurrent(expiration: &Element) -> Result<NoncurrentExpiration, Error> {
    expiration.has_only(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
    let days = days(expiration, "NoncurrentDays")?.ok_or_else(|| malformed("NoncurrentDays is missing"))?;
    Ok(NoncurrentExpiration { days, keep: newer_versions(expiration)? })
}

pub(super) fn newer_versions(action: &Element) -> Result<Option<u32>, Error> {
    let Some(text) = action.get("NewerNoncurrentVersions")? else { return Ok(None) };
    let keep = text.trim().parse().ok().filter(|keep| (1..=NEWER_VERSIONS_MAX).contains(keep));
    keep.map(Some).ok_or_else(|| wrong("'NewerNoncurrentVersions' must be an integer from 1 to 100"))
}

pub(super) fn midnight(date: &str) -> Result<Timestamp, Error> {
    let date = parse_document(date).ok_or_else(|| malformed("the Date of an action is not a valid date"))?;
    if date.0.is_multiple_of(DAY_MS) { Ok(date) } else { Err(wrong("'Date' must be at midnight GMT")) }
}

pub(super) fn filter(rule: &Element) -> Result<Filter, Error> {
    let filters = (rule.get("Prefix")?, rule.all("Filter").next());
    let (conditions, form) = match filters {
        (Some(prefix), None) => {
            let prefix = Some(prefix.to_owned());
            return Ok(Filter { form: FilterForm::RulePrefix, prefix, ..Filter::default() });
        }
        (None, Some(filter)) => match filter.all("And").next() {
            Some(and) if filter.children.len() == 1 => (and, FilterForm::And),
            Some(_) => return Err(malformed("a Filter that contains And must not contain other elements")),
            None if filter.children.len() > 1 => {
                return Err(malformed("multiple conditions in a Filter must be wrapped in And"));
            }
            None => (filter, FilterForm::Single),
        },
        (_, _) => return Err(malformed("a Rule needs either Filter or Prefix")),
    };
    conditions.has_only(&["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"])?;
    let size = |name: &str| {
        let text = conditions.get(name)?;
        text.map(|text| text.trim().parse().map_err(|_| malformed(&format!("{name} must be a number")))).transpose()
    };
    let larger_than = size("ObjectSizeGreaterThan")?;
    let smaller_than = size("ObjectSizeLessThan")?;
    if larger_than.zip(smaller_than).is_some_and(|(larger, smaller): (u64, u64)| larger >= smaller) {
        return Err(wrong("'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'"));
    }
    Ok(Filter {
        form,
        prefix: conditions.get("Prefix")?.map(str::to_owned),
        tags: tags::check(conditions.all("Tag").map(tags::tag).collect::<Result<_, _>>()?, tags::Tagged::Object)?,
        larger_than,
        smaller_than,
    })
}

/// Writes the document as the client stated it.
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
            Expiration::LoneMarkers | Expiration::Never => {
                xml.value("ExpiredObjectDeleteMarker", expiration == Expiration::LoneMarkers);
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
    xml.maybe("Prefix", filter.prefix.as_deref());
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

    const DAYS: &str = "<Expiration><Days>3</Days></Expiration>";

    fn document(rules: &[&str]) -> String {
        let rules: String = rules.iter().map(|rule| format!("<Rule>{rule}</Rule>")).collect();
        format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>")
    }

    #[test]
    fn rules_come_back_as_they_were_stated() {
        let and = "<Filter><And><Prefix>a/</Prefix><Tag><Key>k</Key><Value>v</Value></Tag>\
                   <ObjectSizeGreaterThan>5</ObjectSizeGreaterThan></And></Filter>";
        for (id, filter, actions) in [
            ("all", "<Filter></Filter>", DAYS),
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
            ("and", and, DAYS),
            (
                "versions",
                "<Filter><Prefix></Prefix></Filter>",
                "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>\
                 </NoncurrentVersionExpiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation>\
                 </AbortIncompleteMultipartUpload>",
            ),
        ] {
            let stated = format!("<ID>{id}</ID>{filter}<Status>Enabled</Status>{actions}");
            let written = write(&read(document(&[&stated]).as_bytes()).expect(id));
            assert!(written.contains(&format!("<Rule>{stated}</Rule>")), "{written} is not {stated}");
        }
    }

    #[test]
    fn what_s3_refuses_is_refused_with_its_code() {
        let rule = |rest: &str| format!("<ID>a</ID><Filter/><Status>Enabled</Status>{rest}");
        let tagged = "<ID>a</ID><Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter><Status>Enabled</Status>";
        let abort = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
        for (rules, code) in [
            (vec![], Code::MalformedXML),
            (vec![rule(DAYS), rule(DAYS)], Code::InvalidArgument),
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
            (vec![rule(&format!("{DAYS}<Prefix>a</Prefix>"))], Code::MalformedXML),
            (vec![format!("{tagged}{abort}")], Code::InvalidRequest),
            (vec![rule(DAYS).replace("Enabled", "On")], Code::MalformedXML),
        ] {
            let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
            assert_eq!(read(document(&rules).as_bytes()).expect_err("refused").code, code, "{rules:?}");
        }
    }
}
