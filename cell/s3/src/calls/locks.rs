//! Retention, legal holds and the object lock of buckets in headers and documents.

use super::{
    read::locked_object,
    shared::{bucket_settings, change_bucket, change_object},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head::{Head, invalid},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::{BucketChange, ObjectChange},
    date::{document_date, parse_document},
    version::{DefaultRetention, Marks, Period, Retention, RetentionMode},
};
use bulkhead_cell_limits::RETENTION_YEARS_MAX;
use bulkhead_s3::Call;

/// GetObjectLockConfiguration.
pub async fn get_configuration(cx: &mut Context) -> Result<Answer, Error> {
    let lock = bucket_settings(cx, Call::GetObjectLockConfiguration).await?.mode.object_lock;
    let lock = lock.ok_or(Code::ObjectLockConfigurationNotFoundError)?;
    Ok(Answer::document(write_configuration(lock.default)))
}

/// PutObjectLockConfiguration: switches object lock on, and sets the retention of new objects.
pub async fn put_configuration(cx: &mut Context) -> Result<Answer, Error> {
    let default = configuration(&cx.document)?;
    change_bucket(cx, Call::PutObjectLockConfiguration, BucketChange::ObjectLock { default }).await
}

/// GetObjectLegalHold.
pub async fn get_legal_hold(cx: &mut Context) -> Result<Answer, Error> {
    let status = if locked_object(cx).await?.legal_hold { "ON" } else { "OFF" };
    Ok(Answer::document(Xml::document("LegalHold", |xml| xml.text("Status", status))))
}

/// PutObjectLegalHold.
pub async fn put_legal_hold(cx: &mut Context) -> Result<Answer, Error> {
    let hold = legal_hold(&cx.document)?;
    change_object(cx, Call::PutObjectLegalHold, ObjectChange::LegalHold(hold)).await
}

/// GetObjectRetention.
pub async fn get_retention(cx: &mut Context) -> Result<Answer, Error> {
    let retention = locked_object(cx).await?.retention.ok_or(Code::NoSuchObjectLockConfiguration)?;
    Ok(Answer::document(write_retention(retention)))
}

/// PutObjectRetention.
pub async fn put_retention(cx: &mut Context) -> Result<Answer, Error> {
    let retention = retention(&cx.document)?;
    let bypass = bypass(&cx.head)?;
    change_object(cx, Call::PutObjectRetention, ObjectChange::Retention { retention, bypass }).await
}

/// The name of a mode in headers and documents.
pub fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

fn mode(text: &str) -> Option<RetentionMode> {
    [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode_name(*mode) == text)
}

/// Reads the lock headers of a write. Its tags are empty.
pub fn in_headers(head: &Head) -> Result<Marks, Error> {
    const MODE: &str = "x-amz-object-lock-mode";
    const UNTIL: &str = "x-amz-object-lock-retain-until-date";
    const HOLD: &str = "x-amz-object-lock-legal-hold";
    let retention = match (head.text(MODE)?, head.text(UNTIL)?) {
        (None, None) => None,
        (Some(text), Some(until)) => {
            let mode = mode(text).ok_or_else(|| Error::new(Code::InvalidArgument, "Unknown wormMode directive."))?;
            let until = parse_document(until).ok_or_else(|| invalid(UNTIL))?;
            Some(Retention::new(mode, until))
        }
        (_, _) => {
            let message = format!("{UNTIL} and {MODE} must both be supplied");
            return Err(Error::new(Code::InvalidArgument, message));
        }
    };
    let legal_hold = match head.text(HOLD)? {
        None | Some("OFF") => false,
        Some("ON") => true,
        Some(_) => return Err(Error::new(Code::InvalidArgument, "Legal Hold must be either of 'ON' or 'OFF'")),
    };
    Ok(Marks { retention, legal_hold, ..Marks::default() })
}

/// Whether the client asks to ignore governance retention.
pub fn bypass(head: &Head) -> Result<bool, Error> {
    Ok(head.text("x-amz-bypass-governance-retention")?.is_some_and(|text| text.eq_ignore_ascii_case("true")))
}

/// Reads `<Retention>`. An empty one removes the retention.
pub fn retention(document: &[u8]) -> Result<Option<Retention>, Error> {
    let retention = Element::parse(document, "Retention")?;
    has_no_event_hold(&retention)?;
    retention.has_only(&["Mode", "RetainUntilDate"])?;
    match (retention.get("Mode")?, retention.get("RetainUntilDate")?) {
        (None, None) => Ok(None),
        (Some(text), Some(until)) => {
            let mode = mode(text.trim()).ok_or_else(|| malformed("Mode must be GOVERNANCE or COMPLIANCE"))?;
            let until = parse_document(until).ok_or_else(|| malformed("RetainUntilDate is not a valid date"))?;
            Ok(Some(Retention::new(mode, until)))
        }
        (_, _) => Err(malformed("a Retention needs Mode and RetainUntilDate")),
    }
}

/// Refuses retention that begins with an event, which S3 has too.
fn has_no_event_hold(element: &Element) -> Result<(), Error> {
    match element.children.iter().find(|child| child.name.contains("EventHold")) {
        None => Ok(()),
        Some(hold) => Err(Error::new(Code::NotImplemented, format!("{} is not implemented.", hold.name))),
    }
}

pub fn write_retention(retention: Retention) -> String {
    Xml::document("Retention", |xml| {
        xml.text("Mode", mode_name(retention.mode));
        xml.text("RetainUntilDate", &document_date(retention.until));
    })
}

/// Reads `<LegalHold>`.
pub fn legal_hold(document: &[u8]) -> Result<bool, Error> {
    let hold = Element::parse(document, "LegalHold")?;
    hold.has_only(&["Status"])?;
    match hold.get("Status")?.map(str::trim) {
        Some("ON") => Ok(true),
        Some("OFF") => Ok(false),
        Some(_) | None => Err(malformed("the Status of a LegalHold must be ON or OFF")),
    }
}

/// Reads `<ObjectLockConfiguration>`: the default retention, if it has one.
pub fn configuration(document: &[u8]) -> Result<Option<DefaultRetention>, Error> {
    let configuration = Element::parse(document, "ObjectLockConfiguration")?;
    configuration.has_only(&["ObjectLockEnabled", "Rule"])?;
    if configuration.get("ObjectLockEnabled")?.map(str::trim) != Some("Enabled") {
        return Err(malformed("ObjectLockEnabled must be Enabled"));
    }
    let Some(rule) = configuration.all("Rule").next() else { return Ok(None) };
    rule.has_only(&["DefaultRetention"])?;
    let default = rule.all("DefaultRetention").next().ok_or_else(|| malformed("a Rule needs a DefaultRetention"))?;
    has_no_event_hold(default)?;
    default.has_only(&["Mode", "Days", "Years"])?;
    let mode = default.get("Mode")?.and_then(|text| mode(text.trim()));
    let mode = mode.ok_or_else(|| malformed("Mode must be GOVERNANCE or COMPLIANCE"))?;
    let number = |name: &'static str, max: u32| match default.get(name)? {
        None => Ok(None),
        Some(text) => {
            let number = text.trim().parse().ok().filter(|number| (1..=max).contains(number));
            let message =
                || format!("Default retention period must be a positive integer value of at most {max} {name}.");
            number.map(Some).ok_or_else(|| Error::new(Code::InvalidArgument, message()))
        }
    };
    let period = match (number("Days", RETENTION_YEARS_MAX * 365)?, number("Years", RETENTION_YEARS_MAX)?) {
        (Some(days), None) => Period::Days(days),
        (None, Some(years)) => Period::Years(years),
        (_, _) => return Err(malformed("a DefaultRetention needs either Days or Years")),
    };
    Ok(Some(DefaultRetention { mode, period }))
}

pub fn write_configuration(default: Option<DefaultRetention>) -> String {
    Xml::document("ObjectLockConfiguration", |xml| {
        xml.text("ObjectLockEnabled", "Enabled");
        if let Some(default) = default {
            xml.group("Rule", |xml| {
                xml.group("DefaultRetention", |xml| {
                    xml.text("Mode", mode_name(default.mode));
                    match default.period {
                        Period::Days(days) => xml.value("Days", days),
                        Period::Years(years) => xml.value("Years", years),
                    }
                });
            });
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;
    use bulkhead_model::Timestamp;

    #[test]
    fn a_configuration_comes_back_as_it_was_stated() {
        for period in ["<Days>3</Days>", "<Years>100</Years>"] {
            let rule = format!("<Rule><DefaultRetention><Mode>GOVERNANCE</Mode>{period}</DefaultRetention></Rule>");
            let document = |rule: &str| {
                let enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
                format!("<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>")
            };
            let read = configuration(document(&rule).as_bytes()).expect("valid");
            assert!(write_configuration(read).contains(&rule), "{period}");
            assert_eq!(configuration(document("").as_bytes()).expect("valid"), None);
            let both = rule.replace(period, "<Days>1</Days><Years>1</Years>");
            assert_eq!(configuration(document(&both).as_bytes()).expect_err("both").code, Code::MalformedXML);
            let zero = rule.replace(period, "<Days>0</Days>");
            assert_eq!(configuration(document(&zero).as_bytes()).expect_err("none").code, Code::InvalidArgument);
        }
    }

    #[test]
    fn retention_needs_a_mode_and_a_date() {
        let mode = "x-amz-object-lock-mode";
        let until = "x-amz-object-lock-retain-until-date";
        let read = |headers: &[(&str, &str)]| in_headers(&head("PUT", "/b/k", headers)).map_err(|error| error.code);
        let locked = read(&[(mode, "COMPLIANCE"), (until, "2030-01-01T00:00:00.000Z")]).expect("valid");
        let expected = Retention { mode: RetentionMode::Compliance, until: Timestamp(1_893_456_000_000) };
        assert_eq!(locked.retention, Some(expected));
        for headers in [
            &[(mode, "COMPLIANCE")][..],
            &[(until, "2030-01-01T00:00:00Z")],
            &[(mode, "strict"), (until, "2030-01-01T00:00:00Z")],
            &[("x-amz-object-lock-legal-hold", "maybe")],
        ] {
            assert_eq!(read(headers), Err(Code::InvalidArgument), "{headers:?}");
        }
        assert_eq!(read(&[(mode, "COMPLIANCE"), (until, "tomorrow")]), Err(Code::InvalidRequest));
        let document = b"<Retention><Mode>GOVERNANCE</Mode></Retention>";
        assert_eq!(retention(document).expect_err("no date").code, Code::MalformedXML);
        assert_eq!(retention(b"<Retention/>").expect("removes it"), None);
        let document = b"<Retention><Mode>GOVERNANCE</Mode><EventHold>ON</EventHold></Retention>";
        assert_eq!(retention(document).expect_err("it would be lost").code, Code::NotImplemented);
    }
}
