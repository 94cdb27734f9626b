//! Parses the times that users specify, and splits usage reports into hours, days or months. UTC is the default zone.

use bulkhead_model::{Timestamp, api::usage::By};
use time::{Date, Duration, Month, OffsetDateTime, Time, format_description::well_known::Iso8601};

/// Maximum number of periods in one query: the hours in a month.
pub const PERIODS_MAX: usize = 744;

/// Parses a date or a whole hour, such as `2026-12-01` or `2026-12-01 14:00`.
///
/// # Errors
/// The message lists the accepted formats.
pub fn parse(name: &str, text: &str) -> Result<OffsetDateTime, String> {
    date_or_time(text).filter(|time| is_hour(*time)).ok_or_else(|| {
        format!(
            "{name} is {text}, but must be a date or a whole hour, such as 2026-12-01 or \"2026-12-01 14:00\" (UTC)"
        )
    })
}

/// Parses a date with an optional time.
///
/// # Errors
/// The message lists the accepted formats.
pub fn moment(name: &str, text: &str) -> Result<Timestamp, String> {
    let ms = date_or_time(text).map(|time| (time.unix_timestamp_nanos() + 500_000) / 1_000_000);
    ms.map(|ms| Timestamp(u64::try_from(ms).unwrap_or_default())).ok_or_else(|| {
        format!("{name} is {text}, but must be a date or time, such as 2026-12-01 or \"2026-12-01 14:05\" (UTC)")
    })
}

/// Like [`moment`], but also accepts a time of day: `14:05` is the most recent 14:05 UTC.
///
/// # Errors
/// The message lists the accepted formats.
pub fn past_moment(name: &str, text: &str, now: Timestamp) -> Result<Timestamp, String> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    match moment(name, &format!("1970-01-01T{text}Z")) {
        Ok(Timestamp(of_day)) if text.contains(':') => {
            Ok(Timestamp(now.0.saturating_sub((now.0 + DAY_MS - of_day) % DAY_MS)))
        }
        Ok(_) | Err(_) => moment(name, text).map_err(|why| format!("{why}, or 14:05 for the most recent 14:05 UTC")),
    }
}

/// Formats a time with milliseconds, in a form that [`moment`] accepts.
pub fn exact(at: Timestamp) -> String {
    crate::directory::rules::cell::time(at).replace('Z', &format!(".{:03}Z", at.0 % 1_000))
}

fn date_or_time(text: &str) -> Option<OffsetDateTime> {
    let text = text.trim();
    let Some((date, time)) = text.split_once(['T', ' ']) else {
        return Date::parse(text, &Iso8601::DATE).ok().map(|date| date.midnight().assume_utc());
    };
    let time = time.trim_start().replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    let zone = if time.contains(['Z', '+', '-']) { "" } else { "Z" };
    OffsetDateTime::parse(&format!("{date}T{time}{zone}"), &Iso8601::DEFAULT).ok()
}

/// The boundaries of the periods between `from` (default: the start of this month) and `to` (default: the end of this
/// hour).
///
/// # Errors
/// When there are none, or too many.
pub fn bounds(
    from: Option<OffsetDateTime>,
    to: Option<OffsetDateTime>,
    by: By,
    now: Timestamp,
) -> Result<Vec<Timestamp>, String> {
    let now = i64::try_from(now.0 / 1_000).ok().and_then(|now| OffsetDateTime::from_unix_timestamp(now).ok());
    let now = now.ok_or("the system clock is out of range")?;
    let month = now.date().replace_day(1).unwrap_or(now.date()).midnight().assume_utc();
    let running = now.replace_time(Time::from_hms(now.hour(), 0, 0).unwrap_or(Time::MIDNIGHT)) + Duration::HOUR;
    let from = from.unwrap_or(month);
    let to = to.unwrap_or(running);
    if from >= to {
        return Err(format!("invalid time range {from} to {to}: the end must be later than the start"));
    }
    let mut bounds = vec![from];
    while let Some(next) = bounds.last().map(|last| after(*last, by, to)).filter(|next| *next < to) {
        if bounds.len() >= PERIODS_MAX {
            return Err(format!(
                "the range has more than {PERIODS_MAX} periods; use a shorter range or longer periods"
            ));
        }
        bounds.push(next);
    }
    bounds.push(to);
    let ms = |bound: OffsetDateTime| u64::try_from(bound.unix_timestamp()).map(|seconds| Timestamp(seconds * 1_000));
    bounds.into_iter().map(ms).collect::<Result<_, _>>().map_err(|_| "the range must not start before 1970".to_owned())
}

fn is_hour(time: OffsetDateTime) -> bool {
    time.unix_timestamp_nanos() % 3_600_000_000_000 == 0
}

/// Where the next period begins.
fn after(begin: OffsetDateTime, by: By, end: OffsetDateTime) -> OffsetDateTime {
    let midnight = |date: Option<Date>| date.map_or(end, |date| date.midnight().assume_utc());
    match by {
        By::Hour => begin + Duration::HOUR,
        By::Day => midnight(begin.date().next_day()),
        By::Month => {
            let year = begin.year();
            let month = begin.month().next();
            let year = if month == Month::January { year + 1 } else { year };
            midnight(Date::from_calendar_date(year, month, 1).ok())
        }
        By::Total => end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_the_last_one_and_milliseconds_are_read_as_they_are_written() {
        let now = moment("now", "2026-12-02T09:30Z").expect("a time");
        for (text, expected) in [
            ("09:30", "2026-12-02T09:30:00.000Z"),
            ("14:05:07", "2026-12-01T14:05:07.000Z"),
            ("2026-11-30 08:47", "2026-11-30T08:47:00.000Z"),
            ("2026-11-30T08:47", "2026-11-30T08:47:00.000Z"),
            ("2026-11-30 08:47:05 UTC", "2026-11-30T08:47:05.000Z"),
            ("2026-11-30 08:47 -01:00", "2026-11-30T09:47:00.000Z"),
            ("2026-11-30T15:05+01:00", "2026-11-30T14:05:00.000Z"),
            ("2026-11-30T23:59:59.999Z", "2026-11-30T23:59:59.999Z"),
        ] {
            assert_eq!(past_moment("--at", text, now).map(exact).as_deref(), Ok(expected));
        }
        assert!(["14", "25:00", "noon"].iter().all(|text| past_moment("--at", text, now).is_err()));
    }

    /// 2026-12-23T07:50:00Z.
    const NOW: Timestamp = Timestamp(1_798_012_200_000);

    fn shown(from: &str, to: &str, by: By) -> Result<Vec<String>, String> {
        let read = |text: &str| (!text.is_empty()).then(|| parse("from", text)).transpose();
        let bounds = bounds(read(from)?, read(to)?, by, NOW)?;
        Ok(bounds.iter().map(|bound| crate::directory::rules::cell::time(*bound)).collect())
    }

    #[test]
    fn periods_end_with_hours_days_and_months_in_utc() {
        let day = |text: &str| format!("{text}T00:00:00Z");
        for (from, to, by, expected) in [
            ("2026-11-15", "2027-01-02", By::Month, vec!["2026-11-15", "2026-12-01", "2027-01-01", "2027-01-02"]),
            ("2026-12-30", "2027-01-01", By::Day, vec!["2026-12-30", "2026-12-31", "2027-01-01"]),
            ("2026-12-30", "2027-01-01", By::Total, vec!["2026-12-30", "2027-01-01"]),
        ] {
            assert_eq!(shown(from, to, by), Ok(expected.into_iter().map(day).collect()), "{from}");
        }
        let running = vec!["2026-12-01T00:00:00Z".to_owned(), "2026-12-23T08:00:00Z".to_owned()];
        assert_eq!(shown("", "", By::Total), Ok(running));
        assert_eq!(shown("2026-12-22T22:00Z", "2026-12-23", By::Hour).map(|bounds| bounds.len()), Ok(3));
    }

    #[test]
    fn what_is_no_period_is_refused_with_what_is_allowed() {
        for (from, to, by, why) in [
            ("yesterday", "", By::Day, "such as 2026-12-01"),
            ("2026-12-01T14:30Z", "", By::Day, "a whole hour"),
            ("2026-12-02", "2026-12-01", By::Day, "the end must be later"),
            ("2026-01-01", "2026-12-01", By::Hour, "more than 744 periods"),
        ] {
            assert!(shown(from, to, by).is_err_and(|error| error.contains(why)), "{from} {to}");
        }
    }
}
