//! Handles the Object Lock calls, and parses and writes their headers and documents: retention, legal holds and the
//! bucket's configuration.

use super::{
    object_reads::object_lock_attributes,
    shared::{bucket_settings, change_bucket, change_object},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    head::{RequestHead, invalid_header},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::{BucketChange, ObjectChange},
    date::{parse_xml_date, xml_date},
    version::{DefaultRetention, Retention, RetentionMode, RetentionPeriod, VersionAttributes},
};
use bulkhead_cell_limits::RETENTION_YEARS_MAX;
use bulkhead_s3::Call;

/// GetObjectLockConfiguration.
pub async fn get_configuration(cx: &mut RequestContext) -> Result<Reply, Error> {
    let lock = bucket_settings(cx, Call::GetObjectLockConfiguration).await?.mode.object_lock;
    let lock = lock.ok_or(Code::ObjectLockConfigurationNotFoundError)?;
    Ok(Reply::xml(write_configuration(lock.default_retention)))
}

/// PutObjectLockConfiguration: enables Object Lock and sets the default retention for new objects.
pub async fn put_configuration(cx: &mut RequestContext) -> Result<Reply, Error> {
    let default_retention = parse_configuration(&cx.buffered_body)?;
    change_bucket(cx, Call::PutObjectLockConfiguration, BucketChange::ObjectLock { default_retention }).await
}

/// GetObjectLegalHold.
pub async fn get_legal_hold(cx: &mut RequestContext) -> Result<Reply, Error> {
    let status = if object_lock_attributes(cx).await?.has_legal_hold { "ON" } else { "OFF" };
    Ok(Reply::xml(XmlWriter::document("LegalHold", |xml| xml.text("Status", status))))
}

/// PutObjectLegalHold.
pub async fn put_legal_hold(cx: &mut RequestContext) -> Result<Reply, Error> {
    let has_legal_hold = parse_legal_hold(&cx.buffered_body)?;
    change_object(cx, Call::PutObjectLegalHold, ObjectChange::LegalHold(has_legal_hold)).await
}

/// GetObjectRetention.
pub async fn get_retention(cx: &mut RequestContext) -> Result<Reply, Error> {
    let retention = object_lock_attributes(cx).await?.retention.ok_or(Code::NoSuchObjectLockConfiguration)?;
    Ok(Reply::xml(write_retention(retention)))
}

/// PutObjectRetention.
pub async fn put_retention(cx: &mut RequestContext) -> Result<Reply, Error> {
    let retention = parse_retention(&cx.buffered_body)?;
    let bypass_governance = requests_governance_bypass(&cx.head)?;
    change_object(cx, Call::PutObjectRetention, ObjectChange::Retention { retention, bypass_governance }).await
}

/// Returns the name of a retention mode in headers and XML documents.
pub fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

fn parse_mode(text: &str) -> Option<RetentionMode> {
    [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode_name(*mode) == text)
}

/// Parses the Object Lock headers of a write. Only the retention and the legal hold are set in the result.
pub fn from_headers(head: &RequestHead) -> Result<VersionAttributes, Error> {
    const MODE_HEADER: &str = "x-amz-object-lock-mode";
    const RETAIN_UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
    const LEGAL_HOLD_HEADER: &str = "x-amz-object-lock-legal-hold";

    let retention = match (head.header_text(MODE_HEADER)?, head.header_text(RETAIN_UNTIL_HEADER)?) {
        (None, None) => None,
        (Some(text), Some(until)) => {
            let mode =
                parse_mode(text).ok_or_else(|| Error::new(Code::InvalidArgument, "Unknown wormMode directive."))?;
            let until = parse_xml_date(until).ok_or_else(|| invalid_header(RETAIN_UNTIL_HEADER))?;
            Some(Retention::new(mode, until))
        }
        (_, _) => {
            let message = format!("{RETAIN_UNTIL_HEADER} and {MODE_HEADER} must both be supplied");
            return Err(Error::new(Code::InvalidArgument, message));
        }
    };

    let has_legal_hold = match head.header_text(LEGAL_HOLD_HEADER)? {
        None | Some("OFF") => false,
        Some("ON") => true,
        Some(_) => return Err(Error::new(Code::InvalidArgument, "Legal Hold must be either of 'ON' or 'OFF'")),
    };

    Ok(VersionAttributes { retention, has_legal_hold, ..VersionAttributes::default() })
}

/// Whether the client asks to ignore governance retention.
pub fn requests_governance_bypass(head: &RequestHead) -> Result<bool, Error> {
    Ok(head.header_text("x-amz-bypass-governance-retention")?.is_some_and(|text| text.eq_ignore_ascii_case("true")))
}

/// Parses `<Retention>`. An empty element removes the retention.
pub fn parse_retention(document: &[u8]) -> Result<Option<Retention>, Error> {
    let retention = Element::parse(document, "Retention")?;
    reject_event_based_retention(&retention)?;
    retention.reject_unknown_children(&["Mode", "RetainUntilDate"])?;
    match (retention.child_text("Mode")?, retention.child_text("RetainUntilDate")?) {
        (None, None) => Ok(None),
        (Some(text), Some(until)) => {
            let mode = parse_mode(text.trim()).ok_or_else(|| malformed_xml("Mode must be GOVERNANCE or COMPLIANCE"))?;
            let until = parse_xml_date(until).ok_or_else(|| malformed_xml("RetainUntilDate is not a valid date"))?;
            Ok(Some(Retention::new(mode, until)))
        }
        (_, _) => Err(malformed_xml("a Retention needs Mode and RetainUntilDate")),
    }
}

/// Rejects event-based retention, which S3 supports but Bulkhead does not.
fn reject_event_based_retention(element: &Element) -> Result<(), Error> {
    match element.children.iter().find(|child| child.name.contains("EventHold")) {
        None => Ok(()),
        Some(hold) => Err(Error::new(Code::NotImplemented, format!("{} is not implemented.", hold.name))),
    }
}

pub fn write_retention(retention: Retention) -> String {
    XmlWriter::document("Retention", |xml| {
        xml.text("Mode", mode_name(retention.mode));
        xml.text("RetainUntilDate", &xml_date(retention.until));
    })
}

/// Reads `<LegalHold>`.
pub fn parse_legal_hold(document: &[u8]) -> Result<bool, Error> {
    let hold = Element::parse(document, "LegalHold")?;
    hold.reject_unknown_children(&["Status"])?;
    match hold.child_text("Status")?.map(str::trim) {
        Some("ON") => Ok(true),
        Some("OFF") => Ok(false),
        Some(_) | None => Err(malformed_xml("the Status of a LegalHold must be ON or OFF")),
    }
}

/// Parses `<ObjectLockConfiguration>` and returns its default retention, if it has one.
pub fn parse_configuration(document: &[u8]) -> Result<Option<DefaultRetention>, Error> {
    let configuration = Element::parse(document, "ObjectLockConfiguration")?;
    configuration.reject_unknown_children(&["ObjectLockEnabled", "Rule"])?;
    if configuration.child_text("ObjectLockEnabled")?.map(str::trim) != Some("Enabled") {
        return Err(malformed_xml("ObjectLockEnabled must be Enabled"));
    }

    let Some(rule) = configuration.children_named("Rule").next() else { return Ok(None) };
    rule.reject_unknown_children(&["DefaultRetention"])?;
    let default_retention = rule
        .children_named("DefaultRetention")
        .next()
        .ok_or_else(|| malformed_xml("a Rule needs a DefaultRetention"))?;
    reject_event_based_retention(default_retention)?;
    default_retention.reject_unknown_children(&["Mode", "Days", "Years"])?;

    let mode = default_retention.child_text("Mode")?.and_then(|text| parse_mode(text.trim()));
    let mode = mode.ok_or_else(|| malformed_xml("Mode must be GOVERNANCE or COMPLIANCE"))?;
    let parse_period = |name: &'static str, max: u32| match default_retention.child_text(name)? {
        None => Ok(None),
        Some(text) => {
            let number = text.trim().parse().ok().filter(|number| (1..=max).contains(number));
            let message =
                || format!("Default retention period must be a positive integer value of at most {max} {name}.");
            number.map(Some).ok_or_else(|| Error::new(Code::InvalidArgument, message()))
        }
    };

    let period = match (parse_period("Days", RETENTION_YEARS_MAX * 365)?, parse_period("Years", RETENTION_YEARS_MAX)?) {
        (Some(days), None) => RetentionPeriod::Days(days),
        (None, Some(years)) => RetentionPeriod::Years(years),
        (_, _) => return Err(malformed_xml("a DefaultRetention needs either Days or Years")),
    };

    Ok(Some(DefaultRetention { mode, period }))
}

pub fn write_configuration(default_retention: Option<DefaultRetention>) -> String {
    XmlWriter::document("ObjectLockConfiguration", |xml| {
        xml.text("ObjectLockEnabled", "Enabled");
        if let Some(default_retention) = default_retention {
            xml.parent_element("Rule", |xml| {
                xml.parent_element("DefaultRetention", |xml| {
                    xml.text("Mode", mode_name(default_retention.mode));
                    match default_retention.period {
                        RetentionPeriod::Days(days) => xml.value("Days", days),
                        RetentionPeriod::Years(years) => xml.value("Years", years),
                    }
                });
            });
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;
    use bulkhead_model::Timestamp;

    #[test]
    fn configuration_round_trips() {
        for period in ["<Days>3</Days>", "<Years>100</Years>"] {
            let rule = format!("<Rule><DefaultRetention><Mode>GOVERNANCE</Mode>{period}</DefaultRetention></Rule>");
            let document = |rule: &str| {
                let enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
                format!("<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>")
            };

            let default_retention = parse_configuration(document(&rule).as_bytes()).expect("valid");
            assert!(write_configuration(default_retention).contains(&rule), "{period}");
            assert_eq!(parse_configuration(document("").as_bytes()).expect("valid"), None);

            let days_and_years_rule = rule.replace(period, "<Days>1</Days><Years>1</Years>");
            assert_eq!(
                parse_configuration(document(&days_and_years_rule).as_bytes())
                    .expect_err("Days and Years cannot be combined")
                    .code,
                Code::MalformedXML
            );

            let zero_days_rule = rule.replace(period, "<Days>0</Days>");
            assert_eq!(
                parse_configuration(document(&zero_days_rule).as_bytes()).expect_err("zero days are invalid").code,
                Code::InvalidArgument
            );
        }
    }

    #[test]
    fn retention_needs_a_mode_and_a_date() {
        let mode_header = "x-amz-object-lock-mode";
        let until_header = "x-amz-object-lock-retain-until-date";
        let parse_headers =
            |headers: &[(&str, &str)]| from_headers(&test_head("PUT", "/b/k", headers)).map_err(|error| error.code);
        let attributes =
            parse_headers(&[(mode_header, "COMPLIANCE"), (until_header, "2030-01-01T00:00:00.000Z")]).expect("valid");
        let expected = Retention { mode: RetentionMode::Compliance, until: Timestamp(1_893_456_000_000) };
        assert_eq!(attributes.retention, Some(expected));

        for headers in [
            &[(mode_header, "COMPLIANCE")][..],
            &[(until_header, "2030-01-01T00:00:00Z")],
            &[(mode_header, "strict"), (until_header, "2030-01-01T00:00:00Z")],
            &[("x-amz-object-lock-legal-hold", "maybe")],
        ] {
            assert_eq!(parse_headers(headers), Err(Code::InvalidArgument), "{headers:?}");
        }

        assert_eq!(
            parse_headers(&[(mode_header, "COMPLIANCE"), (until_header, "tomorrow")]),
            Err(Code::InvalidRequest)
        );
        let document = b"<Retention><Mode>GOVERNANCE</Mode></Retention>";
        assert_eq!(parse_retention(document).expect_err("no date").code, Code::MalformedXML);
        assert_eq!(parse_retention(b"<Retention/>").expect("an empty element removes the retention"), None);

        let document = b"<Retention><Mode>GOVERNANCE</Mode><EventHold>ON</EventHold></Retention>";
        assert_eq!(parse_retention(document).expect_err("an event hold is not supported").code, Code::NotImplemented);
    }
}
