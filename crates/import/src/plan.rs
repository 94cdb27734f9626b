//! Surveys the source for `bulkhead import plan`. Changes nothing, and needs no import key.

use crate::{
    Destination, Findings, Mode, Result, Source,
    buckets::{BucketState, Occupant},
    limits, objects,
    operator::Operator,
    pass::{Import, PassReport, affects_all_buckets},
};
use bulkhead_model::{Timestamp, text::format_duration};
use bytes::Bytes;
use http::{Method, Response, header::DATE};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub report: PassReport,
    /// The time for the first run, at the speed at which the source could be read.
    pub copy_time: Duration,
    /// The time for the last run and for `finish`, during which writes must be stopped.
    pub pause: Duration,
}

impl<O: Operator> Import<'_, O> {
    /// `occupants` must have all buckets of the account, and the selected names that other accounts have.
    pub async fn plan(&self, occupants: &BTreeMap<String, Occupant>) -> Result<Plan> {
        let findings = &self.options.findings;
        let mut plan = Plan { report: self.classify(occupants), ..Plan::default() };
        self.omit_deleted_buckets(&mut plan.report).await?;
        self.sync_identities(occupants, &mut plan.report, Mode::Plan).await;

        let names = &self.selection.buckets;
        let sizes = self.selection.approximate_sizes().await;
        let total_bytes = names.iter().filter_map(|name| sizes.get(name)).sum();
        for bucket in &mut plan.report.buckets {
            if matches!(bucket.state, BucketState::Finished | BucketState::Deleted) || !names.contains(&bucket.name) {
                continue;
            }

            self.announce(format!("Listing {}", bucket.name), Some(total_bytes));
            match self.survey(&bucket.name).await {
                Ok(survey) => {
                    bucket.totals = survey.totals;
                    plan.copy_time += survey.estimated_copy_time;
                    plan.pause += 2 * survey.listing_time;
                }
                Err(error) if affects_all_buckets(&error) => return Err(error),
                Err(error) => findings.error(&bucket.name, error),
            }
        }

        self.warn_about_uploads(&plan.report).await;
        Ok(plan)
    }

    async fn survey(&self, bucket: &str) -> Result<objects::Survey> {
        let clock = &self.selection.source.env().clock;
        let started_at = clock.now();
        self.settings().sync(bucket, Mode::Plan).await?;
        let settings_time = clock.now() - started_at;

        let mut survey = objects::survey(&self.selection.source, bucket, self.options).await?;
        survey.listing_time += settings_time;
        Ok(survey)
    }
}

/// Checks that the destination responds, and that its clock agrees with that of the source. The destination's key need
/// not be valid.
pub async fn check_clocks(source: &Source, destination: &Destination, findings: &Findings) -> Result<()> {
    let clock = &source.env().clock;
    let source_offset = clock_offset(&source.head("", "").send_for_any_status().await?, clock.wall_time());
    let destination_offset = match destination.request(Method::HEAD, "", "").send_for_any_status().await {
        Ok(response) => clock_offset(&response, clock.wall_time()),
        Err(error) => {
            findings.error("destination", format!("{error}. Check --endpoint-url and --ca-bundle"));
            return Ok(());
        }
    };

    let Some((source_offset, destination_offset)) = source_offset.zip(destination_offset) else {
        findings.warning("clocks", "not compared, because a response has no date");
        return Ok(());
    };

    let skew = Duration::from_secs(source_offset.abs_diff(destination_offset));
    if skew > limits::CLOCK_SKEW_MAX {
        let effect = if source_offset > destination_offset {
            "ahead of Bulkhead's, so new versions cannot be imported until Bulkhead reaches their dates"
        } else {
            "behind Bulkhead's, so locks and lifecycle rules would end earlier here"
        };
        findings.warning("clocks", format!("the source's clock is {} {effect}", format_duration(skew)));
    }
    Ok(())
}

/// The seconds by which the server's clock is ahead of `now`.
fn clock_offset(response: &Response<Bytes>, now: Timestamp) -> Option<i64> {
    let date = Timestamp::from(httpdate::parse_http_date(response.headers().get(DATE)?.to_str().ok()?).ok()?);
    Some(i64::try_from(date.unix_seconds()).ok()? - i64::try_from(now.unix_seconds()).ok()?)
}
