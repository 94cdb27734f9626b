//! Tests of parsing, hashing and validating blueprints.

use super::*;

const DEV_TOML: &str = include_str!("../../../../blueprints/dev.toml");

#[test]
fn dev_blueprint_is_valid() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    assert_eq!((dev.name.as_str(), dev.node_count()), ("dev", 3));
}

#[test]
fn canonical_form_round_trips_with_same_hash() {
    for text in [DEV_TOML, include_str!("../../../../blueprints/aws-small.toml")] {
        let blueprint = Blueprint::parse(text).expect("valid");
        let canonical = blueprint.canonical_json();
        let reparsed = Blueprint::parse_canonical(&canonical).expect("the canonical form is valid");
        assert_eq!((reparsed.hash(), reparsed), (hex::encode(Sha256::digest(canonical)), blueprint));
    }
    let error = Blueprint::parse_canonical("{}").expect_err("required fields are missing").to_string();
    assert!(error.contains("missing field"), "{error}");
}

#[test]
fn comments_do_not_change_the_hash_and_values_do() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    let commented = Blueprint::parse(&format!("# another comment\n{DEV_TOML}")).expect("valid");
    let mut other = dev.clone();
    other.capacity.objects += 1;
    assert_eq!(dev.hash(), commented.hash());
    assert_ne!(dev.hash(), other.hash());
}

#[test]
fn omitted_newer_sections_do_not_change_hash() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    let canonical = serde_json::to_value(&dev).expect("the blueprint can be serialized");
    let fields: Vec<_> =
        canonical.as_object().expect("the canonical form is a JSON object").keys().map(String::as_str).collect();
    for newer_section in ["isolation", "account_limits", "account_quota"] {
        assert!(!fields.contains(&newer_section), "{fields:?}");
    }

    let mut minimal = dev.clone();
    minimal.capacity = Capacity::storage_only(1 << 30, 10, 10);
    minimal.slo = Slo::default();
    minimal.certification = Certification::default();

    let canonical = serde_json::to_string(&minimal).expect("the blueprint can be serialized");
    assert!(!canonical.contains("slo") && !canonical.contains("certification") && !canonical.contains("per_second"));
    let mut other = dev.clone();
    other.account_limits.list_requests += 1;
    assert_ne!(dev.hash(), other.hash());
    other = dev.clone();
    other.isolation.enabled = false;
    assert_ne!(dev.hash(), other.hash());

    let toml_text = toml::to_string(&other).expect("the blueprint can be serialized");
    assert_eq!(Blueprint::parse(&toml_text).expect("the dev blueprint may disable isolation"), other);
}

#[test]
fn error_reports_value_bounds_and_reason() {
    let text = DEV_TOML.replace("nodes_per_az = 1", "nodes_per_az = 17");
    let error = Blueprint::parse(&text).expect_err("too many nodes").to_string();
    assert_eq!(
        error,
        "blueprint \"dev\": topology.nodes_per_az is 17, but must be 1 to 16: all nodes share one Raft group"
    );
}

#[test]
fn duplicate_az_is_rejected() {
    let text = DEV_TOML.replace("az-b", "az-a");
    assert!(Blueprint::parse(&text).is_err());
}

#[test]
fn only_dev_blueprint_may_disable_isolation() {
    let without_isolation = format!("{DEV_TOML}\n[isolation]\nenabled = false\n");
    assert!(!Blueprint::parse(&without_isolation).expect("the dev blueprint may disable isolation").isolation.enabled);
    assert!(Blueprint::parse(DEV_TOML).expect("valid").isolation.enabled);
    assert!(Blueprint::parse(&without_isolation.replace("name = \"dev\"", "name = \"small\"")).is_err());
}

#[test]
fn default_account_limits_are_parsed_and_validated() {
    let parse_with = |text: &str| Blueprint::parse(&format!("{DEV_TOML}\n[account_limits]\n{text}\n"));
    assert_eq!(parse_with("list_requests = 7").expect("valid").account_limits.list_requests, 7);
    let error = parse_with("list_requests = 0").expect_err("a limit of 0 is invalid").to_string();
    assert!(error.contains("list_requests is 0, but must be 1 to 1000000"), "{error}");
    assert!(parse_with("lists = 7").is_err());
}

#[test]
fn default_quota_is_configured_value_or_quarter_of_cell() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    let bytes = dev.capacity.bytes;
    let objects = dev.capacity.objects;
    let quota = |bytes, objects| Quota { bytes: Some(bytes), objects: Some(objects), buckets: None };
    assert_eq!(dev.account_quota(), quota(bytes / 4, objects / 4));

    let parse_with = |text: &str| Blueprint::parse(&format!("{DEV_TOML}\n[account_quota]\n{text}\n"));
    let configured = parse_with("bytes = 7").expect("valid");
    assert_eq!(configured.account_quota(), quota(7, objects / 4));
    assert_eq!(
        Blueprint::parse_canonical(&configured.canonical_json()).expect("the canonical form is valid"),
        configured
    );

    let error = parse_with("objects = 2000001").expect_err("the quota exceeds the cell's capacity").to_string();
    assert!(error.contains("account_quota.objects is 2000001, but must be 1 to 2000000"), "{error}");
}

#[test]
fn rates_and_objectives_are_declared_together_and_within_their_bounds() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    assert!(dev.is_certifiable());
    let incomplete = DEV_TOML.replace("lists_per_second", "# ");
    let error = Blueprint::parse(&incomplete).expect_err("lists_per_second is missing").to_string();
    assert!(error.contains("a cell that declares only some cannot be certified"), "{error}");

    let mut other = dev.clone();
    other.certification.tolerance_percent = 0;
    let error = Blueprint::parse(&toml::to_string(&other).expect("plain values")).expect_err("no band").to_string();
    assert!(error.contains("certification.band_percent is 0, but must be 1 to 100"), "{error}");
    other = dev.clone();
    other.certification.quick.steady_load_ms = 7;
    assert!(Blueprint::parse(&toml::to_string(&other).expect("the blueprint can be serialized")).is_err());
    assert_ne!(dev.hash(), other.hash());
}

#[test]
fn byte_order_mark_is_ignored() {
    let dev = Blueprint::parse(DEV_TOML).expect("valid");
    assert_eq!(Blueprint::parse(&format!("\u{feff}{DEV_TOML}")).expect("valid"), dev);
    assert_eq!(Blueprint::parse_canonical(&format!("\u{feff}{}", dev.canonical_json())).expect("valid"), dev);
}

#[test]
fn unknown_fields_are_rejected() {
    assert!(Blueprint::parse(&format!("colour = \"blue\"\n{DEV_TOML}")).is_err());
}
