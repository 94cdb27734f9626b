//! Tests of derived limits, sizing estimates, and the rejection of blueprints whose hardware cannot provide the
//! declared capacity.

use bulkhead_model::Blueprint;

const DENSE_BLUEPRINT: &str = include_str!("../../../blueprints/dense.toml");
const ERASURE_CODED_BLUEPRINT: &str = include_str!("../../../blueprints/dense-coded.toml");
const DEV_BLUEPRINT: &str = include_str!("../../../blueprints/dev.toml");
const AWS_BLUEPRINT: &str = include_str!("../../../blueprints/aws-small.toml");
const MIB: u64 = 1 << 20;

fn dense_blueprint_replacing(from: &str, to: &str) -> Blueprint {
    assert!(DENSE_BLUEPRINT.contains(from), "{from}");
    Blueprint::parse(&DENSE_BLUEPRINT.replace(from, to)).expect("an infeasible blueprint still parses")
}

#[test]
fn infeasible_blueprint_parses_but_fails_feasibility_check() {
    for (from, to, expected_error) in [
        ("puts_per_second = 150", "puts_per_second = 20001", "must be 0 to 20000: one thread"),
        ("objects = 200000000", "objects = 400000001", "add cells for more objects"),
        ("inline_bytes = ", "# ", "limit the bodies in it with capacity.inline_bytes"),
        ("extent_bytes = \"1GiB\"", "extent_bytes = \"64MiB\"", "keeps every extent file open"),
        ("\"1.9TB\"", "\"1TB\"", "two copies of the index"),
        ("\"3GB/s\"", "\"125MB/s\"", "must carry the declared traffic"),
        ("\"200TB\"", "\"203TB\"", "at most 85% of a disk"),
        ("index_disk_bytes", "# ", "must be 0 to 50: the index is on a spinning disk"),
        ("gets_per_second = 600", "gets_per_second = 2000", "the load on the disks is 107%"),
        ("scrub_seconds = 2592000", "scrub_seconds = 172800", "scrubbing would take more than half"),
    ] {
        let error = dense_blueprint_replacing(from, to).check_feasible().expect_err(expected_error).to_string();
        assert!(error.contains(expected_error), "{error}");
    }

    let text_with_disks =
        format!("{AWS_BLUEPRINT}[hardware.disks]\ncount = 2\nbytes = \"4TiB\"\nbytes_per_second = \"1GB/s\"");
    let error = Blueprint::parse(&text_with_disks).expect("valid").check_feasible().expect_err("one volume");
    assert!(error.to_string().contains("Terraform gives each node one volume"), "{error}");
}

#[test]
fn impossible_hardware_and_voters_do_not_parse() {
    for (from, to, expected_error) in [
        ("count = 12", "count = 0", "hardware.disks.count is 0"),
        ("\"180MB/s\"", "0", "hardware.disks.bytes_per_second is 0"),
        ("nodes_per_az = 1", "nodes_per_az = 1\nvoters = 5", "at least two nodes in each AZ"),
        ("nodes_per_az = 1", "nodes_per_az = 3\nvoters = 4", "must be 3 or 5"),
    ] {
        let error = Blueprint::parse(&DENSE_BLUEPRINT.replace(from, to)).expect_err(expected_error).to_string();
        assert!(error.contains(expected_error), "{error}");
    }

    assert_eq!(dense_blueprint_replacing("nodes_per_az = 1", "nodes_per_az = 2\nvoters = 3").voter_count(), 3);
    assert_eq!(dense_blueprint_replacing("nodes_per_az = 1", "nodes_per_az = 2").voter_count(), 5);
}

#[test]
fn derived_limits_have_minimums_and_scale_with_blueprint() {
    let limits = |blueprint: &Blueprint| {
        let bytes = [
            blueprint.index_memtable_bytes(),
            blueprint.index_background_bytes_per_second(),
            blueprint.peer_buffer_bytes(),
        ];
        (blueprint.capacity.recorded_outcomes_max(), blueprint.index_threads(), bytes.map(|bytes| bytes / MIB))
    };

    assert_eq!(limits(&Blueprint::parse(DEV_BLUEPRINT).expect("valid")), (4_000_000, 2, [64, 128, 64]));
    let high_put_rate = dense_blueprint_replacing("puts_per_second = 150", "puts_per_second = 20000");
    assert_eq!(limits(&high_put_rate), (40_800_000, 8, [256, 2048, 200]));
}

#[test]
fn estimates_depend_on_hardware() {
    let dense = Blueprint::parse(DENSE_BLUEPRINT).expect("valid");
    assert_eq!(format!("{:.1}", dense.raw_to_usable_ratio()), "3.6");
    let repair_hours = |blueprint: &Blueprint| {
        [blueprint.repair_times().disk, blueprint.repair_times().node].map(|time| time.as_secs() / 3600)
    };

    // A disk holds 16.7 TB and transfers 126 MB/s including seeks. Tenants leave three quarters of that rate free, and
    // repair uses 70% of the free part.
    assert_eq!(repair_hours(&dense), [69, 69]);
    assert_eq!(repair_hours(&dense_blueprint_replacing("\"3GB/s\"", "\"500MB/s\"")), [69, 201]);
    assert!(dense_blueprint_replacing("\"4MiB\"", "\"256KiB\"").memory_bytes() > dense.memory_bytes());
}

#[test]
fn small_disk_includes_free_space_reserve() {
    let dev = Blueprint::parse(DEV_BLUEPRINT).expect("valid");
    assert_eq!(dev.disk_space_bytes() - dev.index_space_bytes(), dev.capacity.bytes * 100 / 70);
}

#[test]
fn coded_cell_needs_at_most_2_2_raw_bytes_per_usable_byte() {
    let coded = Blueprint::parse(ERASURE_CODED_BLUEPRINT).expect("valid");
    assert!(coded.raw_to_usable_ratio() <= 2.2 && coded.memory_bytes() <= 125 << 30);
    assert_eq!(Blueprint::parse_canonical(&coded.canonical_json()).expect("valid"), coded);
    let larger = Blueprint::parse(&ERASURE_CODED_BLUEPRINT.replace("327TB", "329TB")).expect("valid");
    assert!(larger.check_feasible().is_err(), "the data that is not erasure coded yet must fit too");
}

#[test]
fn scheme_is_rejected_unless_each_shard_has_its_own_disk() {
    for (scheme, nodes, disks) in
        [("5+4", 1, 3), ("5+4", 2, 2), ("9+6", 1, 5), ("9+6", 4, 2), ("4+2-no-az-margin", 1, 2)]
    {
        let text = ERASURE_CODED_BLUEPRINT
            .replace("5+4", scheme)
            .replace("nodes_per_az = 1", &format!("nodes_per_az = {nodes}"));
        let parse_with_disks = |disks: u32| Blueprint::parse(&text.replace("count = 12", &format!("count = {disks}")));
        assert_eq!(parse_with_disks(disks).expect("enough disks").disks_per_node_min(), disks);
        let error = parse_with_disks(disks - 1).expect_err("too few disks").to_string();
        assert!(error.contains("each shard needs its own disk"), "{error}");
    }

    let error = Blueprint::parse(&ERASURE_CODED_BLUEPRINT.replace("5+4", "4+2"))
        .expect_err("the scheme must be named 4+2-no-az-margin")
        .to_string();
    assert!(error.contains("4+2-no-az-margin"), "{error}");

    let parse_coded_aws = |erasure_options: &str| {
        Blueprint::parse(&AWS_BLUEPRINT.replace("replicate]\ncopies = 3", &format!("erasure]\n{erasure_options}")))
    };
    let default_scheme = parse_coded_aws("").expect("three nodes in each AZ");
    assert!(default_scheme.check_feasible().is_ok());
    assert!(
        parse_coded_aws("scheme = \"9+6\"")
            .is_err_and(|error| error.to_string().contains("raise topology.nodes_per_az"))
    );
}
