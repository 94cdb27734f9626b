//! Pure functions that derive the workloads of a certification from the cell's blueprint.

use crate::{
    limits::OVERLOAD_CONNECTIONS_MAX,
    load::{
        AccountGroup, ArrivalPattern, ByteSize, KeyPopularity, RequestKind, SizeDistribution, WeightedOperation,
        Workload,
    },
};
use bulkhead_model::{
    Blueprint,
    certification::{CertificationProfile, PhaseSchedule},
    erasure::ErasureConfig,
};

/// The two object sizes: small objects are stored in the index, large ones as chunks. They are mixed so that the load
/// transfers the bytes per second that the blueprint declares. The large size is only 64 KiB, because a node keeps the
/// connection open after rejecting a request of that size. With a larger body, the client would see a closed connection
/// instead of the error response.
const SMALL_OBJECT_BYTES: u64 = 4 << 10;
const LARGE_OBJECT_BYTES: u64 = 64 << 10;
/// The number of accounts over which the declared load is spread.
pub const ACCOUNT_COUNT: u32 = 4;
/// The number of connections for each account, which also limits its concurrent requests.
const CONNECTIONS_PER_ACCOUNT: u16 = 24;
/// The number of connections of the noisy account, which exceeds its rate limit in the isolation phase.
const NOISY_CONNECTIONS: u16 = 64;
/// The share of the declared capacity that the quiet (well-behaved) accounts use while a noisy account runs.
const QUIET_LOAD_SHARE: f64 = 0.4;
/// The noisy account's rate limit, as a share of the declared PUT rate. It sends [`NOISY_RATE_FACTOR`] times its limit.
const NOISY_LIMIT_SHARE: f64 = 0.25;
const NOISY_RATE_FACTOR: f64 = 10.0;
/// The number of objects that the quick profile writes to each disk before the disk loss test.
const QUICK_PROFILE_OBJECTS_PER_DISK: u64 = 16;
const DISK_LOSS_OBJECT_BYTES_MIN: u64 = 128 << 10;
/// For the disk loss test, the full profile writes as much data to each disk as the disk transfers in this time, or
/// `FULL_PROFILE_BYTES_PER_DISK` if the blueprint does not declare the disk's throughput.
const FULL_PROFILE_DISK_WRITE_SECONDS: u64 = 10;
const FULL_PROFILE_BYTES_PER_DISK: u64 = 256 << 20;
/// The control plane stops a certification after this time.
const CERTIFICATION_SECONDS_MAX: u64 = 6 * 60 * 60;

/// Returns a workload with the request rates that the blueprint declares, spread over several accounts.
pub fn at_declared_capacity(blueprint: &Blueprint, schedule: &PhaseSchedule) -> Workload {
    let capacity = &blueprint.capacity;
    let operations = vec![
        operation(RequestKind::Put, capacity.puts_per_second),
        operation(RequestKind::Get, capacity.gets_per_second),
        operation(RequestKind::List, capacity.lists_per_second),
    ];

    let sizes = size_distribution(blueprint);
    let keys = key_count(blueprint, schedule, mean_size(&sizes));
    let rate = capacity.requests_per_second() as f64 / f64::from(ACCOUNT_COUNT);
    Workload {
        name: "declared capacity".into(),
        groups: vec![AccountGroup {
            name: "tenants".into(),
            account_count: ACCOUNT_COUNT,
            rate,
            arrivals: ArrivalPattern::Poisson,
            connections_per_account: CONNECTIONS_PER_ACCOUNT,
            keys_per_account: keys.div_ceil(ACCOUNT_COUNT),
            key_popularity: KeyPopularity::Zipf(0.9),
            sizes,
            operations,
        }],
    }
}

/// Returns a workload of overwrites and deletions, which gives garbage collection work to do.
pub fn churn(blueprint: &Blueprint, keys: u32) -> Workload {
    let capacity = &blueprint.capacity;
    let mut workload = at_declared_capacity(blueprint, &PhaseSchedule { fill_permille: 0, ..PhaseSchedule::QUICK });
    let group = &mut workload.groups[0];
    workload.name = "churn".into();
    group.name = "churning".into();
    group.account_count = 1;
    group.keys_per_account = keys;
    group.key_popularity = KeyPopularity::Uniform;
    group.rate = capacity.requests_per_second() as f64;
    group.connections_per_account = CONNECTIONS_PER_ACCOUNT * ACCOUNT_COUNT as u16;

    group.operations = vec![
        operation(RequestKind::Put, capacity.puts_per_second.div_ceil(2)),
        operation(RequestKind::Delete, capacity.puts_per_second / 2 + 1),
        operation(RequestKind::Get, capacity.gets_per_second),
    ];

    workload
}

/// Returns a workload of one account that puts enough chunks on every disk to measure a disk's repair, but uses at most
/// a twentieth of the cell's capacity.
pub fn for_disk_loss_test(blueprint: &Blueprint, profile: CertificationProfile) -> Workload {
    let (size, objects_per_disk) = match profile {
        CertificationProfile::Quick => (DISK_LOSS_OBJECT_BYTES_MIN, QUICK_PROFILE_OBJECTS_PER_DISK),
        CertificationProfile::Full => {
            // Keep the objects too small to be erasure-coded, because coding would change the number of chunks to
            // repair.
            let uncoded_bytes_max =
                erasure_config_if_coded_during_run(blueprint).map_or(u64::MAX, |erasure| erasure.blob_bytes_min / 2);
            let size = DISK_LOSS_OBJECT_BYTES_MIN.max(uncoded_bytes_max.min(blueprint.sizes.chunk_bytes.into()));
            let disk_bytes_per_second = blueprint.hardware.disks.map(|disks| disks.bytes_per_second);
            (
                size,
                disk_bytes_per_second
                    .map_or(FULL_PROFILE_BYTES_PER_DISK, |rate| rate * FULL_PROFILE_DISK_WRITE_SECONDS)
                    .div_ceil(size),
            )
        }
    };

    let target_objects = objects_per_disk * u64::from(blueprint.data_disk_count() * blueprint.topology.nodes_per_az);
    let max_objects = (blueprint.capacity.bytes / size).min(blueprint.capacity.objects) / 20;
    let mut workload = at_declared_capacity(blueprint, &PhaseSchedule::QUICK);
    let group = &mut workload.groups[0];
    group.account_count = 1;
    group.keys_per_account = target_objects.min(max_objects).max(1) as u32;
    group.sizes = SizeDistribution::Fixed(ByteSize(size));
    workload
}

/// Returns the blueprint's erasure coding settings if the delay before blobs are coded is so short that ordinary
/// objects may be coded during a certification.
pub fn erasure_config_if_coded_during_run(blueprint: &Blueprint) -> Option<ErasureConfig> {
    blueprint.erasure_config().filter(|erasure| erasure.coding_delay_seconds < CERTIFICATION_SECONDS_MAX)
}

/// Returns a workload of quiet (well-behaved) accounts and a noisy one that sends ten times its limit. Also returns
/// that limit, in PUTs per second.
pub fn noisy_neighbour(blueprint: &Blueprint) -> (Workload, u64) {
    let capacity = &blueprint.capacity;
    // Each node allows a burst of at least one request, however small its share of the limit. A limit below the number
    // of nodes would therefore appear to be exceeded.
    let limit = ((capacity.puts_per_second as f64 * NOISY_LIMIT_SHARE) as u64).max(blueprint.node_count().into());
    let mut workload = at_declared_capacity(blueprint, &PhaseSchedule { fill_permille: 0, ..PhaseSchedule::QUICK });
    workload.name = "neighbours".into();

    let quiet = &mut workload.groups[0];
    quiet.name = "quiet".into();
    quiet.account_count = 2;
    quiet.rate = capacity.requests_per_second() as f64 * QUIET_LOAD_SHARE / 2.0;
    quiet.keys_per_account = 25;

    let noisy = AccountGroup {
        name: "noisy".into(),
        account_count: 1,
        rate: limit as f64 * NOISY_RATE_FACTOR,
        connections_per_account: NOISY_CONNECTIONS,
        keys_per_account: 200,
        key_popularity: KeyPopularity::Uniform,
        sizes: SizeDistribution::Fixed(ByteSize(SMALL_OBJECT_BYTES)),
        operations: vec![operation(RequestKind::Put, 1)],
        ..quiet.clone()
    };

    workload.groups.push(noisy);
    (workload, limit)
}

/// Returns a workload of quiet accounts and an account without a limit that sends `per_second` requests per second,
/// which is more than the cell can serve.
pub fn with_unlimited_neighbour(blueprint: &Blueprint, per_second: f64) -> Workload {
    let (mut workload, _) = noisy_neighbour(blueprint);
    let quiet = workload.groups[0].clone();
    let unlimited = &mut workload.groups[1];
    workload.name = "crowded".into();
    unlimited.name = "greedy".into();
    unlimited.rate = per_second;
    unlimited.connections_per_account = OVERLOAD_CONNECTIONS_MAX;
    unlimited.keys_per_account = OVERLOAD_CONNECTIONS_MAX.into();
    unlimited.sizes = quiet.sizes;
    unlimited.operations = quiet.operations;
    workload
}

fn operation(kind: RequestKind, per_second: u64) -> WeightedOperation {
    WeightedOperation { kind, weight: per_second as f64 }
}

/// Object sizes with which the declared PUTs and GETs transfer the declared bytes per second.
fn size_distribution(blueprint: &Blueprint) -> SizeDistribution {
    let capacity = &blueprint.capacity;
    let transfers_per_second = (capacity.puts_per_second + capacity.gets_per_second).max(1);
    let mean_size = capacity.bytes_per_second as f64 / transfers_per_second as f64;
    if mean_size <= SMALL_OBJECT_BYTES as f64 {
        return SizeDistribution::Fixed(ByteSize((mean_size as u64).max(1)));
    }
    if mean_size >= LARGE_OBJECT_BYTES as f64 {
        return SizeDistribution::Fixed(ByteSize(mean_size as u64));
    }

    let large_share = (mean_size - SMALL_OBJECT_BYTES as f64) / (LARGE_OBJECT_BYTES - SMALL_OBJECT_BYTES) as f64;
    SizeDistribution::Histogram(vec![
        (ByteSize(SMALL_OBJECT_BYTES), 1.0 - large_share),
        (ByteSize(LARGE_OBJECT_BYTES), large_share.max(1e-6)),
    ])
}

fn mean_size(sizes: &SizeDistribution) -> f64 {
    match sizes {
        SizeDistribution::Fixed(size) => size.0 as f64,
        SizeDistribution::LogUniform(low, high) => (low.0 + high.0) as f64 / 2.0,
        SizeDistribution::Histogram(parts) => parts.iter().map(|(size, weight)| size.0 as f64 * weight).sum(),
    }
}

/// Returns the number of keys that fills the cell to the fill level in `schedule`, capped at a third of its object
/// capacity.
fn key_count(blueprint: &Blueprint, schedule: &PhaseSchedule, mean_object_bytes: f64) -> u32 {
    let capacity = &blueprint.capacity;
    let target_keys = capacity.bytes as f64 * schedule.fill_permille as f64 / 1_000.0 / mean_object_bytes.max(1.0);
    let max_keys = (capacity.objects / 3).max(1) as f64;
    (target_keys.max(blueprint.certification.keys_min as f64).min(max_keys)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total_rate(workload: &Workload) -> f64 {
        workload.groups.iter().map(|group| group.rate * f64::from(group.account_count)).sum()
    }

    fn dev_blueprint() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    #[test]
    fn workload_matches_declared_capacity() {
        let blueprint = dev_blueprint();
        let workload = at_declared_capacity(&dev_blueprint(), &PhaseSchedule::QUICK);
        assert!((total_rate(&workload) - blueprint.capacity.requests_per_second() as f64).abs() < 1e-6);
        let group = &workload.groups[0];
        let weights: f64 = group.operations.iter().map(|operation| operation.weight).sum();
        assert!((weights - blueprint.capacity.requests_per_second() as f64).abs() < 1e-6);

        let bytes_per_second =
            (blueprint.capacity.puts_per_second + blueprint.capacity.gets_per_second) as f64 * mean_size(&group.sizes);
        assert!(
            (bytes_per_second / blueprint.capacity.bytes_per_second as f64 - 1.0).abs() < 0.01,
            "{bytes_per_second} bytes/s"
        );
        assert!(group.sizes.validation_error().is_none());
    }

    #[test]
    fn key_count_grows_with_fill_level_up_to_object_limit() {
        let blueprint = dev_blueprint();
        let keys_at = |permille| {
            at_declared_capacity(&blueprint, &PhaseSchedule { fill_permille: permille, ..PhaseSchedule::QUICK }).groups
                [0]
            .keys_per_account
        };
        assert_eq!(u64::from(keys_at(0) * ACCOUNT_COUNT), blueprint.certification.keys_min);
        assert!(keys_at(100) > keys_at(10));

        let mut tiny = blueprint.clone();
        tiny.capacity.objects = 90;
        assert_eq!(
            at_declared_capacity(&tiny, &PhaseSchedule { fill_permille: 900, ..PhaseSchedule::QUICK }).groups[0]
                .keys_per_account
                * ACCOUNT_COUNT,
            32
        );
    }

    #[test]
    fn noisy_account_sends_ten_times_its_limit() {
        let (workload, limit) = noisy_neighbour(&dev_blueprint());
        let noisy = &workload.groups[1];
        assert!((noisy.rate - limit as f64 * 10.0).abs() < 1e-6);
        assert!(
            workload.groups.iter().all(|group| group.account_count > 0 && group.sizes.validation_error().is_none())
        );
        let overloaded = with_unlimited_neighbour(&dev_blueprint(), 900.0);
        assert_eq!((overloaded.groups[0].clone(), overloaded.groups[1].rate), (workload.groups[0].clone(), 900.0));
    }
}
