//! Parses the times that users specify, and splits usage reports into hours, days or months. The default time zone is
//! UTC.

use crate::dates::format_time;
use bulkhead_model::{Timestamp, api::usage::Granularity};
use time::{Date, Duration, Month, OffsetDateTime, Time, format_description::well_known::Iso8601};

/// Maximum number of periods in one query: the hours in a month.
pub const PERIODS_MAX: usize = 744;

/// Parses a date or a whole hour, such as `2026-12-01` or `2026-12-01 14:00`.
///
/// # Errors
/// Fails if the text has another format. The message lists the accepted formats.
pub fn parse_hour(parameter_name: &str, text: &str) -> Result<OffsetDateTime, String> {
    parse_date_or_time(text).filter(|time| is_whole_hour(*time)).ok_or_else(|| {
        format!(
            "{parameter_name} is {text}, but must be a date or a whole hour, such as 2026-12-01 or \"2026-12-01 \
             14:00\" (UTC)"
        )
    })
}

/// Parses a date with an optional time.
///
/// # Errors
/// Fails if the text has another format. The message lists the accepted formats.
pub fn parse_time(parameter_name: &str, text: &str) -> Result<Timestamp, String> {
    let ms = parse_date_or_time(text).map(|time| (time.unix_timestamp_nanos() + 500_000) / 1_000_000);
    ms.map(|ms| Timestamp(u64::try_from(ms).unwrap_or_default())).ok_or_else(|| {
        format!(
            "{parameter_name} is {text}, but must be a date or time, such as 2026-12-01 or \"2026-12-01 14:05\" (UTC)"
        )
    })
}

/// Like [`parse_time`], but also accepts a time of day: `14:05` is the most recent 14:05 UTC.
///
/// # Errors
/// Fails if the text has another format. The message lists the accepted formats.
pub fn parse_past_time(parameter_name: &str, text: &str, now: Timestamp) -> Result<Timestamp, String> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    match parse_time(parameter_name, &format!("1970-01-01T{text}Z")) {
        Ok(Timestamp(time_of_day)) if text.contains(':') => {
            Ok(Timestamp(now.0.saturating_sub((now.0 + DAY_MS - time_of_day) % DAY_MS)))
        }
        Ok(_) | Err(_) => parse_time(parameter_name, text)
            .map_err(|reason| format!("{reason}, or 14:05 for the most recent 14:05 UTC")),
    }
}

/// Formats a time with milliseconds, in a form that [`parse_time`] accepts.
pub fn format_with_millis(timestamp: Timestamp) -> String {
    format_time(timestamp).replace('Z', &format!(".{:03}Z", timestamp.0 % 1_000))
}

fn parse_date_or_time(text: &str) -> Option<OffsetDateTime> {
    let text = text.trim();
    let Some((date, time)) = text.split_once(['T', ' ']) else {
        return Date::parse(text, &Iso8601::DATE).ok().map(|date| date.midnight().assume_utc());
    };
    let time = time.trim_start().replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    let zone = if time.contains(['Z', '+', '-']) { "" } else { "Z" };
    OffsetDateTime::parse(&format!("{date}T{time}{zone}"), &Iso8601::DEFAULT).ok()
}

/// Returns the boundaries of the periods between `from` (default: the start of this month) and `to` (default: the end
/// of this hour).
///
/// # Errors
/// Fails if the range is empty or has too many periods.
pub fn period_boundaries(
    from: Option<OffsetDateTime>,
    to: Option<OffsetDateTime>,
    granularity: Granularity,
    now: Timestamp,
) -> Result<Vec<Timestamp>, String> {
    let now = i64::try_from(now.0 / 1_000).ok().and_then(|now| OffsetDateTime::from_unix_timestamp(now).ok());
    let now = now.ok_or("the system clock is out of range")?;
    let month_start = now.date().replace_day(1).unwrap_or(now.date()).midnight().assume_utc();
    let current_hour_end =
        now.replace_time(Time::from_hms(now.hour(), 0, 0).unwrap_or(Time::MIDNIGHT)) + Duration::HOUR;
    let from = from.unwrap_or(month_start);
    let to = to.unwrap_or(current_hour_end);
    if from >= to {
        return Err(format!("invalid time range {from} to {to}: the end must be later than the start"));
    }

    let mut boundaries = vec![from];
    while let Some(next) = boundaries.last().map(|last| next_boundary(*last, granularity, to)).filter(|next| *next < to)
    {
        if boundaries.len() >= PERIODS_MAX {
            return Err(format!(
                "the range has more than {PERIODS_MAX} periods; use a shorter range or longer periods"
            ));
        }
        boundaries.push(next);
    }

    boundaries.push(to);
    let to_timestamp =
        |boundary: OffsetDateTime| u64::try_from(boundary.unix_timestamp()).map(|seconds| Timestamp(seconds * 1_000));
    boundaries
        .into_iter()
        .map(to_timestamp)
        .collect::<Result<_, _>>()
        .map_err(|_| "the range must not start before 1970".to_owned())
}

fn is_whole_hour(time: OffsetDateTime) -> bool {
    time.unix_timestamp_nanos() % 3_600_000_000_000 == 0
}

/// Returns the start of the next period.
fn next_boundary(start: OffsetDateTime, granularity: Granularity, end: OffsetDateTime) -> OffsetDateTime {
    let midnight = |date: Option<Date>| date.map_or(end, |date| date.midnight().assume_utc());
    match granularity {
        Granularity::Hour => start + Duration::HOUR,
        Granularity::Day => midnight(start.date().next_day()),
        Granularity::Month => {
            let year = start.year();
            let month = start.month().next();
            let year = if month == Month::January { year + 1 } else { year };
            midnight(Date::from_calendar_date(year, month, 1).ok())
        }
        Granularity::Total => end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_is_its_latest_occurrence_and_milliseconds_are_kept() {
        let now = parse_time("now", "2026-12-02T09:30Z").expect("a time");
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
            assert_eq!(parse_past_time("--at", text, now).map(format_with_millis).as_deref(), Ok(expected));
        }

        assert!(["14", "25:00", "noon"].iter().all(|text| parse_past_time("--at", text, now).is_err()));
    }

    /// 2026-12-23T07:50:00Z.
    const NOW: Timestamp = Timestamp(1_798_012_200_000);

    fn formatted_boundaries(from: &str, to: &str, granularity: Granularity) -> Result<Vec<String>, String> {
        let parse = |text: &str| (!text.is_empty()).then(|| parse_hour("from", text)).transpose();
        let boundaries = period_boundaries(parse(from)?, parse(to)?, granularity, NOW)?;
        Ok(boundaries.iter().map(|boundary| format_time(*boundary)).collect())
    }

    #[test]
    fn periods_end_at_utc_hour_day_and_month_boundaries() {
        let day = |text: &str| format!("{text}T00:00:00Z");
        for (from, to, granularity, expected) in [
            (
                "2026-11-15",
                "2027-01-02",
                Granularity::Month,
                vec!["2026-11-15", "2026-12-01", "2027-01-01", "2027-01-02"],
            ),
            ("2026-12-30", "2027-01-01", Granularity::Day, vec!["2026-12-30", "2026-12-31", "2027-01-01"]),
            ("2026-12-30", "2027-01-01", Granularity::Total, vec!["2026-12-30", "2027-01-01"]),
        ] {
            assert_eq!(
                formatted_boundaries(from, to, granularity),
                Ok(expected.into_iter().map(day).collect()),
                "{from}"
            );
        }

        let current_month = vec!["2026-12-01T00:00:00Z".to_owned(), "2026-12-23T08:00:00Z".to_owned()];
        assert_eq!(formatted_boundaries("", "", Granularity::Total), Ok(current_month));
        assert_eq!(
            formatted_boundaries("2026-12-22T22:00Z", "2026-12-23", Granularity::Hour)
                .map(|boundaries| boundaries.len()),
            Ok(3)
        );
    }

    #[test]
    fn invalid_period_is_rejected_with_allowed_values() {
        for (from, to, granularity, reason) in [
            ("yesterday", "", Granularity::Day, "such as 2026-12-01"),
            ("2026-12-01T14:30Z", "", Granularity::Day, "a whole hour"),
            ("2026-12-02", "2026-12-01", Granularity::Day, "the end must be later"),
            ("2026-01-01", "2026-12-01", Granularity::Hour, "more than 744 periods"),
        ] {
            assert!(
                formatted_boundaries(from, to, granularity).is_err_and(|error| error.contains(reason)),
                "{from} {to}"
            );
        }
    }
}
