//! `bulkhead usage`: what accounts have used.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::endpoints::{cells, monitoring};
use bulkhead_model::text::bytes;
use bulkhead_model::{
    CellId,
    api::usage::{By, UsageReport, UsedAccount, UsedPeriod},
};
use clap::{Args, ValueEnum};
use std::cmp::Reverse;

#[derive(Debug, Args)]
pub struct Usage {
    /// Show one account only, period by period.
    account: Option<Who>,
    /// Begin with this date or hour (UTC). Default: the first of this month.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End with this date or hour (UTC), which is not included. Default: now.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Length of a period. Default: all in one.
    #[arg(long, value_enum)]
    by: Option<Period>,
    /// Show each bucket of the account.
    #[arg(long, requires = "account")]
    buckets: bool,
    /// Show the accounts of this cell only.
    #[arg(long, conflicts_with = "account")]
    cell: Option<CellId>,
    /// Show the accounts with the most of this first.
    #[arg(long, value_enum, default_value_t = Column::ByteHours, conflicts_with = "account")]
    top: Column,
    /// Print comma-separated values, with exact numbers.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Period {
    Hour,
    Day,
    Month,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Column {
    ByteHours,
    Bytes,
    Objects,
    Versions,
    Uploads,
    Requests,
    Reads,
    Writes,
    Lists,
    Deletes,
    Errors,
    BytesIn,
    BytesOut,
}

impl Column {
    fn of(self, used: &UsedPeriod) -> u64 {
        match self {
            Self::ByteHours => used.byte_hours,
            Self::Bytes => used.bytes,
            Self::Objects => used.objects,
            Self::Requests => used.traffic.requests(),
            Self::Versions => used.versions,
            Self::Uploads => used.uploads,
            Self::Reads => used.traffic.reads,
            Self::Writes => used.traffic.writes,
            Self::Lists => used.traffic.lists,
            Self::Deletes => used.traffic.deletes,
            Self::Errors => used.traffic.errors,
            Self::BytesIn => used.traffic.bytes_in,
            Self::BytesOut => used.traffic.bytes_out,
        }
    }
}

/// A row: what it is about, and the period.
type Row = (String, UsedPeriod);

impl Usage {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let by = match self.by {
            Some(Period::Hour) => By::Hour,
            Some(Period::Day) => By::Day,
            Some(Period::Month) => By::Month,
            None => By::Total,
        };
        let query = [("by", Some(by.name().to_owned())), ("from", self.from.clone()), ("to", self.to.clone())];
        let report = match &self.account {
            Some(account) => api.call(monitoring::ACCOUNT_USAGE.of(account).with_all(&query)).await?,
            None => of_all(api, self.cell.as_ref(), &query).await?,
        };
        let mut rows = self.rows(&report);
        rows.retain(|(_, used)| !used.is_empty());
        let text = if self.csv { csv(&rows) } else { people(&rows, &report) };
        Ok(Output::new(text, &report))
    }

    fn rows(&self, report: &UsageReport) -> Vec<Row> {
        let named = |used: &UsedAccount| format!("{} {}", used.account_id, used.display_name);
        if self.buckets {
            let buckets = report.accounts.iter().flat_map(|used| &used.buckets);
            let name = |bucket: &Option<String>| bucket.clone().unwrap_or_else(|| "(no bucket)".to_owned());
            return buckets.flat_map(|one| one.periods.iter().map(|period| (name(&one.bucket), *period))).collect();
        }
        let of_account = |used: &UsedAccount| {
            let name = named(used);
            used.sum().into_iter().map(move |period| (name.clone(), period)).collect::<Vec<_>>()
        };
        let mut rows: Vec<Row> = report.accounts.iter().flat_map(of_account).collect();
        if self.account.is_none() {
            rows.sort_by_key(|(_, used)| (used.from, Reverse(self.top.of(used))));
        }
        rows
    }
}

/// All accounts of one cell, or of all cells.
async fn of_all(
    api: &Connection,
    cell: Option<&CellId>,
    query: &[(&str, Option<String>)],
) -> Result<UsageReport, CliError> {
    let cells = match cell {
        Some(cell) => vec![cell.clone()],
        None => api
            .call(cells::LIST)
            .await?
            .into_iter()
            .filter(|cell| bulkhead_control_plane::directory::rules::cell::is_routed(&cell.state))
            .map(|cell| cell.cell)
            .collect(),
    };
    let mut whole: Option<UsageReport> = None;
    for cell in cells {
        let mut after = None;
        loop {
            let page = api.call(monitoring::CELL_USAGE.of(&cell).with_all(query).with("after", after)).await?;
            let Some(last) = page.accounts.last().map(|used| used.account_id) else { break };
            after = Some(last);
            match &mut whole {
                Some(whole) => whole.accounts.extend(page.accounts),
                None => whole = Some(page),
            }
        }
    }
    Ok(whole.unwrap_or_default())
}

fn people(rows: &[Row], report: &UsageReport) -> String {
    let row = |(name, used): &Row| {
        let traffic = &used.traffic;
        [
            time(used.from),
            name.clone(),
            bytes(used.byte_hours),
            bytes(used.bytes),
            used.objects.to_string(),
            used.versions.to_string(),
            used.uploads.to_string(),
            traffic.requests().to_string(),
            traffic.errors.to_string(),
            bytes(traffic.bytes_in),
            bytes(traffic.bytes_out),
        ]
    };
    let head = [
        "from",
        "account or bucket",
        "byte-hours",
        "bytes",
        "objects",
        "versions",
        "uploads",
        "requests",
        "errors",
        "in",
        "out",
    ];
    let text = table(head, rows.iter().map(row), "Nothing was used in this time.");
    let may_grow = "requests after that may still be reported";
    format!("{text}\nFinal until {}; {may_grow}.\n", time(report.final_until))
}

fn csv(rows: &[Row]) -> String {
    let mut text =
        "from,to,name,byte_hours,bytes,objects,versions,uploads,reads,writes,lists,deletes,errors,bytes_in,bytes_out\n"
            .to_owned();
    for (name, used) in rows {
        let UsedPeriod { from, to, byte_hours, bytes, objects, versions, uploads, traffic: t } = used;
        let name = name.replace('"', "\"\"");
        let numbers = [
            *byte_hours,
            *bytes,
            *objects,
            *versions,
            *uploads,
            t.reads,
            t.writes,
            t.lists,
            t.deletes,
            t.errors,
            t.bytes_in,
            t.bytes_out,
        ];
        let numbers = numbers.map(|number| number.to_string()).join(",");
        text.push_str(&format!("{},{},\"{name}\",{numbers}\n", time(*from), time(*to)));
    }
    text
}
