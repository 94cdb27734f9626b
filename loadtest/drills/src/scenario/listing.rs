//! `listing`: creates many keys, lists them page by page and with a delimiter, and counts the index entries that the
//! cell read.

use crate::service_under_test::ServiceOptions;
use bulkhead_loadtest::{
    client::{FullListing, ListQuery, PayloadSigning, S3Target, Session},
    clock,
    fleet::{LocalCluster, ProcessRole},
    load::LoadAccount,
};
use clap::Args;
use std::{sync::Arc, time::Duration};

/// The node metric that counts the index entries read by listings.
const ENTRIES_READ_METRIC: &str = "bulkhead_cell_list_entries_touched_total";
/// A listing with a delimiter may read an entry for each prefix and a few more at page boundaries.
const ENTRIES_READ_PER_PREFIX_MAX: u64 = 4;

#[derive(Debug, Args)]
pub struct ListingOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Keys to create
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Number of prefixes
    #[arg(long, default_value_t = 10)]
    prefixes: u64,
    /// Keys per page
    #[arg(long, default_value_t = 1000)]
    page: u32,
    /// Number of clients that create the keys
    #[arg(long, default_value_t = 64)]
    clients: u64,
    /// List this existing bucket instead of creating one
    #[arg(long)]
    bucket: Option<String>,
}

/// Result and cost of one listing.
struct Measurement {
    listing: FullListing,
    elapsed: Duration,
    /// The number of index entries read by all nodes, or `None` if their metrics are unavailable.
    entries_read: Option<u64>,
}

/// Creates the keys, lists them with and without a delimiter, and prints the cost.
///
/// # Errors
/// Fails if a listing does not return exactly the keys in order, or the delimiter listing reads far more entries than
/// there are prefixes.
pub async fn run(options: &ListingOptions) -> anyhow::Result<()> {
    let service = options.service.connect_or_start().await?;
    let bucket = match &options.bucket {
        Some(bucket) => bucket.clone(),
        None => create_keys(options, &service.target).await?,
    };

    let mut session = Session::new(service.target.clone(), PayloadSigning::Unsigned);
    let query_without_delimiter = ListQuery { bucket: &bucket, max_keys: Some(options.page), ..Default::default() };
    let result_without_delimiter = measure(&mut session, &query_without_delimiter, &service.cluster).await?;
    let keys: Vec<String> = (0..options.keys).map(|index| key(options.prefixes, index)).collect();
    check_listed_keys(&result_without_delimiter.listing, keys)?;
    print_measurement("plain", &result_without_delimiter, result_without_delimiter.listing.objects.len());

    let delimiter_query = ListQuery { delimiter: Some("/"), ..query_without_delimiter };
    let delimiter_result = measure(&mut session, &delimiter_query, &service.cluster).await?;
    let expected_prefixes = options.prefixes.min(options.keys);
    anyhow::ensure!(
        delimiter_result.listing.objects.is_empty(),
        "the delimiter listing shows objects that have a prefix"
    );

    anyhow::ensure!(
        delimiter_result.listing.prefixes.len() as u64 == expected_prefixes,
        "{} prefixes",
        delimiter_result.listing.prefixes.len()
    );

    print_measurement("delimiter", &delimiter_result, delimiter_result.listing.prefixes.len());
    if let Some(entries_read) = delimiter_result.entries_read {
        let max_entries = expected_prefixes * ENTRIES_READ_PER_PREFIX_MAX;
        anyhow::ensure!(
            entries_read <= max_entries,
            "the delimiter listing touched {entries_read} keys; {max_entries} are allowed"
        );
    }

    Ok(())
}

/// Returns the key with this index. Consecutive indexes get different prefixes, so that the keys are spread evenly over
/// the prefixes.
fn key(prefix_count: u64, index: u64) -> String {
    let prefix_count = prefix_count.max(1);
    format!("prefix-{:02}/{:08}", index % prefix_count, index / prefix_count)
}

async fn create_keys(options: &ListingOptions, target: &Arc<S3Target>) -> anyhow::Result<String> {
    let account = LoadAccount::with_new_bucket(target, "listing").await?;
    let started_at = clock::now();
    let prefix_count = options.prefixes;
    account.populate(0..options.keys, 16, options.clients, move |index| key(prefix_count, index)).await?;
    let bucket = account.bucket;

    let seconds = (clock::now() - started_at).as_secs_f64();
    println!(
        "created {} keys in {bucket} in {seconds:.1} s, {:.0} per second",
        options.keys,
        options.keys as f64 / seconds
    );

    Ok(bucket)
}

async fn measure(session: &mut Session, query: &ListQuery<'_>, cluster: &LocalCluster) -> anyhow::Result<Measurement> {
    let before = total_entries_read(cluster).await?;
    let started_at = clock::now();
    let listing = session.list_all(query).await.require_ok("listing")?;
    let elapsed = clock::now() - started_at;
    let entries_read = before.zip(total_entries_read(cluster).await?).map(|(before, after)| after - before);
    Ok(Measurement { listing, elapsed, entries_read })
}

/// Sums the metric over all nodes. Returns `None` if their metrics are unavailable.
async fn total_entries_read(cluster: &LocalCluster) -> anyhow::Result<Option<u64>> {
    let Ok(nodes) = cluster.processes_with_role(ProcessRole::Cell, None).await else { return Ok(None) };
    let mut sum = 0;
    for process in nodes.iter().filter(|process| process.alive) {
        let Some(text) = process.listener("admin")?.get("/metrics").await else { return Ok(None) };
        sum += sum_counter(&text, ENTRIES_READ_METRIC);
    }
    Ok(Some(sum))
}

/// Sums a counter of Prometheus' text format over all labels.
fn sum_counter(text: &str, name: &str) -> u64 {
    let parse_value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let rest = if rest.starts_with('{') { rest.split_once('}')?.1 } else { rest };
        rest.strip_prefix(' ')?.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    text.lines().filter_map(parse_value).sum::<f64>() as u64
}

fn check_listed_keys(listing: &FullListing, mut expected: Vec<String>) -> anyhow::Result<()> {
    expected.sort_unstable();
    anyhow::ensure!(
        listing.objects.len() == expected.len(),
        "{} keys listed, {} exist",
        listing.objects.len(),
        expected.len()
    );

    for (object, key) in listing.objects.iter().zip(&expected) {
        anyhow::ensure!(&object.key == key, "the listing shows {:?} where {key:?} belongs", object.key);
    }
    Ok(())
}

fn print_measurement(label: &str, measurement: &Measurement, entry_count: usize) {
    let seconds = measurement.elapsed.as_secs_f64();
    let pages = measurement.listing.pages;
    println!(
        "{label:<9} listing: {entry_count} entries in {pages} pages in {seconds:.3} s, {:.0} per second",
        entry_count as f64 / seconds
    );

    match measurement.entries_read {
        Some(entries_read) => {
            println!(
                "{label:<9} listing: touched {entries_read} index entries, {} per page",
                entries_read / pages.max(1)
            )
        }
        None => println!("{label:<9} listing: the cell's counter cannot be read from here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_sums_all_labels_and_ignores_similar_names() {
        let text =
            "# TYPE a_total counter\na_total{cell=\"c1\"} 3\na_total{cell=\"c2\"} 4\na_total_more 9\na_total 1\n";
        assert_eq!(sum_counter(text, "a_total"), 8);
        assert_eq!(sum_counter(text, "b_total"), 0);
    }
}
