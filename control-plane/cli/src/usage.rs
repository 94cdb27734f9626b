//! `bulkhead usage`: reports storage, requests and traffic as a table or as CSV.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::{
    endpoints::{cells, monitoring},
    limits::USAGE_CELLS_AT_ONCE,
    names::label,
};
use bulkhead_model::{
    CellId,
    api::usage::{By, UsageReport, UsedAccount, UsedPeriod},
    text::bytes,
};
use clap::{Args, ValueEnum};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::cmp::Reverse;

#[derive(Debug, Args)]
pub struct Usage {
    /// Account name, email address or id. Default: all accounts.
    account: Option<Who>,
    /// Start date or hour in UTC, such as 2026-12-01 or 2026-12-01T14:00Z. Default: the start of this month.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End date or hour in UTC (exclusive). Default: now.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Split the report into periods of this length. Default: one total.
    #[arg(long, value_name = "PERIOD", value_enum)]
    by: Option<Period>,
    /// Show each bucket of the account.
    #[arg(long, requires = "account")]
    buckets: bool,
    /// Show only the accounts in this cell.
    #[arg(long, conflicts_with = "account")]
    cell: Option<CellId>,
    /// Sort accounts by this value, largest first.
    #[arg(long, value_name = "COLUMN", value_enum, default_value_t = Column::ByteHours, conflicts_with = "account")]
    top: Column,
    /// Print CSV with exact numbers.
    ///
    /// Names that start with =, +, - or @ are prefixed with an apostrophe so that spreadsheets treat them as text.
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

/// The usage of one account, or one of its buckets, in one period.
struct Row<'a> {
    account: &'a UsedAccount,
    bucket: Option<&'a str>,
    used: UsedPeriod,
}

impl Usage {
    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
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
        // Each form takes long for many accounts, so only the requested one is built.
        if json {
            return Ok(Output::new(String::new(), &report));
        }
        let mut rows = self.rows(&report);
        rows.retain(|row| !row.used.is_empty());
        let text = if self.csv { csv(&rows) } else { people(&rows, &report, self.buckets) };
        Ok(Output::printed().and(&text))
    }

    fn rows<'a>(&self, report: &'a UsageReport) -> Vec<Row<'a>> {
        let mut rows: Vec<Row<'a>> = Vec::new();
        for account in &report.accounts {
            if self.buckets {
                for one in &account.buckets {
                    let bucket = Some(one.bucket.as_deref().unwrap_or("(no bucket)"));
                    rows.extend(one.periods.iter().map(|&used| Row { account, bucket, used }));
                }
            } else {
                rows.extend(account.sum().into_iter().map(|used| Row { account, bucket: None, used }));
            }
        }
        if self.account.is_none() {
            rows.sort_by_key(|row| (row.used.from, Reverse(self.top.of(&row.used))));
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
    let reports: Vec<_> = cells.iter().map(|cell| of_cell(api, cell, query)).collect();
    let reports: Vec<_> = stream::iter(reports).buffered(USAGE_CELLS_AT_ONCE).try_collect().await?;
    let final_until = reports.iter().flatten().map(|page| page.final_until).min().unwrap_or_default();
    Ok(UsageReport { final_until, accounts: reports.into_iter().flatten().flat_map(|page| page.accounts).collect() })
}

/// All pages of one cell.
async fn of_cell(
    api: &Connection,
    cell: &CellId,
    query: &[(&str, Option<String>)],
) -> Result<Vec<UsageReport>, CliError> {
    let mut pages = Vec::new();
    let mut after = None;
    loop {
        let page = api.call(monitoring::CELL_USAGE.of(cell).with_all(query).with("after", after)).await?;
        let Some(last) = page.accounts.last() else { return Ok(pages) };
        after = Some(last.account_id);
        pages.push(page);
    }
}

fn people(rows: &[Row<'_>], report: &UsageReport, by_bucket: bool) -> String {
    let row = |Row { account, bucket, used }: &Row<'_>| {
        let traffic = &used.traffic;
        [
            time(used.from),
            bucket.map_or_else(|| label(&account.display_name, account.account_id), str::to_owned),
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
    let sizes = sizes(report, by_bucket);
    let head = [
        "from",
        if by_bucket { "bucket" } else { "account" },
        "byte-hours",
        if sizes.is_empty() { "stored" } else { "logical" },
        "objects",
        "versions",
        "uploads",
        "requests",
        "errors",
        "in",
        "out",
    ];
    let text = table(head, rows.iter().map(row), "No usage in this period.") + &sizes + &queues(report);
    // The report has no time if no cell has any accounts.
    if report.accounts.is_empty() {
        return text;
    }
    format!("{text}\nUsage up to {} is final. Later figures may still increase.\n", time(report.final_until))
}

/// A table of the accounts, and optionally their buckets, whose logical and stored sizes differ. Empty if there are none.
fn sizes(report: &UsageReport, by_bucket: bool) -> String {
    let mut all = Vec::new();
    for account in &report.accounts {
        let name = if by_bucket { "(all buckets)".into() } else { label(&account.display_name, account.account_id) };
        all.extend(account.current.map(|sizes| (name, sizes)));
        if by_bucket {
            all.extend(account.buckets.iter().filter_map(|one| one.bucket.clone().zip(one.current)));
        }
    }
    all.retain(|(_, sizes)| sizes.logical_bytes != sizes.stored_bytes);
    if all.is_empty() {
        return String::new();
    }
    all.sort_by_key(|(_, sizes)| Reverse(sizes.logical_bytes));
    let head = [if by_bucket { "bucket" } else { "account" }, "logical", "stored"];
    let rows = all.into_iter().map(|(name, sizes)| [name, bytes(sizes.logical_bytes), bytes(sizes.stored_bytes)]);
    format!("\nCurrent sizes with shared data:\n{}", table(head, rows, ""))
}

/// A table of the accounts that use queues, the largest first. Empty if there are none.
fn queues(report: &UsageReport) -> String {
    let mut accounts: Vec<_> = report.accounts.iter().filter_map(|account| Some((account, account.queues?))).collect();
    if accounts.is_empty() {
        return String::new();
    }
    accounts.sort_by_key(|(_, used)| Reverse(used.bytes));
    let rows = accounts.iter().map(|(account, used)| {
        let name = label(&account.display_name, account.account_id);
        [name, used.messages.to_string(), bytes(used.bytes), bytes(used.quota_bytes)]
    });
    format!("\nCurrently in queues:\n{}", table(["account", "messages", "size", "quota"], rows, ""))
}

/// Scripts may read columns by position, so new columns go at the end.
const CSV_HEADER: &str = "from,to,name,byte_hours,bytes,objects,versions,uploads,reads,writes,lists,deletes,errors,bytes_in,bytes_out,\
    account_id,account_name\n";

fn csv(rows: &[Row<'_>]) -> String {
    let mut text = CSV_HEADER.to_owned();
    for Row { account, bucket, used } in rows {
        let UsedPeriod { from, to, byte_hours, bytes, objects, versions, uploads, traffic: t } = used;
        let id = account.account_id;
        let account_name = csv_text(&account.display_name);
        let name = csv_text(&bucket.map_or_else(|| format!("{id} {}", account.display_name), str::to_owned));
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
        text.push_str(&format!("{},{},{name},{numbers},{id},{account_name}\n", time(*from), time(*to)));
    }
    text
}

/// Quotes a CSV field and prevents spreadsheets from evaluating it as a formula.
fn csv_text(text: &str) -> String {
    let prefix = if text.trim_start().starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    format!("\"{prefix}{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for formula in ["=1+1", "+1", "-1", "@A1", "\t=1"] {
            assert_eq!(csv_text(formula), format!("\"'{formula}\""));
        }
        assert_eq!(csv_text(r#"team-a, "b""#), r#""team-a, ""b""""#);
    }
}
