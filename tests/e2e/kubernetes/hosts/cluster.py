"""A Kubernetes control plane in the namespaces of this script: etcd, the API server, the controller manager and the scheduler."""

import http.client
import json
import os
import ssl
import subprocess
import sys
import time
from pathlib import Path

# `.ci/clients` installs the programs into the virtual environment of the tests.
CLIENTS = Path(sys.prefix)
NAMESPACE = "storage"
# The address of the API server and of this script on the pods' bridge.
GATEWAY = "10.244.0.1"
API_PORT = 6443
ZONES = ["east", "north", "west"]
# Ends a wait for something that never comes.
DEADLINE_SECONDS = 600


def sh(line):
    subprocess.run(["bash", "-euc", line], check=True)


def wait(description, condition):
    """Returns the first result of `condition` that is true."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {DEADLINE_SECONDS} s for {description}"
        time.sleep(0.5)
    return result


class Cluster:
    def __init__(self, directory):
        self.dir = directory
        self.token = os.urandom(16).hex()
        self.ca = directory / "apiserver.crt"
        self.kubeconfig = directory / "kubeconfig"
        self.processes = {}
        directory.mkdir()
        sh(f"""mount -t tmpfs tmpfs /run; ip link set lo up
               ip link add pods type bridge; ip address add {GATEWAY}/16 dev pods; ip link set pods up promisc on
               ip route add default dev pods
               echo 1 >/proc/sys/net/ipv4/ip_forward; echo 0 >/proc/sys/net/ipv4/conf/all/send_redirects
               echo 0 >/proc/sys/net/ipv4/conf/pods/send_redirects
               openssl genrsa -out {directory}/accounts.key 2048 2>/dev/null""")
        self.write_credentials()
        self.start_api_server()
        wait("the API server", self.is_ready)

        shared = f"--kubeconfig={self.kubeconfig} --leader-elect=false --secure-port=0"
        self.start("kubernetes-server/bin/kube-scheduler", shared)
        self.start("kubernetes-server/bin/kube-controller-manager", f"{shared} --controllers=*,-nodelifecycle --root-ca-file={self.ca}")
        self.create_nodes()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def write_credentials(self):
        (self.dir / "users.csv").write_text(f"{self.token},admin,1,system:masters\n")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": f"https://{GATEWAY}:{API_PORT}", "certificate-authority": str(self.ca)}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))

    def start_api_server(self):
        self.start("etcd/bin/etcd", "--data-dir=/run/etcd --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379")
        self.start(
            "kubernetes-server/bin/kube-apiserver",
            f"""--etcd-servers=http://127.0.0.1:2379 --bind-address={GATEWAY} --advertise-address={GATEWAY} --secure-port={API_PORT}
            --cert-dir=. --service-cluster-ip-range=10.96.0.0/16 --authorization-mode=RBAC --token-auth-file=users.csv
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
            --service-account-issuer=https://kubernetes.default.svc --disable-admission-plugins=TaintNodesByCondition""",
        )

    def start(self, program, flags):
        name = Path(program).name
        with (self.dir / f"{name}.log").open("w") as log:
            self.processes[name] = subprocess.Popen([CLIENTS / program, *flags.split()], cwd=self.dir, env={"GOGC": "400"}, stdout=log, stderr=log)

    def is_ready(self):
        for name, process in self.processes.items():
            assert process.poll() is None, (self.dir / f"{name}.log").read_text()[-2000:]
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def create_nodes(self):
        """Creates two nodes in each zone, so that one can be drained."""
        capacity = {"cpu": "64", "memory": "256Gi", "pods": "100"}
        for zone in ZONES:
            for name in (f"{zone}-1", f"{zone}-2"):
                labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
                status = {"capacity": capacity, "allocatable": capacity, "conditions": [{"type": "Ready", "status": "True"}]}
                self.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

    def request(self, method, path, body=None):
        """A path without a leading slash is in the core group and the test's namespace."""
        path = path if path.startswith("/") else f"/api/v1/namespaces/{NAMESPACE}/{path}"
        content_type = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection(GATEWAY, API_PORT, timeout=60, context=ssl.create_default_context(cafile=self.ca))
        try:
            connection.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {self.token}", "Content-Type": content_type})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call(self, method, path, body=None, allowed=()):
        """Returns the response, or None if its status is among those `allowed`."""
        status, response = self.request(method, path, body)
        assert status < 300 or status in allowed, f"{method} {path}: {response}"
        return json.loads(response) if status < 300 else None

    def list(self, path):
        return self.call("GET", path)["items"]

    def run(self, program, *arguments, check=True):
        environment = {"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.dir)}
        command = [CLIENTS / program, *map(str, arguments)]
        process = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=2 * DEADLINE_SECONDS)
        assert not check or process.returncode == 0, f"{command}:\n{process.stdout}{process.stderr}"
        return process

    def helm(self, *arguments, **options):
        return self.run("kubernetes-helm/bin/helm", *arguments, **options)

    def kubectl(self, *arguments, **options):
        return self.run("kubernetes-client/bin/kubectl", *arguments, **options)
