"""A blueprint and an account for tests of certification."""

import os

from support.fleet import wait
from support.processes import wait_for_leader
from support.traffic import Writer

OBJECTIVE_MS = 5000
# Declares so little that even a slow or busy machine passes certification.
MODEST_BLUEPRINT = {
    "capacity": {"puts_per_second": 5, "gets_per_second": 5, "lists_per_second": 1, "bytes_per_second": 512 << 10},
    "slo": {"put_p99_ms": OBJECTIVE_MS, "get_p99_ms": OBJECTIVE_MS, "list_p99_ms": OBJECTIVE_MS},
    # The overload is a multiple of the rate measured seconds earlier, and a busy machine may be much slower by then.
    "certification": {"failover_gap_ms": OBJECTIVE_MS, "overload_percent": 110, "goodput_percent": 50},
    # A phase that is shorter than the objective would fail on responses that arrive in time.
    "certification.quick": {"overload_ms": OBJECTIVE_MS, "recovery_ms": OBJECTIVE_MS},
}
# The control plane never assigns this id.
RESERVED_ACCOUNT = 999_999_000_001


def begin_certification(nodes):
    """Marks the nodes and creates an account with a bucket, as `certify` does. Returns a writer for each node."""
    for node in nodes:
        node.mark()

    leader = wait_for_leader(nodes)
    path = f"accounts/{RESERVED_ACCOUNT}"
    secret = {"secret_access_key": os.urandom(20).hex()}
    key = secret | {"access_key_id": "AKIACERTIFICATION234"}
    leader.admin("PUT", path, {"display_name": "certify", "email": "certify@invalid", "epoch": 1})
    leader.admin("PUT", f"{path}/keys/{key['access_key_id']}", secret)

    urls = {node: f"http://{node.addresses['s3']}" for node in nodes}
    wait("the bucket", Writer(urls[leader], key, "certify-test-1", size=0).succeeds)
    return {node: Writer(url, key, "certify-test-1/key") for node, url in urls.items()}
