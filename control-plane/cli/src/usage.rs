//! `bulkhead usage`: reports storage, requests and traffic as a table or as CSV.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    output::{format_time, render_table},
};
use crate::{
    account_limits::bucket_quota_text,
    account_names::account_label,
    endpoints::{cells, monitoring},
    limits::CONCURRENT_USAGE_FETCHES_MAX,
    usage_space::{NodeSpace, fetch_space, space_table, undo_logs_table},
};
use bulkhead_model::{
    CellId,
    api::usage::{AccountUsageReport, Granularity, PeriodUsage, UsageReport},
    text::format_bytes,
};
use clap::{Args, ValueEnum};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use std::cmp::Reverse;

#[derive(Debug, Args)]
pub struct Usage {
    /// Account name, email address or id. Default: all accounts.
    account: Option<AccountRef>,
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
    #[arg(long, value_name = "COLUMN", value_enum, default_value_t = SortColumn::ByteHours, conflicts_with = "account")]
    top: SortColumn,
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
enum SortColumn {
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

impl SortColumn {
    fn value(self, usage: &PeriodUsage) -> u64 {
        match self {
            Self::ByteHours => usage.byte_hours,
            Self::Bytes => usage.bytes,
            Self::Objects => usage.objects,
            Self::Requests => usage.traffic.requests(),
            Self::Versions => usage.noncurrent_versions,
            Self::Uploads => usage.uploads,
            Self::Reads => usage.traffic.reads,
            Self::Writes => usage.traffic.writes,
            Self::Lists => usage.traffic.lists,
            Self::Deletes => usage.traffic.deletes,
            Self::Errors => usage.traffic.errors,
            Self::BytesIn => usage.traffic.bytes_in,
            Self::BytesOut => usage.traffic.bytes_out,
        }
    }
}

/// The usage of one account, or one of its buckets, in one period.
struct Row<'a> {
    account: &'a AccountUsageReport,
    bucket: Option<&'a str>,
    usage: PeriodUsage,
}

#[derive(Serialize)]
struct UsageWithSpace<'a> {
    #[serde(flatten)]
    report: &'a UsageReport,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disks: Vec<NodeSpace>,
}

impl Usage {
    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
        let granularity = match self.by {
            Some(Period::Hour) => Granularity::Hour,
            Some(Period::Day) => Granularity::Day,
            Some(Period::Month) => Granularity::Month,
            None => Granularity::Total,
        };

        let query = [("by", Some(granularity.name().to_owned())), ("from", self.from.clone()), ("to", self.to.clone())];
        let (report, disks) = match &self.account {
            Some(account) => {
                (api.call(monitoring::ACCOUNT_USAGE.with_ids(account).with_queries(&query)).await?, Vec::new())
            }
            None => {
                let cells = selected_cells(api, self.cell.as_ref()).await?;
                let report = fetch_usage_of_all_accounts(api, &cells, &query).await?;
                (report, if self.csv { Vec::new() } else { fetch_space(api, &cells).await })
            }
        };

        // Building either output is slow if there are many accounts, so only the requested one (text or JSON) is built.
        if json {
            return Ok(Output::new(String::new(), &UsageWithSpace { report: &report, disks }));
        }

        let mut rows = self.rows(&report);
        rows.retain(|row| !row.usage.is_empty());
        let text = if self.csv { format_csv(&rows) } else { format_table(&rows, &report, &disks, self.buckets) };
        Ok(Output::already_printed().append_text(&text))
    }

    fn rows<'a>(&self, report: &'a UsageReport) -> Vec<Row<'a>> {
        let mut rows: Vec<Row<'a>> = Vec::new();
        for account in &report.accounts {
            if self.buckets {
                for bucket_usage in &account.buckets {
                    let bucket = Some(bucket_usage.bucket.as_deref().unwrap_or("(no bucket)"));
                    rows.extend(bucket_usage.periods.iter().map(|&usage| Row { account, bucket, usage }));
                }
            } else {
                rows.extend(account.totals_by_period().into_iter().map(|usage| Row { account, bucket: None, usage }));
            }
        }

        if self.account.is_none() {
            rows.sort_by_key(|row| (row.usage.from, Reverse(self.top.value(&row.usage))));
        }
        rows
    }
}

/// Returns the given cell, or else all cells that serve accounts.
async fn selected_cells(api: &Connection, cell: Option<&CellId>) -> Result<Vec<CellId>, CliError> {
    if let Some(cell) = cell {
        return Ok(vec![cell.clone()]);
    }
    let all_cells = api.call(cells::LIST).await?.into_iter();
    Ok(all_cells.filter(|cell| bulkhead_api::is_routed(&cell.state)).map(|cell| cell.cell).collect())
}

async fn fetch_usage_of_all_accounts(
    api: &Connection,
    cells: &[CellId],
    query: &[(&str, Option<String>)],
) -> Result<UsageReport, CliError> {
    let reports: Vec<_> = cells.iter().map(|cell| fetch_cell_pages(api, cell, query)).collect();
    let reports: Vec<_> = stream::iter(reports).buffered(CONCURRENT_USAGE_FETCHES_MAX).try_collect().await?;
    let final_until = reports.iter().flatten().map(|page| page.final_until).min().unwrap_or_default();
    Ok(UsageReport { final_until, accounts: reports.into_iter().flatten().flat_map(|page| page.accounts).collect() })
}

/// Fetches all pages of one cell's usage report.
async fn fetch_cell_pages(
    api: &Connection,
    cell: &CellId,
    query: &[(&str, Option<String>)],
) -> Result<Vec<UsageReport>, CliError> {
    let mut pages = Vec::new();
    let mut after = None;
    loop {
        let page =
            api.call(monitoring::CELL_USAGE.with_ids(cell).with_queries(query).with_query("after", after)).await?;
        let Some(last) = page.accounts.last() else { return Ok(pages) };
        after = Some(last.account_id);
        pages.push(page);
    }
}

fn format_table(rows: &[Row<'_>], report: &UsageReport, disks: &[NodeSpace], by_bucket: bool) -> String {
    let format_row = |Row { account, bucket, usage }: &Row<'_>| {
        let traffic = &usage.traffic;
        [
            format_time(usage.from),
            bucket.map_or_else(|| account_label(&account.display_name, account.account_id), str::to_owned),
            format_bytes(usage.byte_hours),
            format_bytes(usage.bytes),
            usage.objects.to_string(),
            usage.noncurrent_versions.to_string(),
            usage.uploads.to_string(),
            traffic.requests().to_string(),
            traffic.errors.to_string(),
            format_bytes(traffic.bytes_in),
            format_bytes(traffic.bytes_out),
        ]
    };

    let sizes_table = logical_and_stored_sizes_table(report, by_bucket);
    let headings = [
        "from",
        if by_bucket { "bucket" } else { "account" },
        "byte-hours",
        if sizes_table.is_empty() { "stored" } else { "logical" },
        "objects",
        "versions",
        "uploads",
        "requests",
        "errors",
        "in",
        "out",
    ];

    let text = render_table(headings, rows.iter().map(format_row), "No usage in this period.")
        + &sizes_table
        + &bucket_quotas_table(report, by_bucket)
        + &queues_table(report)
        + &undo_logs_table(report)
        + &space_table(disks);
    // If no cell has any accounts, the report has no time up to which its figures are final, so omit the note about
    // that time.
    if report.accounts.is_empty() {
        return text;
    }
    format!("{text}\nUsage up to {} is final. Later figures may still increase.\n", format_time(report.final_until))
}

/// Formats a table of the accounts or buckets whose stored size differs from their logical size because their objects
/// share data. Returns an empty string if there are none.
fn logical_and_stored_sizes_table(report: &UsageReport, by_bucket: bool) -> String {
    let mut entries = Vec::new();
    for account in &report.accounts {
        let name =
            if by_bucket { "(all buckets)".into() } else { account_label(&account.display_name, account.account_id) };
        entries.extend(account.current_size.map(|sizes| (name, sizes)));
        if by_bucket {
            entries.extend(
                account
                    .buckets
                    .iter()
                    .filter_map(|bucket_usage| bucket_usage.bucket.clone().zip(bucket_usage.current_size)),
            );
        }
    }

    entries.retain(|(_, sizes)| sizes.logical_bytes != sizes.stored_bytes);
    if entries.is_empty() {
        return String::new();
    }

    entries.sort_by_key(|(_, sizes)| Reverse(sizes.logical_bytes));
    let headings = [if by_bucket { "bucket" } else { "account" }, "logical", "stored"];
    let rows = entries
        .into_iter()
        .map(|(name, sizes)| [name, format_bytes(sizes.logical_bytes), format_bytes(sizes.stored_bytes)]);
    format!("\nCurrent sizes with shared data:\n{}", render_table(headings, rows, ""))
}

/// Formats a table of the buckets that have a quota. Returns an empty string if there are none, or if the report is not
/// shown by bucket.
fn bucket_quotas_table(report: &UsageReport, by_bucket: bool) -> String {
    let mut rows = Vec::new();
    for usage in report.accounts.iter().flat_map(|account| &account.buckets) {
        if let (Some(bucket), Some(size), Some(quota)) = (&usage.bucket, usage.current_size, usage.quota) {
            rows.push([bucket.clone(), format_bytes(size.logical_bytes), bucket_quota_text(quota)]);
        }
    }

    if !by_bucket || rows.is_empty() {
        return String::new();
    }
    format!("\nCurrent bucket quotas:\n{}", render_table(["bucket", "size", "quota"], rows, ""))
}

/// Formats a table of the accounts that use message queues, largest first. Returns an empty string if there are none.
fn queues_table(report: &UsageReport) -> String {
    let mut accounts: Vec<_> = report.accounts.iter().filter_map(|account| Some((account, account.queues?))).collect();
    if accounts.is_empty() {
        return String::new();
    }

    accounts.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let rows = accounts.iter().map(|(account, usage)| {
        let name = account_label(&account.display_name, account.account_id);
        [name, usage.messages.to_string(), format_bytes(usage.bytes), format_bytes(usage.quota_bytes)]
    });
    format!("\nCurrently in queues:\n{}", render_table(["account", "messages", "size", "quota"], rows, ""))
}

/// The first line of the CSV output. Scripts may read columns by position, so new columns go at the end.
const CSV_HEADER: &str = "from,to,name,byte_hours,bytes,objects,versions,uploads,reads,writes,lists,deletes,errors,bytes_in,bytes_out,\
    account_id,account_name\n";

fn format_csv(rows: &[Row<'_>]) -> String {
    let mut text = CSV_HEADER.to_owned();
    for Row { account, bucket, usage } in rows {
        let PeriodUsage { from, to, byte_hours, bytes, objects, noncurrent_versions: versions, uploads, traffic } =
            usage;
        let id = account.account_id;
        let account_name = csv_field(&account.display_name);
        let name = csv_field(&bucket.map_or_else(|| format!("{id} {}", account.display_name), str::to_owned));
        let numbers = [
            *byte_hours,
            *bytes,
            *objects,
            *versions,
            *uploads,
            traffic.reads,
            traffic.writes,
            traffic.lists,
            traffic.deletes,
            traffic.errors,
            traffic.bytes_in,
            traffic.bytes_out,
        ];

        let numbers = numbers.map(|number| number.to_string()).join(",");
        text.push_str(&format!("{},{},{name},{numbers},{id},{account_name}\n", format_time(*from), format_time(*to)));
    }

    text
}

/// Quotes a CSV field and prevents spreadsheets from evaluating it as a formula.
fn csv_field(text: &str) -> String {
    let prefix = if text.trim_start().starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    format!("\"{prefix}{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_field_escapes_quotes_and_spreadsheet_formulas() {
        for formula in ["=1+1", "+1", "-1", "@A1", "\t=1"] {
            assert_eq!(csv_field(formula), format!("\"'{formula}\""));
        }
        assert_eq!(csv_field(r#"team-a, "b""#), r#""team-a, ""b""""#);
    }
}
