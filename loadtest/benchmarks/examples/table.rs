//! Measures the memory use of routing tables of several sizes, and the time to load, save, change and search them.
//! `make table` runs it.
//!
//! Bucket names are 12 to 28 bytes long. Every lookup is of a random entry, which is the worst case for processor
//! caches.

use anyhow::{Context as _, ensure};
use bulkhead_loadtest::machine;
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch, NodeId, RoutingTable,
    routing::{AccountRoute, NodeRoute, RoutingChange, VersionedChange, binary},
};
use bulkhead_router::routing;
use bulkhead_service::{Env, env::Rng};
use clap::Parser;
use std::{hint::black_box, time::Duration};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures routing tables of several sizes; the largest has a million accounts, five million buckets and two million
/// keys.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of accounts in the largest table; each has five buckets and two keys.
    #[arg(long, default_value_t = 1_000_000)]
    accounts: u64,
    /// Lookups of each kind.
    #[arg(long, default_value_t = 1_000_000)]
    lookups: u64,
}

const CELLS: u64 = 500;
const BUCKETS_PER_ACCOUNT: u64 = 5;
const KEYS_PER_ACCOUNT: u64 = 2;

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let env = Env::system();
    println!(
        "accounts  entries  table MiB  file MiB  save s  load s  refetch s  +1 change µs  +1000 changes ms  bucket ns  \
         unknown ns  key ns  account ns"
    );

    let sizes = [1_000, 100, 10, 1].map(|divisor| arguments.accounts / divisor);
    for accounts in sizes.into_iter().filter(|accounts| *accounts > 0) {
        measure_and_print_row(&env, accounts, arguments.lookups)?;
    }

    let peak_bytes = machine::peak_resident_bytes(std::process::id()).context("cannot read the memory use")?;
    println!("\nmost memory the process had: {} MiB (two tables, while the last was loaded)", peak_bytes >> 20);
    Ok(())
}

fn measure_and_print_row(env: &Env, accounts: u64, lookups: u64) -> anyhow::Result<()> {
    let mut table = build_table(accounts)?;
    let dir = std::env::temp_dir().join(format!("bulkhead-table-{}", std::process::id()));
    let (save_time, save_result) = timed(env, || routing::save(&dir, &table));
    save_result?;

    let file_bytes = std::fs::metadata(dir.join("routing.table"))?.len();
    let (load_time, load_result) = timed(env, || routing::load(&dir));
    let is_equal = load_result?.is_some_and(|loaded_table| loaded_table == table);
    std::fs::remove_dir_all(&dir)?;
    ensure!(is_equal, "the loaded table differs from the saved one");

    let (encode_decode_time, decode_result) = timed(env, || {
        let mut decoder = binary::Decoder::new(&table);
        binary::encode(&table).try_for_each(|bytes| decoder.push(&bytes))?;
        decoder.finish()
    });

    ensure!(decode_result? == table, "the fetched table differs from the published one");
    let one_change_time = measure_bucket_additions(env, &mut table, 1)?;
    let thousand_changes_time = measure_bucket_additions(env, &mut table, 1_000)?;
    let [bucket, unknown_bucket, key, account] = measure_lookups(env, &table, accounts, lookups)?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);

    println!(
        "{accounts:8}  {:7}  {:9.1}  {:8.1}  {:6.3}  {:6.3}  {:9.3}  {:12.1}  {:16.2}  {bucket:9.0}  \
         {unknown_bucket:10.0}  {key:6.0}  {account:10.0}",
        table.len(),
        mib(table.memory_bytes() as u64),
        mib(file_bytes),
        save_time.as_secs_f64(),
        load_time.as_secs_f64(),
        encode_decode_time.as_secs_f64(),
        one_change_time.as_secs_f64() * 1e6,
        thousand_changes_time.as_secs_f64() * 1e3,
    );

    Ok(())
}

fn account(n: u64) -> anyhow::Result<AccountId> {
    // Spread the ids over the whole range, like random ids.
    Ok(AccountId::new(AccountId::FIRST + n.wrapping_mul(611_953) % (AccountId::END - AccountId::FIRST))?)
}

fn bucket(n: u64) -> String {
    // The names are 12 to 28 bytes long.
    let name_prefixes = ["logs", "backups", "media-archive", "analytics-exports-eu"];
    format!("{}-{n:07x}", name_prefixes[(n % 4) as usize])
}

fn key(n: u64) -> anyhow::Result<AccessKeyId> {
    Ok(format!("AKIA{n:016}").parse()?)
}

fn build_table(accounts: u64) -> anyhow::Result<RoutingTable> {
    let account_route =
        |n: u64| anyhow::Ok(AccountRoute { cell: format!("cell-{}", n % CELLS).parse()?, epoch: Epoch(1) });
    let mut table = RoutingTable {
        version: 1,
        accounts: (0..accounts).map(|n| anyhow::Ok((account(n)?, account_route(n)?))).collect::<anyhow::Result<_>>()?,
        buckets: (0..accounts * BUCKETS_PER_ACCOUNT)
            .map(|n| anyhow::Ok((bucket(n), account(n / BUCKETS_PER_ACCOUNT)?)))
            .collect::<anyhow::Result<_>>()?,
        keys: (0..accounts * KEYS_PER_ACCOUNT)
            .map(|n| anyhow::Ok((key(n)?, account(n / KEYS_PER_ACCOUNT)?)))
            .collect::<anyhow::Result<_>>()?,
        ..RoutingTable::default()
    };

    for n in 0..CELLS {
        let route = |node| {
            anyhow::Ok(NodeRoute {
                node: NodeId(node),
                az: format!("az-{}", node % 3).parse()?,
                s3_address: ([10, 0, 0, 1], 9000).into(),
            })
        };

        let nodes = (1..=9).map(route).collect::<anyhow::Result<_>>()?;
        table.cells.insert(format!("cell-{n}").parse()?, nodes);
    }

    Ok(table)
}

/// Returns the time to publish `count` new buckets at once by changing a copy of the table, as the router does. The
/// result is the median of eleven runs.
fn measure_bucket_additions(env: &Env, table: &mut RoutingTable, count: u64) -> anyhow::Result<Duration> {
    let mut durations = Vec::new();
    for _ in 0..11 {
        let batch = (1..=count).map(|n| {
            let version = table.version + n;
            let bucket = format!("new-{version:09}");
            anyhow::Ok(VersionedChange { version, change: RoutingChange::Bucket { bucket, account: account(n)? } })
        });

        let batch = batch.collect::<anyhow::Result<Vec<_>>>()?;
        let (elapsed, updated_table) = timed(env, || {
            let mut updated_table = table.clone();
            updated_table.apply_all(batch);
            updated_table
        });

        *table = updated_table;
        durations.push(elapsed);
    }

    durations.sort();
    durations.get(5).copied().context("eleven were made")
}

/// Measures the nanoseconds per lookup of a random bucket, unknown bucket, key and account. The names are generated
/// before the timing starts.
fn measure_lookups(env: &Env, table: &RoutingTable, accounts: u64, lookups: u64) -> anyhow::Result<[f64; 4]> {
    let rng = Rng::from_seed(1);
    let random_indexes = |bound: u64| Vec::from_iter((0..lookups).map(|_| rng.below(bound))).into_iter();
    let names: Vec<_> = random_indexes(accounts * BUCKETS_PER_ACCOUNT).map(bucket).collect();
    let bucket_nanos = time_lookups(env, &names, |name| table.buckets.get(name.as_str()).is_some())?;

    let names: Vec<_> = names.into_iter().map(|name| format!("{name}x")).collect();
    let unknown_bucket_nanos = time_lookups(env, &names, |name| table.buckets.get(name.as_str()).is_none())?;

    let keys = random_indexes(accounts * KEYS_PER_ACCOUNT).map(key).collect::<anyhow::Result<Vec<_>>>()?;
    let key_nanos = time_lookups(env, &keys, |key| table.keys.get(key).is_some())?;

    let ids = random_indexes(accounts).map(account).collect::<anyhow::Result<Vec<_>>>()?;
    let account_nanos = time_lookups(env, &ids, |id| table.accounts.get(id).is_some())?;
    Ok([bucket_nanos, unknown_bucket_nanos, key_nanos, account_nanos])
}

/// Returns the nanoseconds per lookup. `look_up` returns whether it got the expected result.
fn time_lookups<T>(env: &Env, names: &[T], look_up: impl Fn(&T) -> bool) -> anyhow::Result<f64> {
    let (elapsed, wrong_count) = timed(env, || names.iter().filter(|name| !look_up(black_box(*name))).count());
    ensure!(wrong_count == 0, "{wrong_count} of {} lookups had the wrong result", names.len());
    Ok(elapsed.as_nanos() as f64 / names.len() as f64)
}

fn timed<T>(env: &Env, run: impl FnOnce() -> T) -> (Duration, T) {
    let started_at = env.clock.now();
    let value = run();
    (env.clock.now().saturating_duration_since(started_at), value)
}
