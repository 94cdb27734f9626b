//! Tests of parsing, hashing and validation.

use super::*;

const DEV: &str = include_str!("../../../../blueprints/dev.toml");

#[test]
fn the_dev_blueprint_is_valid() {
    let dev = Blueprint::parse(DEV).expect("valid");
    assert_eq!((dev.name.as_str(), dev.nodes()), ("dev", 3));
}

#[test]
fn the_canonical_form_is_the_same_blueprint_with_the_same_hash() {
    for text in [DEV, include_str!("../../../../blueprints/aws-small.toml")] {
        let blueprint = Blueprint::parse(text).expect("valid");
        let canonical = blueprint.canonical();
        let again = Blueprint::parse_canonical(&canonical).expect("its own form");
        assert_eq!((again.hash(), again), (hex::encode(Sha256::digest(canonical)), blueprint));
    }
    let error = Blueprint::parse_canonical("{}").expect_err("no blueprint").to_string();
    assert!(error.contains("missing field"), "{error}");
}

#[test]
fn comments_do_not_change_the_hash_and_values_do() {
    let dev = Blueprint::parse(DEV).expect("valid");
    let commented = Blueprint::parse(&format!("# another comment\n{DEV}")).expect("valid");
    let mut other = dev.clone();
    other.capacity.objects += 1;
    assert_eq!(dev.hash(), commented.hash());
    assert_ne!(dev.hash(), other.hash());
}

#[test]
fn a_blueprint_that_does_not_mention_what_is_new_hashes_as_before() {
    let dev = Blueprint::parse(DEV).expect("valid");
    let canonical = serde_json::to_value(&dev).expect("plain values");
    let fields: Vec<_> = canonical.as_object().expect("fields").keys().map(String::as_str).collect();
    for new in ["isolation", "account_limits", "account_quota"] {
        assert!(!fields.contains(&new), "{fields:?}");
    }
    let mut plain = dev.clone();
    plain.capacity = Capacity::holding(1 << 30, 10, 10);
    plain.slo = Slo::default();
    plain.certification = Certification::default();
    let canonical = serde_json::to_string(&plain).expect("plain values");
    assert!(!canonical.contains("slo") && !canonical.contains("certification") && !canonical.contains("per_second"));
    let mut other = dev.clone();
    other.account_limits.list_requests += 1;
    assert_ne!(dev.hash(), other.hash());
    other = dev.clone();
    other.isolation.enabled = false;
    assert_ne!(dev.hash(), other.hash());
    let written = toml::to_string(&other).expect("plain values");
    assert_eq!(Blueprint::parse(&written).expect("for tests"), other);
}

#[test]
fn a_refusal_names_both_numbers_and_the_reason() {
    let text = DEV.replace("nodes_per_az = 1", "nodes_per_az = 17");
    let error = Blueprint::parse(&text).expect_err("too many nodes").to_string();
    assert_eq!(
        error,
        "blueprint \"dev\": topology.nodes_per_az is 17, but must be 1 to 16: all nodes share one Raft group"
    );
}

#[test]
fn an_az_named_twice_is_refused() {
    let text = DEV.replace("az-b", "az-a");
    assert!(Blueprint::parse(&text).is_err());
}

#[test]
fn only_a_cell_for_tests_may_be_without_isolation() {
    let off = format!("{DEV}\n[isolation]\nenabled = false\n");
    assert!(!Blueprint::parse(&off).expect("for tests").isolation.enabled);
    assert!(Blueprint::parse(DEV).expect("valid").isolation.enabled);
    assert!(Blueprint::parse(&off.replace("name = \"dev\"", "name = \"small\"")).is_err());
}

#[test]
fn an_account_s_defaults_are_part_of_the_blueprint_and_checked() {
    let with = |text: &str| Blueprint::parse(&format!("{DEV}\n[account_limits]\n{text}\n"));
    assert_eq!(with("list_requests = 7").expect("valid").account_limits.list_requests, 7);
    let error = with("list_requests = 0").expect_err("nobody could list").to_string();
    assert!(error.contains("list_requests is 0, but must be 1 to 1000000"), "{error}");
    assert!(with("lists = 7").is_err());
}

#[test]
fn a_new_account_gets_what_the_blueprint_says_or_a_quarter_of_the_cell() {
    let dev = Blueprint::parse(DEV).expect("valid");
    let bytes = dev.capacity.bytes;
    let objects = dev.capacity.objects;
    let quota = |bytes, objects| Quota { bytes: Some(bytes), objects: Some(objects), buckets: None };
    assert_eq!(dev.account_quota(), quota(bytes / 4, objects / 4));
    let with = |text: &str| Blueprint::parse(&format!("{DEV}\n[account_quota]\n{text}\n"));
    let said = with("bytes = 7").expect("valid");
    assert_eq!(said.account_quota(), quota(7, objects / 4));
    assert_eq!(Blueprint::parse_canonical(&said.canonical()).expect("its own form"), said);
    let error = with("objects = 2000001").expect_err("more than there are").to_string();
    assert!(error.contains("account_quota.objects is 2000001, but must be 1 to 2000000"), "{error}");
}

#[test]
fn rates_and_objectives_are_declared_together_and_within_their_bounds() {
    let dev = Blueprint::parse(DEV).expect("valid");
    assert!(dev.is_certifiable());
    let half = DEV.replace("lists_per_second", "# ");
    let error = Blueprint::parse(&half).expect_err("no rate of listings").to_string();
    assert!(error.contains("a cell that declares only some cannot be certified"), "{error}");
    let mut other = dev.clone();
    other.certification.band_percent = 0;
    let error = Blueprint::parse(&toml::to_string(&other).expect("plain values")).expect_err("no band").to_string();
    assert!(error.contains("certification.band_percent is 0, but must be 1 to 100"), "{error}");
    other = dev.clone();
    other.certification.quick.hold_ms = 7;
    assert!(Blueprint::parse(&toml::to_string(&other).expect("plain values")).is_err());
    assert_ne!(dev.hash(), other.hash());
}

#[test]
fn a_byte_order_mark_is_ignored() {
    let dev = Blueprint::parse(DEV).expect("valid");
    assert_eq!(Blueprint::parse(&format!("\u{feff}{DEV}")).expect("valid"), dev);
    assert_eq!(Blueprint::parse_canonical(&format!("\u{feff}{}", dev.canonical())).expect("valid"), dev);
}

#[test]
fn unknown_fields_are_refused() {
    assert!(Blueprint::parse(&format!("colour = \"blue\"\n{DEV}")).is_err());
}
