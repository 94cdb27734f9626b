//! `listing`: creates many keys, lists them page by page and with a delimiter, and counts the index entries that the cell read.

use crate::settings::Service;
use bulkhead_loadtest::{
    client::{ListQuery, Listed, PayloadHash, Session, Target},
    clock,
    fleet::{Cluster, Role},
    populate::populate,
};
use clap::Args;
use std::{sync::Arc, time::Duration};

/// Metric of a node: index entries read by listings.
const TOUCHED: &str = "bulkhead_cell_list_entries_touched_total";
/// A listing with a delimiter may read an entry for each prefix and a few more at page boundaries.
const TOUCHED_PER_PREFIX_MAX: u64 = 4;

#[derive(Debug, Args)]
pub struct Listing {
    #[command(flatten)]
    service: Service,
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
struct Measured {
    listed: Listed,
    took: Duration,
    /// Index entries read by all nodes; `None` if they cannot be asked.
    touched: Option<u64>,
}

/// Creates the keys, lists them both ways, and prints what it took.
///
/// # Errors
/// When a listing is not exactly the keys in order, or the delimiter listing reads far more entries than there are prefixes.
pub async fn run(listing: &Listing) -> anyhow::Result<()> {
    let site = listing.service.open().await?;
    let bucket = match &listing.bucket {
        Some(bucket) => bucket.clone(),
        None => create(listing, &site.target).await?,
    };
    let mut session = Session::new(site.target.clone(), PayloadHash::Unsigned);
    let plain = ListQuery { bucket: &bucket, max_keys: Some(listing.page), ..Default::default() };
    let pages = measure(&mut session, &plain, &site.cluster).await?;
    let keys: Vec<String> = (0..listing.keys).map(|index| key(listing.prefixes, index)).collect();
    check_order(&pages.listed, keys)?;
    print("plain", &pages, pages.listed.objects.len());
    let folded_query = ListQuery { delimiter: Some("/"), ..plain };
    let folded = measure(&mut session, &folded_query, &site.cluster).await?;
    let expected = listing.prefixes.min(listing.keys);
    anyhow::ensure!(folded.listed.objects.is_empty(), "the delimiter listing shows objects that have a prefix");
    anyhow::ensure!(folded.listed.prefixes.len() as u64 == expected, "{} prefixes", folded.listed.prefixes.len());
    print("delimiter", &folded, folded.listed.prefixes.len());
    if let Some(touched) = folded.touched {
        let allowed = expected * TOUCHED_PER_PREFIX_MAX;
        anyhow::ensure!(touched <= allowed, "the delimiter listing touched {touched} keys; {allowed} are allowed");
    }
    Ok(())
}

/// Neighbouring numbers get different prefixes, so every prefix has many keys.
fn key(prefixes: u64, index: u64) -> String {
    let prefixes = prefixes.max(1);
    format!("prefix-{:02}/{:08}", index % prefixes, index / prefixes)
}

async fn create(listing: &Listing, target: &Arc<Target>) -> anyhow::Result<String> {
    let bucket = super::new_bucket(target, "listing").await?;
    let begun = clock::now();
    let prefixes = listing.prefixes;
    populate(target, &bucket, 0..listing.keys, listing.clients, move |index| (key(prefixes, index), 16)).await?;
    let seconds = (clock::now() - begun).as_secs_f64();
    println!(
        "created {} keys in {bucket} in {seconds:.1} s, {:.0} per second",
        listing.keys,
        listing.keys as f64 / seconds
    );
    Ok(bucket)
}

async fn measure(session: &mut Session, query: &ListQuery<'_>, cluster: &Cluster) -> anyhow::Result<Measured> {
    let before = touched(cluster).await?;
    let begun = clock::now();
    let listed = session.list(query).await.required("listing")?;
    let took = clock::now() - begun;
    let touched = before.zip(touched(cluster).await?).map(|(before, after)| after - before);
    Ok(Measured { listed, took, touched })
}

/// Sums the metric over all nodes; `None` when they cannot be asked.
async fn touched(cluster: &Cluster) -> anyhow::Result<Option<u64>> {
    let Ok(nodes) = cluster.of(Role::Cell, None).await else { return Ok(None) };
    let mut sum = 0;
    for row in nodes.iter().filter(|row| row.alive) {
        let Some(text) = row.listener("admin")?.get("/metrics").await else { return Ok(None) };
        sum += counter(&text, TOUCHED);
    }
    Ok(Some(sum))
}

/// Sums a counter of Prometheus' text format over all labels.
fn counter(text: &str, name: &str) -> u64 {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let rest = if rest.starts_with('{') { rest.split_once('}')?.1 } else { rest };
        rest.strip_prefix(' ')?.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    text.lines().filter_map(value).sum::<f64>() as u64
}

fn check_order(listed: &Listed, mut expected: Vec<String>) -> anyhow::Result<()> {
    expected.sort_unstable();
    anyhow::ensure!(
        listed.objects.len() == expected.len(),
        "{} keys listed, {} exist",
        listed.objects.len(),
        expected.len()
    );
    for (object, key) in listed.objects.iter().zip(&expected) {
        anyhow::ensure!(&object.key == key, "the listing shows {:?} where {key:?} belongs", object.key);
    }
    Ok(())
}

fn print(what: &str, measured: &Measured, shown: usize) {
    let seconds = measured.took.as_secs_f64();
    let pages = measured.listed.pages;
    println!(
        "{what:<9} listing: {shown} entries in {pages} pages in {seconds:.3} s, {:.0} per second",
        shown as f64 / seconds
    );
    match measured.touched {
        Some(touched) => {
            println!("{what:<9} listing: touched {touched} index entries, {} per page", touched / pages.max(1))
        }
        None => println!("{what:<9} listing: the cell's counter cannot be read from here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_summed_over_its_labels_and_not_mixed_with_its_neighbours() {
        let text =
            "# TYPE a_total counter\na_total{cell=\"c1\"} 3\na_total{cell=\"c2\"} 4\na_total_more 9\na_total 1\n";
        assert_eq!(counter(text, "a_total"), 8);
        assert_eq!(counter(text, "b_total"), 0);
    }
}
