"""The Helm chart, against a real Kubernetes control plane. `hosts/kubelet.py` runs the pods."""

import sys
from pathlib import Path

import pytest
from support.namespaces import isolated
from support.tools import CLIENTS, REPOSITORY, require, run_tool

CHART = REPOSITORY / "deploy/helm/bulkhead"
HELM = CLIENTS / "kubernetes-helm/bin/helm"
ALL_OPTIONS = [
    "ingress.enabled=true,ingress.hosts={s3.example.org},networkPolicy.enabled=true,serviceMonitor.enabled=true",
    "tls.certManager.enabled=true,tls.certManager.issuerRef.name=ca,tls.certManager.dnsNames={s3.example.org}",
]
# These certify a cell while other pods run, or at rates that were fitted to the machine, so they need all of it.
RELEASE_SCENARIOS = [
    pytest.param("fleet_failures", marks=pytest.mark.release),
    pytest.param("fleet_changes", marks=[pytest.mark.release, pytest.mark.alone]),
    pytest.param("fleet_defaults", marks=[pytest.mark.release, pytest.mark.alone]),
]


@pytest.mark.parametrize("mode", ["mode=standalone", "mode=fleet,fleet.zones={a,b,c}"])
def test_chart_passes_the_linter_and_always_renders_the_same(mode, scratch):
    options = [f"--set={values}" for values in (mode, *ALL_OPTIONS)]
    run_tool(HELM, "lint", "--strict", CHART, *options, home=scratch)

    first, second = (run_tool(HELM, "template", CHART, *options, home=scratch).stdout for _ in range(2))
    assert first == second and "kind: Certificate" in first


@pytest.mark.parametrize("mode", ["standalone", "fleet"])
def test_chart_with_tls_offers_plain_http_only_if_asked(mode, scratch):
    def offers(*options):
        values = [f"--set={values}" for values in (f"mode={mode}", ALL_OPTIONS[0], *options)]
        text = run_tool(HELM, "template", CHART, *values, home=scratch).stdout
        service, policy, ingress = "targetPort: s3 }", "- port: s3\n", "  name: s3\n"
        return [part in text for part in (service, policy, ingress)] + ["redirect = true" not in text]

    assert not any(offers("tls.secretName=s3"))
    assert not any(offers(ALL_OPTIONS[1]))
    assert all(offers("tls.secretName=s3,tls.plainHttp=true"))
    assert all(offers())


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("mode=cluster", "mode"),
        ("fleet.zones={a,b}", "zones"),
        ("fleet.replicas=3", "replicas"),
        ("ingress.enabled=true", "ingress.hosts must list"),
        ("fleet.blueprint=text,fleet.cellSize=1TiB", "remove fleet.cellSize"),
    ],
)
def test_invalid_values_are_rejected(values, message, scratch):
    process = run_tool(HELM, "template", CHART, f"--set={values}", home=scratch, check=False)
    assert process.returncode != 0 and message in process.stderr


@pytest.mark.load
@pytest.mark.timeout(2400, func_only=True)
@pytest.mark.parametrize("scenario", ["standalone", *RELEASE_SCENARIOS])
def test_release_keeps_its_data_and_keys(scenario, programs, scratch):
    for program in (HELM, CLIENTS / "kubernetes-server/bin/kube-apiserver", "bwrap", "nft", "mkfs.ext4"):
        require(program)
    if not Path("/dev/loop-control").exists():
        pytest.skip("the volumes need loop devices")

    script = Path(__file__).with_name("hosts") / "main.py"
    run_tool(*isolated(sys.executable, "-Bu", script, scenario, programs, scratch), home=scratch, timeout=2300)
