"""Stands in for the kubelets, kube-proxy and a volume provisioner.

Each pod gets a network namespace with an address that no pod had before. Each container runs its real command in
bubblewrap, as the pod's user, with a read-only root and the pod's volumes. An image is a directory of Bulkhead's
programs. Services are nftables rules, which follow the EndpointSlices of the real controller manager.
"""

import base64
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import threading
import time
import traceback
import urllib.request
from pathlib import Path

from cluster import API_PORT, GATEWAY, NAMESPACE, sh

SYNC_SECONDS = 0.5
SIZE_UNITS = {"Mi": 1 << 20, "Gi": 1 << 30}


def decode(secret):
    return {key: base64.b64decode(value).decode() for key, value in secret.get("data", {}).items()}


def replace_files(directory, files):
    for name, text in files.items():
        file = directory / name
        if not file.exists() or file.read_text() != text:
            (directory / "..new").write_text(text)
            (directory / "..new").rename(file)


class Container:
    def __init__(self, pod, spec):
        self.pod, self.spec = pod, spec
        self.process = self.pid = None
        self.starts = 0

    def environment(self):
        """Returns None while a Secret lacks a key."""
        variables = {"PATH": "/image:/usr/bin", "KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        for source in self.spec.get("envFrom", []):
            variables |= self.pod.secret(source["secretRef"]["name"])
        for variable in self.spec.get("env", []):
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                variables[variable["name"]] = self.pod.secret(reference["name"]).get(reference["key"])
            else:
                variables[variable["name"]] = self.pod.name if "fieldRef" in source else variable["value"]
        return None if None in variables.values() else variables

    def spawn(self, command, *sandbox_options, **options):
        """Starts a command with the container's files, network, user and variables."""
        pod, variables = self.pod, self.environment()
        limit = re.fullmatch(r"(\d+)(\w+)", self.spec["resources"]["limits"]["memory"])
        limit_file = pod.dir / f"{self.spec['name']}.memory"
        limit_file.write_text(f"{int(limit[1]) * SIZE_UNITS[limit[2]]}\n")

        mounts = [("--ro-bind", pod.kubelet.images[self.spec["image"]], "/image"), ("--ro-bind", "/usr", "/usr")]
        mounts += [("--ro-bind", pod.dir / "hosts", "/etc/hosts"), ("--ro-bind", limit_file, "/sys/fs/cgroup/memory.max")]
        for mount in self.spec.get("volumeMounts", []):
            mounts.append(("--ro-bind" if mount.get("readOnly") else "--bind", pod.volumes[mount["name"]], mount["mountPath"]))

        sandbox = ["bwrap", "--unshare-pid", "--as-pid-1", "--proc", "/proc", "--dev", "/dev", *sandbox_options]
        for kind, source, target in mounts:
            sandbox += ["--perms", "0755", "--dir", Path(target).parent, kind, source, target]
        for name in ("bin", "lib", "lib64"):
            sandbox += ["--symlink", f"usr/{name}", f"/{name}"]

        user = ["setpriv", f"--reuid={pod.user}", f"--regid={pod.user}", "--clear-groups", "--no-new-privs"]
        command = [re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], word) for word in command]
        arguments = ["nsenter", f"--net=/run/netns/{pod.link}", *sandbox, "--remount-ro", "/", "--chdir", "/", *user, *command]
        return subprocess.Popen(list(map(str, arguments)), env=variables, stdin=subprocess.DEVNULL, text=True, **options)

    def start(self):
        if self.environment() is None:
            return
        reader, writer = os.pipe()
        with self.pod.log(self.spec["name"]).open("a") as log:
            self.process = self.spawn(self.spec["command"], "--info-fd", writer, stdout=log, stderr=log, pass_fds=[writer])
        os.close(writer)
        with os.fdopen(reader) as info:
            self.pid = json.load(info)["child-pid"]
        self.starts += 1

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def is_ready(self):
        probe = self.spec.get("readinessProbe")
        if not self.is_running() or not probe:
            return self.is_running()
        if "exec" in probe:
            return self.spawn(probe["exec"]["command"]).wait() == 0
        [port] = (port["containerPort"] for port in self.spec["ports"] if port["name"] == probe["httpGet"]["port"])
        # A kubelet follows a redirect to HTTPS, and does not verify the certificate.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        try:
            urllib.request.urlopen(f"http://{self.pod.address}:{port}{probe['httpGet']['path']}", timeout=30, context=tls).close()
        except OSError:
            return False
        return True

    def stop(self, grace_seconds):
        """Returns whether the container exited by itself, with status 0."""
        if not self.is_running():
            return True
        if hook := self.spec.get("lifecycle", {}).get("preStop"):
            self.spawn(hook["exec"]["command"]).wait()
        self.send(signal.SIGTERM)
        try:
            return self.process.wait(grace_seconds) == 0
        except subprocess.TimeoutExpired:
            self.kill()
            return False

    def send(self, number):
        if self.is_running():
            os.kill(self.pid, number)

    def kill(self):
        self.send(signal.SIGKILL)
        if self.process:
            self.process.wait()


class Pod:
    def __init__(self, kubelet, resource, number):
        self.kubelet, self.cluster, self.resource = kubelet, kubelet.cluster, resource
        self.name, self.uid = resource["metadata"]["name"], resource["metadata"]["uid"]
        self.spec = spec = resource["spec"]
        self.user = spec["securityContext"]["runAsUser"]
        self.link, self.address = f"pod{number}", f"10.244.1.{number}"
        self.dir = kubelet.dir / f"{self.name}.{number}"
        self.volumes = {}
        self.reported = None
        self.init_containers = [Container(self, container) for container in spec.get("initContainers", [])]
        self.containers = [Container(self, container) for container in spec["containers"]]

    def log(self, container):
        return self.kubelet.dir / f"{self.name}.{container}.log"

    def secret(self, name):
        return decode(self.cluster.call("GET", f"secrets/{name}"))

    def is_deleted(self):
        return self.resource is None or "deletionTimestamp" in self.resource["metadata"]

    def set_up(self):
        self.dir.mkdir()
        sh(f"""ip netns add {self.link}; ip link add {self.link} type veth peer name eth0 netns {self.link}
               ip link set {self.link} master pods up; ip link set {self.link} type bridge_slave hairpin on
               ip -n {self.link} address add {self.address}/16 dev eth0; ip -n {self.link} link set lo up
               ip -n {self.link} link set eth0 up; ip -n {self.link} route add default via {GATEWAY}""")
        services = [f"{service['spec']['clusterIP']} {service['metadata']['name']}\n" for service in self.cluster.list("services")]
        (self.dir / "hosts").write_text("".join(["127.0.0.1 localhost\n", *services]))

        for volume in self.spec.get("volumes", []):
            directory = self.dir / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                directory = self.kubelet.dir / self.cluster.call("GET", f"persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
            directory.mkdir(exist_ok=True)
            os.chown(directory, 0, self.user)
            directory.chmod(0o2775)
            self.volumes[volume["name"]] = directory
            if "projected" in volume:
                request = {"spec": {"boundObjectRef": {"kind": "Pod", "name": self.name, "uid": self.uid}}}
                token = self.cluster.call("POST", f"serviceaccounts/{self.spec['serviceAccountName']}/token", request)["status"]["token"]
                replace_files(directory, {"token": token, "ca.crt": self.cluster.ca.read_text(), "namespace": NAMESPACE})

    def update_volumes(self):
        for volume in self.spec.get("volumes", []):
            if "secret" in volume:
                replace_files(self.volumes[volume["name"]], self.secret(volume["secret"]["secretName"]))
            elif "configMap" in volume and (found := self.cluster.call("GET", f"configmaps/{volume['configMap']['name']}", allowed=[404])):
                replace_files(self.volumes[volume["name"]], found["data"])

    def report(self, phase, is_ready):
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": conditions}
        if status != self.reported:
            self.cluster.call("PATCH", f"pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": status}, allowed=[404, 409])
            self.reported = status

    def sync(self):
        self.update_volumes()
        for container in self.init_containers:
            if container.process is None or container.process.poll() != 0:
                if not container.is_running():
                    container.start()
                return self.report("Pending", False)

        for container in self.containers:
            if container.process and not container.is_running() and self.spec["restartPolicy"] == "Never":
                return self.report("Failed" if container.process.returncode else "Succeeded", False)
            if not container.is_running():
                container.start()
        return self.report("Running", all(container.is_ready() for container in self.containers))

    def run(self):
        self.set_up()
        while not self.is_deleted():
            self.sync()
            time.sleep(2 * SYNC_SECONDS)

        for container in self.init_containers:
            container.kill()
        for container in reversed(self.containers):
            if not container.stop(self.spec["terminationGracePeriodSeconds"]):
                self.kubelet.unclean_stops.append(f"{self.name}/{container.spec['name']}")
        sh(f"ip link delete {self.link}; ip netns delete {self.link}")
        self.cluster.call("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}, allowed=[404, 409])


class Kubelet:
    def __init__(self, cluster, directory, images):
        self.cluster, self.dir, self.images = cluster, directory, images
        self.pods = {}
        self.numbers = itertools.count(1)
        self.claims = set()
        self.rules = None
        self.unclean_stops = []
        directory.mkdir()
        self.start_thread(self.run)

    def start_thread(self, function):
        """A failure ends the script, because the test could otherwise only time out."""

        def run():
            try:
                function()
            except Exception:  # noqa: BLE001
                traceback.print_exc()
                os._exit(1)

        threading.Thread(target=run, daemon=True).start()

    def run(self):
        while True:
            self.provision_volumes()
            self.sync_pods()
            self.sync_services()
            time.sleep(SYNC_SECONDS)

    def provision_volumes(self):
        for claim in self.cluster.list("persistentvolumeclaims"):
            metadata = claim["metadata"]
            if metadata["uid"] not in self.claims:
                self.claims.add(metadata["uid"])
                volume = self.dir / f"volume-{metadata['uid']}"
                sh(f"mkdir {volume}; mkfs.ext4 -q -E lazy_journal_init {volume}.img 20G >/dev/null; mount -o loop,noinit_itable {volume}.img {volume}")
                spec = {"capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"]}
                spec |= {"hostPath": {"path": "/unused"}, "claimRef": {key: metadata[key] for key in ("name", "namespace", "uid")}}
                self.cluster.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": volume.name}, "spec": spec})

    def sync_pods(self):
        resources = {pod["metadata"]["uid"]: pod for pod in self.cluster.list("pods") if "nodeName" in pod["spec"]}
        for uid, pod in self.pods.items():
            pod.resource = resources.pop(uid, None)
        for uid, resource in resources.items():
            pod = Pod(self, resource, next(self.numbers))
            self.pods = self.pods | {uid: pod}
            self.start_thread(pod.run)

    def sync_services(self):
        """As in kube-proxy, a Service without endpoints refuses connections. All of the chart's Services keep the port."""
        slices = self.cluster.list(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")
        rules = []
        for service in self.cluster.list("services"):
            own_slices = [item for item in slices if item["metadata"]["labels"]["kubernetes.io/service-name"] == service["metadata"]["name"]]
            endpoints = [endpoint for item in own_slices for endpoint in item["endpoints"] or [] if endpoint["conditions"]["ready"]]
            targets = ", ".join(f"{index} : {endpoint['addresses'][0]}" for index, endpoint in enumerate(endpoints))
            ports = ", ".join(str(port["port"]) for port in service["spec"]["ports"])
            if endpoints and service["spec"]["clusterIP"] != "None":
                rules.append(f"ip daddr {service['spec']['clusterIP']} tcp dport {{ {ports} }} dnat to numgen inc mod {len(endpoints)} map {{ {targets} }}")

        if rules != self.rules:
            self.rules = rules
            text = "\n".join(rules)
            refusal = "ip daddr 10.96.0.0/16 meta l4proto tcp reject with tcp reset"
            ruleset = f"""flush ruleset
                table ip services {{
                    chain from_pods {{ type nat hook prerouting priority dstnat; {text}\n }}
                    chain from_test {{ type nat hook output priority -100; {text}\n }}
                    chain replies {{ type nat hook postrouting priority srcnat; ct status dnat masquerade; }}
                    chain refuse_pods {{ type filter hook forward priority 0; {refusal}; }}
                    chain refuse_test {{ type filter hook output priority 0; {refusal}; }}
                }}"""
            subprocess.run(["nft", "-f", "-"], input=ruleset, text=True, check=True)

    def pod(self, name):
        return next((pod for pod in self.pods.values() if pod.name == name and not pod.is_deleted()), None)

    def exec(self, name, *command):
        """Like `kubectl exec`. Returns None if the command fails."""
        pod = self.pod(name)
        if not pod or not pod.containers[0].is_running():
            return None
        process = pod.containers[0].spawn(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        output, _ = process.communicate()
        return output if process.returncode == 0 else None
