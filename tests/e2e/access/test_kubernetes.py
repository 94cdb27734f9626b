"""The recipe for Kubernetes service accounts in docs/tenants/access.md, with a real API server."""

import base64
import http.client
import http.server
import json
import os
import select
import socket
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, code, reserve_ports, wait
from support.identities import allow_identity_providers
from support.tools import CLIENTS, require, run_tool

# In CI, test_web_identity.py assumes a role with the token of a pod.
pytestmark = [pytest.mark.release, pytest.mark.any_endpoint]

PROGRAMS = {"etcd": CLIENTS / "etcd/bin/etcd", "kube-apiserver": CLIENTS / "kubernetes-server/bin/kube-apiserver"}
AUDIENCE, SUBJECT = "sts.amazonaws.com", "system:serviceaccount:shop:web"


class Cluster:
    """etcd and an API server. As in a default cluster, `jwks_uri` has the advertised address, which is not the issuer's host."""

    def __init__(self, stack, directory):
        self.stack, self.dir, self.processes = stack, directory, {}
        self.port, guard = reserve_ports()
        stack.enter_context(guard)
        self.issuer, self.ca, self.admin = (
            f"https://127.0.0.1:{self.port}",
            directory / "apiserver.crt",
            os.urandom(16).hex(),
        )
        self.advertised = stack.enter_context(socket.create_server(("127.0.0.2", self.port)))
        directory.mkdir()
        (directory / "users.csv").write_text(f"{self.admin},admin,1,system:masters\n")
        subprocess.run(
            [require("openssl"), "genrsa", "-out", directory / "sa.key", "2048"], check=True, capture_output=True
        )
        etcd, peer = (f"http://127.0.0.1:{self.port + n}" for n in (1, 2))
        self.start(
            "etcd",
            f"""--listen-client-urls={etcd} --advertise-client-urls={etcd}
            --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}""",
        )
        self.start(
            "kube-apiserver",
            f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={self.port} --cert-dir=.
            --advertise-address=127.0.0.2 --endpoint-reconciler-type=none --service-cluster-ip-range=127.1.0.0/24
            --authorization-mode=Node,RBAC --token-auth-file=users.csv --service-account-key-file=sa.key --service-account-signing-key-file=sa.key
            --service-account-issuer={self.issuer} --service-account-issuer=https://kubernetes.default.svc.cluster.local""",
        )
        wait("the API server", self.is_ready)

    def start(self, name, flags):
        with (self.dir / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                [require(PROGRAMS[name]), *flags.split()], cwd=self.dir, env={}, stdout=log, stderr=log
            )
        self.processes[name] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def is_ready(self):
        for name, process in self.processes.items():
            assert process.poll() is None, (self.dir / f"{name}.log").read_text()[-2000:]
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def request(self, method, path, body=None, headers=None):
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=DEADLINE_SECONDS, context=ssl.create_default_context(cafile=self.ca)
        )
        try:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def create(self, path, **resource):
        status, body = self.request(
            "POST",
            path,
            json.dumps(resource),
            {"Authorization": f"Bearer {self.admin}", "Content-Type": "application/json"},
        )
        assert status == 201, body
        return json.loads(body)

    def token(self, name):
        """Creates a service account, and requests its token as the kubelet does for a projected volume."""
        accounts = "/api/v1/namespaces/shop/serviceaccounts"
        self.create(accounts, metadata={"name": name})
        return self.create(f"{accounts}/{name}/token", spec={"audiences": [AUDIENCE]})["status"]["token"]

    def publish_keys(self):
        command = """kubectl create clusterrolebinding issuer-discovery
            --clusterrole system:service-account-issuer-discovery --group system:unauthenticated"""
        login = ["--server", self.issuer, "--certificate-authority", self.ca, "--token", self.admin]
        program, *arguments = command.split()
        run_tool(CLIENTS / "kubernetes-client/bin" / program, *arguments, *login, home=self.dir)
        wait("the role binding", lambda: self.request("GET", "/openid/v1/jwks")[0] == 200)


class SharedHost(http.server.BaseHTTPRequestHandler):
    """A host where each tenant publishes a discovery document under its own path."""

    def do_GET(self):
        self.server.paths.add(self.path)
        document = self.server.documents.get(self.path)
        self.send_response(200 if document else 404)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *_):
        pass


def trust(account, issuer, name):
    """Registers the issuer, and returns a function that exchanges a token for a new role's credentials or an error message."""
    iam, sts = account.client("iam"), account.client("sts")
    provider = iam.create_open_id_connect_provider(Url=issuer, ClientIDList=[AUDIENCE])["OpenIDConnectProviderArn"]
    statement = {"Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity", "Principal": {"Federated": provider}}
    statement["Condition"] = {"StringEquals": {f"{issuer.partition('://')[2]}:sub": SUBJECT}}
    role = iam.create_role(
        RoleName=name, AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )["Role"]["Arn"]

    def exchange(token):
        try:
            return sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="pod", WebIdentityToken=token)
        except ClientError as error:
            return f"{code(error)}: {error.response['Error']['Message']}"

    return exchange


def unsigned_token(issuer):
    claims = {"iss": issuer, "sub": SUBJECT, "aud": AUDIENCE, "iat": int(time.time()), "exp": int(time.time()) + 3600}
    return ".".join(
        base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=")
        for part in ({"alg": "RS256"}, claims, "")
    )


@pytest.mark.unstarted
def test_a_kubernetes_service_account_assumes_a_role(fleet):
    with ExitStack() as stack:
        cluster = Cluster(stack, Path(fleet.dir, "kubernetes"))
        shared = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), SharedHost))
        threading.Thread(target=shared.serve_forever).start()
        stack.callback(shared.shutdown)
        shared_url, forbidden = f"http://127.0.0.1:{shared.server_port}", f"https://127.0.0.2:{cluster.port}"
        fleet.env = {"SSL_CERT_FILE": str(cluster.ca)}
        fleet.up({})
        allow_identity_providers(fleet, cluster.issuer, shared_url)

        cluster.create("/api/v1/namespaces", metadata={"name": "shop"})
        token = cluster.token("web")
        # Nodes cache a failed fetch, so this attempt has an account of its own.
        unpublished = trust(fleet.account("early"), cluster.issuer, "shop")(token)

        cluster.publish_keys()
        assert (
            json.loads(cluster.request("GET", "/.well-known/openid-configuration")[1])["jwks_uri"]
            == f"{forbidden}/openid/v1/jwks"
        )
        account = fleet.account("shop")
        exchange = trust(account, cluster.issuer, "shop")
        session = exchange(token)
        assert isinstance(session, dict) and session["SubjectFromWebIdentityToken"] == SUBJECT, session
        assert exchange(cluster.token("other")).startswith("AccessDenied")
        assert exchange(unsigned_token(cluster.issuer)).startswith("InvalidIdentityToken")
        assert "system:service-account-issuer-discovery" in unpublished, unpublished

        # A tenant's document leads neither to a forbidden host, nor to another tenant's keys on the shared host.
        for name, jwks_uri, fetched, expected in (
            ("a", f"{forbidden}/keys", set(), "is not allowed"),
            ("b", f"{forbidden}/openid/v1/jwks", {"/b/openid/v1/jwks"}, "is not allowed"),
            ("c", f"{cluster.issuer}/openid/v1/jwks", set(), "invalid signature"),
        ):
            issuer, discovery = f"{shared_url}/{name}", f"/{name}/.well-known/openid-configuration"
            shared.paths, shared.documents = set(), {discovery: {"issuer": issuer, "jwks_uri": jwks_uri}}
            refusal = trust(account, issuer, name)(unsigned_token(issuer))
            assert expected in refusal and shared.paths == {discovery, *fetched}, (refusal, shared.paths)
        assert not select.select([cluster.advertised], [], [], 0)[0], "a node connected to a host that is not allowed"
