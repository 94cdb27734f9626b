"""Quick certifications, the verification of their certificates, and a defect that they must detect."""

import json
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support.certification import MODEST_BLUEPRINT, begin_certification
from support.fleet import blueprint, one_cell, set_table_keys, wait
from support.processes import processes

# Has the delays of a production cell, which certification must not wait for.
CODED_BLUEPRINT = MODEST_BLUEPRINT | {
    "base": "dev-coded",
    "name": "dev",
    "after_seconds": 24 * 3600,
    "grace_seconds": 4 * 3600,
    "extent_bytes": 16 << 20,
    "checkpoint_log_bytes": 1 << 20,
}


def certify(fleet, out, *options):
    """Certifies c1 and returns the certificate, which is also written if the cell fails."""
    process = fleet.loadtest("certify", "--cell", "c1", "--data", fleet.data, "--out", out, *options, check=False)
    assert (out / "certificate.json").exists(), process.stderr

    certificate = json.loads((out / "certificate.json").read_text())
    assert (process.returncode == 0) == (missed_criteria(certificate) == []), process.stderr
    return certificate


def missed_criteria(certificate):
    return [criterion for criterion in certificate["statement"]["criteria"] if not criterion["passed"]]


def depends_on_speed(criterion):
    # An upper bound on a rate is an account's limit, which holds on any machine.
    suffixes = "per_second" if "at_least" in criterion["threshold"] else ("_us", "_ms", "refused")
    return criterion["what"].endswith(suffixes)


def excuse_slowness(certificate):
    """Sets missed criteria of speed to their bounds. These tests check certification, and not this machine."""
    for criterion in missed_criteria(certificate):
        assert depends_on_speed(criterion), criterion
        [bound] = criterion["threshold"].values()
        criterion.update(found=bound, passed=True)


def sign(certificate, key_file):
    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(key_file.read_text()))
    statement = json.dumps(certificate["statement"], separators=(",", ":"), ensure_ascii=False)
    certificate["signature"]["ed25519"] = key.sign(statement.encode()).hex()


def assert_only_a_matching_certificate_verifies(fleet, valid, public_key):
    own_blueprint = Path(fleet.data, "cells/c1/blueprint.toml")
    other_blueprint = valid.with_name("other.toml")
    other_blueprint.write_text(set_table_keys(own_blueprint.read_text(), "capacity", {"objects": 2_000_001}))

    extended = json.loads(valid.read_text())
    extended["statement"]["expires"] += 1
    tampered = valid.with_name("tampered.json")
    tampered.write_text(json.dumps(extended))

    def verify(*arguments, blueprint_file=own_blueprint):
        return fleet.loadtest("verify", *arguments, "--key", public_key, "--blueprint", blueprint_file, check=False)

    accepted = verify(valid, "--cell", "c1")
    assert accepted.returncode == 0 and accepted.stdout.startswith("good: cell c1")

    for reason, refused in [
        ("it was tampered with", verify(tampered)),
        ("it expired", verify(valid, "--at", extended["statement"]["expires"])),
        ("it was issued for another blueprint", verify(valid, blueprint_file=other_blueprint)),
        ("it was issued for another build", verify(valid, "--build", "9.9.9")),
        ("it was issued for another cell", verify(valid, "--cell", "c2")),
    ]:
        assert refused.returncode != 0 and reason in refused.stdout + refused.stderr


def assert_measures_coded_reads(certificate, report):
    thresholds = {criterion["what"]: criterion["threshold"] for criterion in certificate["statement"]["criteria"]}
    for name in ("coded_read_bytes_per_second", "coded_chunks_reconstructed", "disk_loss_repaired_chunks"):
        assert thresholds[name]["at_least"] > 0
    assert "coded data read at" in report


# In CI, the test of three servers certifies a replicated cell.
@pytest.mark.alone
@pytest.mark.parametrize(
    "is_coded",
    [
        pytest.param(True, id="coded", marks=blueprint(**CODED_BLUEPRINT)),
        pytest.param(False, id="replicated", marks=[blueprint(**MODEST_BLUEPRINT), pytest.mark.release]),
    ],
)
@one_cell
def test_quick_certificate_is_valid_only_for_its_cell_blueprint_and_build(fleet, scratch, is_coded):
    # An object that a killed run has left must not prevent certification.
    nodes = processes(fleet, cell="c1")
    wait("the leftover object", begin_certification(nodes)[nodes[0]].succeeds)
    for node in nodes:
        node.admin("DELETE", "drill")

    key_file = scratch / "certify.key"
    certificate = certify(fleet, scratch, "--signing-key", key_file, "--fill-seconds", 2)

    figures = {phase["phase"]: phase["figures"] for phase in certificate["statement"]["phases"]}
    assert figures["full"]["real_objects"] > 0
    assert figures["slow_disk"]["disk_loss_repair_bytes_per_second"] > 0
    for node in nodes:
        storage = node.admin("GET", "storage")
        assert storage["corrupt"] == 0 and storage["trash"]["rescued"] == 0

    report = (scratch / "report.html").read_text()
    assert "<svg" in report and "lost disk repaired at" in report
    assert "NaN" not in report and "<script" not in report
    if is_coded:
        assert_measures_coded_reads(certificate, report)

    excuse_slowness(certificate)
    sign(certificate, key_file)
    valid = scratch / "valid.json"
    valid.write_text(json.dumps(certificate))
    assert_only_a_matching_certificate_verifies(fleet, valid, f"{key_file}.pub")
    fleet.loadtest("diff", valid, valid)


@pytest.mark.load
@pytest.mark.unstarted
def test_cell_that_drops_chunks_fails_certification(fleet, scratch):
    """Detecting the other defects depends on speed. docs/concepts/certification.md has their commands."""
    certificate = certify(fleet, scratch, "--private-cluster", "--broken", "drops-chunks")

    missed = missed_criteria(certificate)
    assert any(criterion["phase"] == "hold" and not depends_on_speed(criterion) for criterion in missed), missed
