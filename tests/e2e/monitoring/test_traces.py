"""One write produces one trace, with spans from the router and from every node that stores the object."""

import threading
from collections import Counter, defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2
from support.fleet import one_cell, set_table_keys, wait
from support.processes import processes, wait_until_ready


class OtlpHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path != "/v1/traces":
            self.send_error(400)
            return
        self.server.batches.extend(trace_service_pb2.ExportTraceServiceRequest.FromString(body).resource_spans)
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def collector():
    with ThreadingHTTPServer(("127.0.0.1", 0), OtlpHandler) as server:
        server.batches = []
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def processes_per_trace(collector):
    """For each trace, the number of processes of each service that have sent a span."""
    traces = defaultdict(set)
    for batch in collector.batches:
        labels = {attribute.key: attribute.value.string_value for attribute in batch.resource.attributes}
        process = (labels["service.name"], labels.get("bulkhead.cell"), labels.get("bulkhead.node"))
        for scope in batch.scope_spans:
            for span in scope.spans:
                traces[span.trace_id].add(process)
    return [Counter(service for service, _, _ in senders) for senders in traces.values()]


@one_cell
def test_one_trace_spans_router_leader_and_replicas(collector, fleet, account):
    [router] = processes(fleet, role="router")
    traced = [router, *processes(fleet, cell=account.cell())]
    telemetry = {"otlp_endpoint": f"http://127.0.0.1:{collector.server_port}"}
    for process in traced:
        process.config_file.write_text(set_table_keys(process.config_file.read_text(), "telemetry", telemetry))
        fleet.run("node", "kill", process.name)
        fleet.run("node", "start", "--wait=0", process.name)
    wait_until_ready(traced)

    wait("the bucket", lambda: account.s3.create_bucket(Bucket="traced"))
    # Large enough to be stored as chunks on all replicas.
    account.fill("traced", 1, size=6 << 20)

    wait("a complete trace", lambda: {"bulkhead-router": 1, "bulkhead-cell": 3} in processes_per_trace(collector))


@pytest.mark.shared
def test_router_counts_requests_by_the_variant_of_a_setting(fleet, account):
    account.bucket(f"counted-{account.id}")
    [router] = processes(fleet, role="router")

    _, metrics = router.request("admin", "GET", "/metrics")

    counters = [line for line in metrics.splitlines() if line.startswith("bulkhead_router_requests_total{")]
    assert any('second_tries="all"' in line and "2xx" in line for line in counters), counters
