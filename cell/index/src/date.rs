//! The date formats of requests and responses.

use bulkhead_model::Timestamp;
use std::time::SystemTime;
use time::{
    Date, Month, OffsetDateTime, Time,
    format_description::{BorrowedFormatItem, well_known::Rfc3339},
    macros::format_description,
};

const AMZ_DATE_FORMAT: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

/// The last second that the formats can express. Later times, which a lifecycle rule or an object lock retention may
/// specify, are clamped to it.
const MAX_TIME: Timestamp = Timestamp(253_402_300_799_000);

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The format of HTTP headers, in whole seconds.
pub fn http_date(time: Timestamp) -> String {
    httpdate::fmt_http_date(time.min(MAX_TIME).into())
}

/// The format of `x-amz-date` in request signatures: `20130524T000000Z`.
pub fn amz_date(time: Timestamp) -> String {
    format_time(time, AMZ_DATE_FORMAT)
}

/// The format of XML bodies. It uses whole seconds like the header format, because clients compare the two.
pub fn xml_date(time: Timestamp) -> String {
    const XML_DATE_FORMAT: &[BorrowedFormatItem<'_>] =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].000Z");
    format_time(time, XML_DATE_FORMAT)
}

/// The format of XML bodies, with milliseconds.
pub fn xml_date_with_millis(time: Timestamp) -> String {
    format_time(time, format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"))
}

/// The format of access logs: `24/May/2013:00:00:00 +0000`.
pub fn access_log_date(time: Timestamp) -> String {
    format_time(time, format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000"))
}

/// The two formats that occur in the keys of access log objects: `2013/05/24` and `2013-05-24-00-00-00`.
pub fn access_log_key_dates(time: Timestamp) -> (String, String) {
    let day = format_time(time, format_description!("[year]/[month]/[day]"));
    (day, format_time(time, format_description!("[year]-[month]-[day]-[hour]-[minute]-[second]")))
}

fn format_time(time: Timestamp, format: &[BorrowedFormatItem<'_>]) -> String {
    OffsetDateTime::from(SystemTime::from(time.min(MAX_TIME))).format(format).unwrap_or_default()
}

/// Parses a date in an XML body or an object lock header, such as `2026-12-21T00:00:00Z`. Fractions and other time
/// zones are accepted. A date without a zone is in UTC.
pub fn parse_xml_date(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let time = OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(&format!("{text}Z"), &Rfc3339));
    let time = time.ok()?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok().map(Timestamp)
}

/// Parses a date such as `20130524T000000Z`.
pub fn parse_amz_date(text: &str) -> Option<Timestamp> {
    let number = |from: usize, to: usize| text.get(from..to).and_then(parse_digits);
    if text.len() != 16 || text.get(8..9) != Some("T") || text.get(15..) != Some("Z") {
        return None;
    }
    to_timestamp([number(0, 4)?, number(4, 6)?, number(6, 8)?], [number(9, 11)?, number(11, 13)?, number(13, 15)?])
}

/// Parses a date with milliseconds, such as `20130524T000000123Z`.
pub fn parse_amz_date_with_millis(text: &str) -> Option<Timestamp> {
    let (second, fraction) = text.strip_suffix('Z').filter(|text| text.len() == 18)?.split_at_checked(15)?;
    Some(Timestamp(parse_amz_date(&format!("{second}Z"))?.0 + u64::from(parse_digits(fraction)?)))
}

/// Parses an HTTP date in any of the three formats that RFC 9110 defines. Also accepts the variations that some clients
/// send: a one-digit day, and `UTC` or `+0000` instead of `GMT`. Returns `None` for any other text, which RFC 9110
/// requires servers to ignore.
pub fn parse_http_date(text: &str) -> Option<Timestamp> {
    let mut month = None;
    let mut time_of_day = None;
    let mut numbers = Vec::new();
    for word in text.split([' ', ',', '-']).filter(|word| !word.is_empty()) {
        let abbreviation = word.get(..3).unwrap_or_default().to_ascii_lowercase();
        if let Some((hour, rest)) = word.split_once(':') {
            let (minute, second) = rest.split_once(':')?;
            time_of_day = Some([parse_digits(hour)?, parse_digits(minute)?, parse_digits(second)?]);
        } else if let Some(month_index) = MONTHS.iter().position(|name| *name == abbreviation) {
            month = u32::try_from(month_index + 1).ok();
        } else if let Some(number) = parse_digits(word) {
            numbers.push(number);
        } else {
            let is_weekday = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"].contains(&abbreviation.as_str());
            let is_zone = ["GMT", "UTC", "UT", "Z", "+0000"].contains(&word);
            (is_weekday || is_zone).then_some(())?;
        }
    }

    let [day, year] = numbers[..] else { return None };
    // A two-digit year is between 1970 and 2069.
    let year = if year < 70 {
        year + 2000
    } else if year < 100 {
        year + 1900
    } else {
        year
    };

    to_timestamp([year, month?, day], time_of_day?)
}

fn parse_digits(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

fn to_timestamp([year, month, day]: [u32; 3], time_of_day: [u32; 3]) -> Option<Timestamp> {
    let to_u8 = |number: u32| u8::try_from(number).ok();
    let month = Month::try_from(to_u8(month)?).ok()?;
    let date = Date::from_calendar_date(i32::try_from(year).ok()?, month, to_u8(day)?).ok()?;
    let time = Time::from_hms(to_u8(time_of_day[0])?, to_u8(time_of_day[1])?, to_u8(time_of_day[2])?).ok()?;
    // Dates before 1970 are clamped to 1970.
    let seconds = u64::try_from(OffsetDateTime::new_utc(date, time).unix_timestamp()).unwrap_or_default();
    Some(Timestamp(seconds * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Timestamp = Timestamp(784_111_777_000);

    #[test]
    fn dates_are_formatted_in_whole_seconds() {
        let time_with_millis = Timestamp(TIME.0 + 999);
        assert_eq!(http_date(time_with_millis), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(xml_date(time_with_millis), "1994-11-06T08:49:37.000Z");
        assert_eq!(amz_date(time_with_millis), "19941106T084937Z");
        assert_eq!(parse_amz_date(&amz_date(time_with_millis)), Some(TIME));
    }

    #[test]
    fn xml_dates_are_parsed_in_any_time_zone() {
        for text in [
            "1994-11-06T08:49:37Z",
            "1994-11-06T08:49:37.000Z",
            "1994-11-06T08:49:37",
            " 1994-11-06T14:49:37+06:00\n",
            "1994-11-05T23:49:37.000-09:00",
        ] {
            assert_eq!(parse_xml_date(text), Some(TIME), "{text}");
        }

        for text in ["", "Z", "1994-11-06", "1994-11-06T08:49", "1994-11-06T08:49:37ZZ", "06 Nov 1994 08:49:37"] {
            assert_eq!(parse_xml_date(text), None, "{text}");
        }
    }

    #[test]
    fn http_date_formats_parse_and_invalid_dates_return_none() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sun, 6 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ] {
            assert_eq!(parse_http_date(text), Some(TIME), "{text}");
        }

        for text in [
            "",
            "0",
            "tomorrow",
            "Sun, 06 Nov 1994",
            "Sun, 32 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 +0100",
        ] {
            assert_eq!(parse_http_date(text), None, "{text}");
        }

        for text in ["", "20130524T000000", "20130532T000000Z", "2013-5-4T000000Z", "20130524T250000Z"] {
            assert_eq!(parse_amz_date(text), None, "{text}");
        }
    }
}
