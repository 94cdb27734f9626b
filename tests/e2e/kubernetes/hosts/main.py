"""Installs the chart and disturbs it while a client writes: main.py SCENARIO PROGRAMS DIRECTORY

Runs in namespaces of its own. The logs of all containers are in DIRECTORY/pods.
"""

import hashlib
import itertools
import json
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from cluster import NAMESPACE, ZONES, Cluster, sh, wait
from kubelet import Kubelet, decode

REPOSITORY = Path(__file__).resolve().parents[4]
CHART = REPOSITORY / "deploy/helm/bulkhead"
BLUEPRINT = REPOSITORY / "tests/e2e/package/hosts/modest.toml"
BUDGET = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/bulkhead"
CHOSEN_SECRET = "a-secret-from-a-kubernetes-secret"
FLEET_FILE = """
[accounts.team-a]
email = "team-a@example.org"

[accounts.team-a.buckets.data]

[accounts.team-a.users.reader]
policies.read = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}'

[accounts.team-a.users.app.keys.chosen-id]
secret = { file = "/release/secrets/app/secret" }
policy = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}'

[accounts.team-a.users.app]
policies.all = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}'
"""
STARTED_AT = time.monotonic()


def step(description):
    print(f"{time.monotonic() - STARTED_AT:5.0f} s  {description}", flush=True)


def make_images(programs, directory):
    """Returns the directories and builds of two images, whose programs differ only in their build id."""
    program = (programs / "bulkhead").read_bytes()
    build = json.loads(subprocess.check_output([programs / "bulkhead", "about"]))["build"]
    build_id = bytes.fromhex(build[-12:])
    images, builds = {}, {}
    for tag, own_id in (("1", build_id), ("2", build_id[::-1])):
        image = directory / f"image-{tag}"
        image.mkdir()
        (image / "bulkhead").write_bytes(program.replace(build_id, own_id, 1))
        (image / "bulkhead").chmod(0o755)
        (image / "bulkhead-host").symlink_to("bulkhead")
        images[f"localhost/bulkhead:{tag}"], builds[tag] = image, build[:-12] + own_id.hex()
    return images, builds


def content(number):
    """Every fourth object is stored in chunks, and the others in the index."""
    return hashlib.sha256(str(number).encode()).digest() * (3000 if number % 4 == 0 else 10)


class Writer:
    """Writes one object after the other, and remembers those that were acknowledged."""

    def __init__(self, release):
        self.release = release
        self.acknowledged = []
        self.is_stopped = False
        self.s3 = release.client("chosen-id", CHOSEN_SECRET)
        release.kubelet.start_thread(self.run)

    def run(self):
        for number in itertools.takewhile(lambda _: not self.is_stopped, itertools.count()):
            try:
                self.s3.put_object(Bucket="data", Key=str(number), Body=content(number))
                self.acknowledged.append(number)
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500 or not self.acknowledged, error
            except BotoCoreError:
                pass
            time.sleep(0.5)

    def wait_for_progress(self):
        count = len(self.acknowledged)
        wait("acknowledged writes", lambda: len(self.acknowledged) >= count + 3)

    def verify(self):
        self.wait_for_progress()
        s3 = self.release.client(*self.release.key("team-a.reader"), attempts=10)
        for number in list(self.acknowledged):
            assert s3.get_object(Bucket="data", Key=str(number))["Body"].read() == content(number), number


class Release:
    def __init__(self, programs, directory, **values):
        images, self.builds = make_images(programs, directory)
        self.cluster = Cluster(directory / "cluster")
        self.kubelet = Kubelet(self.cluster, directory / "pods", images)
        self.values_file = directory / "values.json"
        self.values = {"image": {"tag": "1"}, "fleetFile": FLEET_FILE, "secrets": ["app"]} | values
        self.cluster.kubectl("create", "secret", "generic", "app", f"--from-literal=secret={CHOSEN_SECRET}")

    def helm(self, *command):
        self.values_file.write_text(json.dumps(self.values))
        return self.cluster.helm(*command, "bulkhead", CHART, "--values", self.values_file).stdout

    def secret(self, suffix):
        return decode(self.cluster.call("GET", f"secrets/bulkhead-{suffix}"))

    def key(self, name):
        wait(f"the key {name}", lambda: f"{name}.access-key-id" in self.secret("keys"))
        return [self.secret("keys")[f"{name}.{part}"] for part in ("access-key-id", "secret-access-key")]

    def service_address(self, name="bulkhead"):
        return self.cluster.call("GET", f"services/{name}")["spec"]["clusterIP"]

    def client(self, key_id, secret, attempts=1):
        config = Config(retries={"total_max_attempts": attempts, "mode": "standard"}, connect_timeout=5, read_timeout=30)
        session = boto3.Session(key_id, secret, region_name="us-east-1")
        return session.client("s3", endpoint_url=f"http://{self.service_address()}:9000", config=config)

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.cluster.list("pods?labelSelector=bulkhead/release")}

    def ready_pods(self):
        def is_ready(pod):
            conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
            return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

        return {name: pod for name, pod in self.pods().items() if is_ready(pod)}

    def wait_for_pods(self, count, tag=None):
        def are_ready():
            return sum(tag is None or pod["spec"]["containers"][0]["image"].endswith(tag) for pod in self.ready_pods().values()) == count

        wait(f"{count} ready pods", are_ready)

    def wait_for_log(self, container, text):
        wait(f"{text!r} in the log of {container}", lambda: text in (self.kubelet.dir / f"{container}.log").read_text())

    def bulkhead(self, *command):
        """Runs a command in the first pod that can answer it."""
        pods = [f"bulkhead-{host}-0" for host in "abc"]

        def first_output():
            return next(filter(None, (self.kubelet.exec(pod, "bulkhead", "--json", *command) for pod in pods)), None)

        return json.loads(wait(f"bulkhead {command}", first_output))

    def lasting_state(self):
        return self.secret("keys"), self.secret("state")["bulkhead-recovery.toml"]

    def install(self, pod_count):
        step("install")
        self.helm("install")
        self.wait_for_pods(pod_count)
        self.cluster.helm("test", "bulkhead", "--timeout", "10m")
        self.key("team-a.reader")
        wait("the recovery file", lambda: "bulkhead-recovery.toml" in self.secret("state"))
        assert not any("chosen-id" in name for name in self.secret("keys")), "only generated secrets are written"
        writer = Writer(self)
        writer.verify()
        return writer

    def reinstall(self, writer, pod_count):
        step("uninstall, and install again")
        self.cluster.helm("uninstall", "bulkhead")
        wait("the pods to end", lambda: not self.pods())
        self.helm("install")
        self.wait_for_pods(pod_count)
        writer.s3 = self.client("chosen-id", CHOSEN_SECRET)
        writer.verify()

    def check_logs(self):
        secrets = [value for name, value in self.secret("keys").items() if name.endswith("secret-access-key")]
        for log in self.kubelet.dir.glob("*.log"):
            text = log.read_text()
            assert not any(secret in text for secret in [*secrets, CHOSEN_SECRET]), f"{log.name} has a secret"
            assert "has no key" not in text, log.name
        assert not self.kubelet.unclean_stops, self.kubelet.unclean_stops


def standalone(programs, directory):
    release = Release(programs, directory, ingress={"enabled": True, "hosts": ["s3.example.org"]}, networkPolicy={"enabled": True})
    writer = release.install(1)
    release.client(*release.key("root")).create_bucket(Bucket="made-by-root")
    state = release.lasting_state()

    step("upgrade the image and add a bucket, with a chart that is only rendered")
    release.values["image"]["tag"] = "2"
    release.values["fleetFile"] += "[accounts.team-a.buckets.later]\n"
    (directory / "rendered.yaml").write_text(release.helm("template", "--skip-tests"))
    release.cluster.kubectl("apply", "--server-side", "--force-conflicts", "--filename", directory / "rendered.yaml")
    release.wait_for_pods(1, tag="2")
    writer.verify()
    s3 = release.client(*release.key("team-a"), attempts=10)
    wait("the new bucket", lambda: "later" in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]])

    release.reinstall(writer, 1)
    enable_tls(release, writer)
    writer.is_stopped = True
    disable_plain_http(release)
    break_fleet_file(release)
    refuse_empty_store(release)
    assert release.lasting_state() == state
    release.check_logs()


def break_fleet_file(release):
    step("upgrade to a fleet file that cannot be applied")

    def applied_files():
        return [name for name in release.secret("state") if name.startswith("applied.")]

    wait("the present file to be applied", applied_files)
    release.values["fleetFile"] += '[accounts."team-a.reader"]\nemail = "other@example.org"\n'
    release.helm("upgrade")
    release.wait_for_log("bulkhead-server-0.controller", "would both be saved")
    assert not applied_files(), "`helm test` would pass"


def refuse_empty_store(release):
    step("change the mode, and lose the volume")
    result = release.cluster.helm("upgrade", "bulkhead", CHART, "--set=mode=fleet", check=False)
    assert "the mode cannot be changed" in result.stderr

    release.cluster.kubectl("delete", "persistentvolumeclaim", "data-bulkhead-server-0", "--wait=false")
    release.cluster.kubectl("delete", "pod", "bulkhead-server-0")
    release.wait_for_log("bulkhead-server-0.join", "the release has stored data before")


def hosts_by_name(release):
    return {host["name"]: host for host in release.bulkhead("host", "list")}


def delete_pods(release, writer):
    step("delete all pods")
    addresses = {pod["status"]["podIP"] for pod in release.pods().values()}
    release.cluster.kubectl("delete", "pods", "--selector=bulkhead/release")
    release.wait_for_pods(3)
    assert not addresses & {pod["status"]["podIP"] for pod in release.pods().values()}
    writer.verify()


def drain_node(release, writer):
    step("drain a node")
    node = release.pods()["bulkhead-b-0"]["spec"]["nodeName"]
    release.cluster.kubectl("delete", "pod", "bulkhead-test")
    release.cluster.kubectl("drain", node, "--delete-emptydir-data")
    release.wait_for_pods(3)
    assert release.pods()["bulkhead-b-0"]["spec"]["nodeName"] != node
    writer.verify()


def lose_volume(release, writer):
    step("lose the volume of the pod that founded the fleet")
    old_nodes = hosts_by_name(release)["a-0"]["nodes"]
    release.cluster.kubectl("delete", "persistentvolumeclaim", "data-bulkhead-a-0", "--wait=false")
    release.cluster.kubectl("delete", "pod", "bulkhead-a-0")

    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "bulkhead-c-0"}}
    wait("the budget to count the pod", lambda: release.cluster.call("GET", BUDGET)["status"]["currentHealthy"] == 2)
    assert release.cluster.request("POST", "pods/bulkhead-c-0/eviction?dryRun=All", eviction)[0] == 429
    writer.wait_for_progress()
    release.wait_for_pods(3)
    hosts = hosts_by_name(release)
    assert sorted(hosts) == ["a-0", "b-0", "c-0"] and len(hosts["a-0"]["nodes"]) == 1 and hosts["a-0"]["nodes"] != old_nodes
    writer.verify()


def upgrade(release, writer, pod_count):
    step("upgrade the image")
    is_finished = threading.Event()

    def watch():
        while not is_finished.wait(0.5):
            assert len(release.ready_pods()) >= pod_count - 1, "two pods are down"

    release.kubelet.start_thread(watch)
    release.values["image"]["tag"] = "2"
    release.helm("upgrade")
    release.wait_for_pods(pod_count, tag="2")
    is_finished.set()

    step("wait for the rollout")

    def is_rolled_out():
        rollout = release.bulkhead("rollout", "status")["rollout"] or {"state": "running"}
        assert isinstance(rollout["state"], str), rollout
        return rollout["state"] == "finished"

    wait("the rollout", is_rolled_out)
    assert list(release.bulkhead("rollout", "status")["builds"]) == [release.builds["2"]]
    writer.verify()


def roll_back_during_drain(release):
    """Makes the state that a rollback leaves if it comes between the drain of a pod and its eviction."""
    step("roll back during a drain")
    uid = release.pods()["bulkhead-b-0"]["metadata"]["uid"]
    release.cluster.call("PATCH", "secrets/bulkhead-state", {"stringData": {"drained-pod": uid}})
    wait("another pod", lambda: uid not in [pod["metadata"]["uid"] for pod in release.pods().values()])
    release.wait_for_pods(3)


def add_cell(release, writer):
    step("add a cell")
    release.values["fleet"]["replicasPerAz"] = 2
    release.helm("upgrade")
    wait("a second cell", lambda: [cell["state"] for cell in release.bulkhead("cell", "list")] == ["active", "active"])
    release.wait_for_pods(6)
    writer.verify()


def delete_service(release):
    step("delete a host's Service")
    address = release.service_address("bulkhead-c-0")
    release.cluster.kubectl("delete", "service", "bulkhead-c-0")
    release.helm("upgrade")
    release.cluster.kubectl("delete", "pod", "bulkhead-c-0")
    release.wait_for_log("bulkhead-c-0.join", f"--set fleet.clusterIPs.c-0={address}")

    release.cluster.kubectl("delete", "service", "bulkhead-c-0")
    release.values["fleet"]["clusterIPs"] = {"c-0": address}
    release.helm("upgrade")
    release.wait_for_pods(3)


def enable_tls(release, writer):
    step("enable TLS")
    certificate, key = (release.values_file.with_name(name) for name in ("tls.crt", "tls.key"))
    sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=s3 -keyout {key} -out {certificate} \
           -addext subjectAltName=DNS:s3.example.org,IP:{release.service_address()} -addext basicConstraints=critical,CA:FALSE 2>/dev/null""")
    release.cluster.kubectl("create", "secret", "tls", "s3", "--cert", certificate, "--key", key)
    release.values["tls"] = {"secretName": "s3", "plainHttp": True}
    release.values["fleetFile"] = 'domains = ["s3.example.org"]' + release.values["fleetFile"]
    release.helm("upgrade")

    url = f"https://{release.service_address()}:9443/minio/health/live"
    wait("HTTPS", lambda: subprocess.run(["curl", "-sf", "--max-time", "5", "--cacert", certificate, url], check=False).returncode == 0)
    writer.verify()


def disable_plain_http(release):
    step("stop offering plain HTTP")
    del release.values["tls"]["plainHttp"]
    release.helm("upgrade")
    release.cluster.helm("test", "bulkhead", "--timeout", "10m")
    assert 9000 not in [port["port"] for port in release.cluster.call("GET", "services/bulkhead")["spec"]["ports"]]

    def redirects(pod):
        command = ["curl", "-s", "--max-time", "5", "--write-out", "%{http_code}", f"http://{pod['status']['podIP']}:9000/data"]
        return subprocess.run(command, check=False, capture_output=True, text=True).stdout == "308"

    wait("a ready pod that redirects", lambda: any(map(redirects, release.ready_pods().values())))


def check_metrics(release):
    address = release.pods()["bulkhead-a-0"]["status"]["podIP"]
    with urllib.request.urlopen(f"http://{address}:9090/metrics", timeout=60) as response:
        metrics = response.read().decode()
    for process in ("control-plane", "router", "c1-1"):
        assert f'bulkhead_build_info{{process="{process}",' in metrics, process


def install_fleet(programs, directory, **settings):
    settings |= {"blueprint": BLUEPRINT.read_text(), "rollout": {"bakeSeconds": 0, "requests": 10}}
    release = Release(programs, directory, mode="fleet", fleet=settings)
    writer = release.install(3)
    assert {host["machine"]["memory_bytes"] for host in hosts_by_name(release).values()} == {4 << 30}
    return release, writer


def fleet_failures(programs, directory):
    release, writer = install_fleet(programs, directory)
    state = release.lasting_state()

    assert sorted(pod["spec"]["nodeName"].partition("-")[0] for pod in release.pods().values()) == ZONES
    check_metrics(release)
    delete_pods(release, writer)
    lose_volume(release, writer)
    assert release.lasting_state() == state
    release.check_logs()


def fleet_changes(programs, directory):
    release, writer = install_fleet(programs, directory, zones=ZONES)
    state = release.lasting_state()

    drain_node(release, writer)
    delete_service(release)
    roll_back_during_drain(release)
    upgrade(release, writer, 3)
    enable_tls(release, writer)
    add_cell(release, writer)
    release.reinstall(writer, 6)
    assert release.lasting_state() == state
    release.check_logs()


def fleet_defaults(programs, directory):
    """The cell gets a blueprint that is fitted to the pods."""
    release = Release(programs, directory, mode="fleet")
    release.install(3)
    release.check_logs()


if __name__ == "__main__":
    scenarios = {scenario.__name__: scenario for scenario in (standalone, fleet_failures, fleet_changes, fleet_defaults)}
    scenario, programs, directory = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
    try:
        scenarios[scenario](programs, directory)
    except BaseException:
        for log in sorted(directory.glob("pods/*.log")):
            print(f"== {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        raise
    step("done")
