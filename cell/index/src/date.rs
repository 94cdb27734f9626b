//! The date formats of requests and responses.

use bulkhead_model::Timestamp;
use std::time::SystemTime;
use time::{
    Date, Month, OffsetDateTime, Time,
    format_description::{BorrowedFormatItem, well_known::Rfc3339},
    macros::format_description,
};

const BASIC: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

/// The last second that the formats can express: a rule or a retention may state a later date.
const LAST: Timestamp = Timestamp(253_402_300_799_000);

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The format of HTTP headers, in whole seconds.
pub fn http_date(time: Timestamp) -> String {
    httpdate::fmt_http_date(time.min(LAST).into())
}

/// The format of signatures: `20130524T000000Z`.
pub fn basic_date(time: Timestamp) -> String {
    write(time, BASIC)
}

/// The format of XML bodies. In whole seconds like that of headers, since clients compare the two.
pub fn document_date(time: Timestamp) -> String {
    const DOCUMENT: &[BorrowedFormatItem<'_>] =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].000Z");
    write(time, DOCUMENT)
}

/// The format of XML bodies, with milliseconds.
pub fn exact_date(time: Timestamp) -> String {
    write(time, format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"))
}

/// The format of access logs: `24/May/2013:00:00:00 +0000`.
pub fn log_date(time: Timestamp) -> String {
    write(time, format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000"))
}

/// The formats in the keys of log objects: `2013/05/24` and `2013-05-24-00-00-00`.
pub fn log_key_dates(time: Timestamp) -> (String, String) {
    let day = write(time, format_description!("[year]/[month]/[day]"));
    (day, write(time, format_description!("[year]-[month]-[day]-[hour]-[minute]-[second]")))
}

fn write(time: Timestamp, format: &[BorrowedFormatItem<'_>]) -> String {
    OffsetDateTime::from(SystemTime::from(time.min(LAST))).format(format).unwrap_or_default()
}

/// Reads a date of a document or of an object lock header: `2026-12-21T00:00:00Z`, also with fractions and other zones. Without a zone it is UTC.
pub fn parse_document(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let time = OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(&format!("{text}Z"), &Rfc3339));
    let time = time.ok()?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok().map(Timestamp)
}

/// Reads `20130524T000000Z`.
pub fn parse_basic(text: &str) -> Option<Timestamp> {
    let number = |from: usize, to: usize| text.get(from..to).and_then(digits);
    if text.len() != 16 || text.get(8..9) != Some("T") || text.get(15..) != Some("Z") {
        return None;
    }
    at([number(0, 4)?, number(4, 6)?, number(6, 8)?], [number(9, 11)?, number(11, 13)?, number(13, 15)?])
}

/// Reads `20130524T000000123Z`, which has milliseconds.
pub fn parse_basic_exact(text: &str) -> Option<Timestamp> {
    let (second, fraction) = text.strip_suffix('Z').filter(|text| text.len() == 18)?.split_at_checked(15)?;
    Some(Timestamp(parse_basic(&format!("{second}Z"))?.0 + u64::from(digits(fraction)?)))
}

/// Reads an HTTP date in any of the three formats. Also accepts what some clients send: a day of one digit, and `UTC` or `+0000` instead of `GMT`.
/// `None` for everything else, which RFC 9110 says to ignore.
pub fn parse_http(text: &str) -> Option<Timestamp> {
    let mut month = None;
    let mut clock = None;
    let mut numbers = Vec::new();
    for word in text.split([' ', ',', '-']).filter(|word| !word.is_empty()) {
        let front = word.get(..3).unwrap_or_default().to_ascii_lowercase();
        if let Some((hour, rest)) = word.split_once(':') {
            let (minute, second) = rest.split_once(':')?;
            clock = Some([digits(hour)?, digits(minute)?, digits(second)?]);
        } else if let Some(at) = MONTHS.iter().position(|name| *name == front) {
            month = u32::try_from(at + 1).ok();
        } else if let Some(number) = digits(word) {
            numbers.push(number);
        } else {
            let is_day = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"].contains(&front.as_str());
            let is_zone = ["GMT", "UTC", "UT", "Z", "+0000"].contains(&word);
            (is_day || is_zone).then_some(())?;
        }
    }
    let [day, year] = numbers[..] else { return None };
    // A year of two digits is one from 1970 to 2069.
    let year = if year < 70 {
        year + 2000
    } else if year < 100 {
        year + 1900
    } else {
        year
    };
    at([year, month?, day], clock?)
}

fn digits(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

fn at([year, month, day]: [u32; 3], clock: [u32; 3]) -> Option<Timestamp> {
    let small = |number: u32| u8::try_from(number).ok();
    let month = Month::try_from(small(month)?).ok()?;
    let date = Date::from_calendar_date(i32::try_from(year).ok()?, month, small(day)?).ok()?;
    let time = Time::from_hms(small(clock[0])?, small(clock[1])?, small(clock[2])?).ok()?;
    // Before 1970 counts as 1970.
    let seconds = u64::try_from(OffsetDateTime::new_utc(date, time).unix_timestamp()).unwrap_or_default();
    Some(Timestamp(seconds * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Timestamp = Timestamp(784_111_777_000);

    #[test]
    fn a_time_is_written_as_each_reader_expects_it() {
        let late = Timestamp(TIME.0 + 999);
        assert_eq!(http_date(late), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(document_date(late), "1994-11-06T08:49:37.000Z");
        assert_eq!(basic_date(late), "19941106T084937Z");
        assert_eq!(parse_basic(&basic_date(late)), Some(TIME));
    }

    #[test]
    fn a_date_of_a_document_is_read_in_any_zone() {
        for text in [
            "1994-11-06T08:49:37Z",
            "1994-11-06T08:49:37.000Z",
            "1994-11-06T08:49:37",
            " 1994-11-06T14:49:37+06:00\n",
            "1994-11-05T23:49:37.000-09:00",
        ] {
            assert_eq!(parse_document(text), Some(TIME), "{text}");
        }
        for text in ["", "Z", "1994-11-06", "1994-11-06T08:49", "1994-11-06T08:49:37ZZ", "06 Nov 1994 08:49:37"] {
            assert_eq!(parse_document(text), None, "{text}");
        }
    }

    #[test]
    fn every_form_of_a_date_is_read_and_nonsense_is_none() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sun, 6 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ] {
            assert_eq!(parse_http(text), Some(TIME), "{text}");
        }
        for text in [
            "",
            "0",
            "tomorrow",
            "Sun, 06 Nov 1994",
            "Sun, 32 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 +0100",
        ] {
            assert_eq!(parse_http(text), None, "{text}");
        }
        for text in ["", "20130524T000000", "20130532T000000Z", "2013-5-4T000000Z", "20130524T250000Z"] {
            assert_eq!(parse_basic(text), None, "{text}");
        }
    }
}
