//! Derives the workloads of a certification from the cell's blueprint. Pure.

use crate::{
    limits::CROWD_MAX,
    load::{Arrivals, Group, Kind, Operation, Popularity, Size, Sizes, Workload},
};
use bulkhead_model::{
    Blueprint,
    certification::{Profile, Timetable},
    erasure::Erasure,
};

/// The two object sizes: small objects are stored in the index, large ones as chunks. The mix of both gives the declared bytes per second.
/// A refused request of 64 KiB leaves its connection usable. After a larger one the client would see a closed connection and no reason.
const SMALL: u64 = 4 << 10;
const LARGE: u64 = 64 << 10;
/// Accounts that share the declared capacity.
pub const ACCOUNTS: u32 = 4;
/// Connections of each account, and so its most concurrent requests.
const CONNECTIONS: u16 = 24;
/// Connections of the noisy account.
const NOISY_CONNECTIONS: u16 = 64;
/// Share of the declared capacity that the quiet accounts use beside a noisy one.
const QUIET_SHARE: f64 = 0.4;
/// The noisy account's limit, as a share of the declared PUTs. It sends [`OVER_THE_LIMIT`] times as many.
const NOISY_SHARE: f64 = 0.25;
const OVER_THE_LIMIT: f64 = 10.0;
/// The objects that a quick run writes to each disk before it loses one.
const QUICK_SAMPLE_OBJECTS: u64 = 16;
const SAMPLE_OBJECT_BYTES_MIN: u64 = 128 << 10;
/// A full run writes as much as a disk transfers in this time, or this many bytes if its rate is not declared.
const FULL_SAMPLE_SECONDS: u64 = 10;
const FULL_SAMPLE_BYTES: u64 = 256 << 20;
/// The control plane stops a certification after this time.
const RUN_SECONDS_MAX: u64 = 6 * 60 * 60;

/// The declared load, from several accounts.
pub fn declared(blueprint: &Blueprint, timetable: &Timetable) -> Workload {
    let capacity = &blueprint.capacity;
    let operations = vec![
        operation(Kind::Put, capacity.puts_per_second),
        operation(Kind::Get, capacity.gets_per_second),
        operation(Kind::List, capacity.lists_per_second),
    ];
    let sizes = sizes(blueprint);
    let keys = keys(blueprint, timetable, mean(&sizes));
    let rate = capacity.requests_per_second() as f64 / f64::from(ACCOUNTS);
    Workload {
        name: "declared capacity".into(),
        groups: vec![Group {
            name: "tenants".into(),
            accounts: ACCOUNTS,
            rate,
            arrivals: Arrivals::Poisson,
            connections: CONNECTIONS,
            keys: keys.div_ceil(ACCOUNTS),
            popularity: Popularity::Zipf(0.9),
            sizes,
            operations,
        }],
    }
}

/// Overwrites and deletions, which leave garbage.
pub fn churn(blueprint: &Blueprint, keys: u32) -> Workload {
    let capacity = &blueprint.capacity;
    let mut workload = declared(blueprint, &Timetable { fill_permille: 0, ..Timetable::QUICK });
    let group = &mut workload.groups[0];
    workload.name = "churn".into();
    group.name = "churning".into();
    group.accounts = 1;
    group.keys = keys;
    group.popularity = Popularity::Uniform;
    group.rate = capacity.requests_per_second() as f64;
    group.connections = CONNECTIONS * ACCOUNTS as u16;
    group.operations = vec![
        operation(Kind::Put, capacity.puts_per_second.div_ceil(2)),
        operation(Kind::Delete, capacity.puts_per_second / 2 + 1),
        operation(Kind::Get, capacity.gets_per_second),
    ];
    workload
}

/// One account with enough chunks to measure the repair of any disk, within a twentieth of the cell's capacity.
pub fn on_every_disk(blueprint: &Blueprint, profile: Profile) -> Workload {
    let (size, per_disk) = match profile {
        Profile::Quick => (SAMPLE_OBJECT_BYTES_MIN, QUICK_SAMPLE_OBJECTS),
        Profile::Full => {
            // Coding would change the number of chunks to repair.
            let uncoded = coded_during_run(blueprint).map_or(u64::MAX, |erasure| erasure.blob_bytes_min / 2);
            let size = SAMPLE_OBJECT_BYTES_MIN.max(uncoded.min(blueprint.sizes.chunk_bytes.into()));
            let rate = blueprint.hardware.disks.map(|disks| disks.bytes_per_second);
            (size, rate.map_or(FULL_SAMPLE_BYTES, |rate| rate * FULL_SAMPLE_SECONDS).div_ceil(size))
        }
    };
    let wanted = per_disk * u64::from(blueprint.data_disks() * blueprint.topology.nodes_per_az);
    let room = (blueprint.capacity.bytes / size).min(blueprint.capacity.objects) / 20;
    let mut workload = declared(blueprint, &Timetable::QUICK);
    let group = &mut workload.groups[0];
    group.accounts = 1;
    group.keys = wanted.min(room).max(1) as u32;
    group.sizes = Sizes::Fixed(Size(size));
    workload
}

/// The blueprint's erasure coding, if its delay is so short that ordinary objects of a run may be coded.
pub fn coded_during_run(blueprint: &Blueprint) -> Option<Erasure> {
    blueprint.erasure().filter(|erasure| erasure.after_seconds < RUN_SECONDS_MAX)
}

/// Quiet accounts, and a noisy one that sends ten times its limit. Returns that limit too, in PUTs per second.
pub fn neighbours(blueprint: &Blueprint) -> (Workload, u64) {
    let capacity = &blueprint.capacity;
    // Each node has a burst of at least one request, however small its share. A lower limit would seem to be exceeded.
    let limit = ((capacity.puts_per_second as f64 * NOISY_SHARE) as u64).max(blueprint.nodes().into());
    let mut workload = declared(blueprint, &Timetable { fill_permille: 0, ..Timetable::QUICK });
    workload.name = "neighbours".into();
    let quiet = &mut workload.groups[0];
    quiet.name = "quiet".into();
    quiet.accounts = 2;
    quiet.rate = capacity.requests_per_second() as f64 * QUIET_SHARE / 2.0;
    quiet.keys = 25;
    let noisy = Group {
        name: "noisy".into(),
        accounts: 1,
        rate: limit as f64 * OVER_THE_LIMIT,
        connections: NOISY_CONNECTIONS,
        keys: 200,
        popularity: Popularity::Uniform,
        sizes: Sizes::Fixed(Size(SMALL)),
        operations: vec![operation(Kind::Put, 1)],
        ..quiet.clone()
    };
    workload.groups.push(noisy);
    (workload, limit)
}

/// Quiet accounts, and one without a limit that sends `per_second` requests, more than the cell can serve.
pub fn crowded(blueprint: &Blueprint, per_second: f64) -> Workload {
    let (mut workload, _) = neighbours(blueprint);
    let quiet = workload.groups[0].clone();
    let greedy = &mut workload.groups[1];
    workload.name = "crowded".into();
    greedy.name = "greedy".into();
    greedy.rate = per_second;
    greedy.connections = CROWD_MAX;
    greedy.keys = CROWD_MAX.into();
    greedy.sizes = quiet.sizes;
    greedy.operations = quiet.operations;
    workload
}

fn operation(kind: Kind, per_second: u64) -> Operation {
    Operation { kind, weight: per_second as f64 }
}

/// Object sizes with which the declared PUTs and GETs transfer the declared bytes per second.
fn sizes(blueprint: &Blueprint) -> Sizes {
    let capacity = &blueprint.capacity;
    let moved = (capacity.puts_per_second + capacity.gets_per_second).max(1);
    let wanted = capacity.bytes_per_second as f64 / moved as f64;
    if wanted <= SMALL as f64 {
        return Sizes::Fixed(Size((wanted as u64).max(1)));
    }
    if wanted >= LARGE as f64 {
        return Sizes::Fixed(Size(wanted as u64));
    }
    let large = (wanted - SMALL as f64) / (LARGE - SMALL) as f64;
    Sizes::Histogram(vec![(Size(SMALL), 1.0 - large), (Size(LARGE), large.max(1e-6))])
}

fn mean(sizes: &Sizes) -> f64 {
    match sizes {
        Sizes::Fixed(size) => size.0 as f64,
        Sizes::LogUniform(low, high) => (low.0 + high.0) as f64 / 2.0,
        Sizes::Histogram(parts) => parts.iter().map(|(size, weight)| size.0 as f64 * weight).sum(),
    }
}

/// The number of keys that fills the cell to the level of `timetable`, at most a third of the objects it may hold.
fn keys(blueprint: &Blueprint, timetable: &Timetable, mean: f64) -> u32 {
    let capacity = &blueprint.capacity;
    let wanted = capacity.bytes as f64 * timetable.fill_permille as f64 / 1_000.0 / mean.max(1.0);
    let most = (capacity.objects / 3).max(1) as f64;
    (wanted.max(blueprint.certification.keys_min as f64).min(most)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(workload: &Workload) -> f64 {
        workload.groups.iter().map(|group| group.rate * f64::from(group.accounts)).sum()
    }

    fn dev() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    #[test]
    fn the_workload_asks_for_what_the_blueprint_declares() {
        let (dev, workload) = (dev(), declared(&dev(), &Timetable::QUICK));
        assert!((rate(&workload) - dev.capacity.requests_per_second() as f64).abs() < 1e-6);
        let group = &workload.groups[0];
        let weights: f64 = group.operations.iter().map(|operation| operation.weight).sum();
        assert!((weights - dev.capacity.requests_per_second() as f64).abs() < 1e-6);
        let moved = (dev.capacity.puts_per_second + dev.capacity.gets_per_second) as f64 * mean(&group.sizes);
        assert!((moved / dev.capacity.bytes_per_second as f64 - 1.0).abs() < 0.01, "{moved} bytes/s");
        assert!(group.sizes.flaw().is_none());
    }

    #[test]
    fn a_fuller_cell_has_more_keys_and_never_more_than_it_may_hold() {
        let dev = dev();
        let of = |permille| declared(&dev, &Timetable { fill_permille: permille, ..Timetable::QUICK }).groups[0].keys;
        assert_eq!(u64::from(of(0) * ACCOUNTS), dev.certification.keys_min);
        assert!(of(100) > of(10));
        let mut tiny = dev.clone();
        tiny.capacity.objects = 90;
        assert_eq!(
            declared(&tiny, &Timetable { fill_permille: 900, ..Timetable::QUICK }).groups[0].keys * ACCOUNTS,
            32
        );
    }

    #[test]
    fn a_noisy_account_asks_for_ten_times_what_it_may() {
        let (workload, limit) = neighbours(&dev());
        let noisy = &workload.groups[1];
        assert!((noisy.rate - limit as f64 * 10.0).abs() < 1e-6);
        assert!(workload.groups.iter().all(|group| group.accounts > 0 && group.sizes.flaw().is_none()));
        let crowded = crowded(&dev(), 900.0);
        assert_eq!((crowded.groups[0].clone(), crowded.groups[1].rate), (workload.groups[0].clone(), 900.0));
    }
}
