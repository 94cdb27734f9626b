"""Connections from a fleet to other systems: backup targets, Vault, identity providers and trace collectors, all behind a proxy."""

import base64
import json
import os
import re
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import parse_qsl

import pytest
import urllib3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from support.acme_servers import listens
from support.fleet import NEAR, reserve_ports, wait
from support.outside import Outside
from support.sessions import connect
from support.tools import CLIENTS, REPOSITORY, require

GUIDE = REPOSITORY / "docs/operators/backups.md"
ROLE = "arn:aws:iam::123456789012:role/backups"


def documented_policy(bucket):
    return re.search(r"### Permissions.*?```json(.*?)```", GUIDE.read_text(), re.DOTALL)[1].replace(
        ":::backups", f":::{bucket}"
    )


def lines(key):
    return "\n".join(key.get(name, "") for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))


class Roles:
    """A mock of instance metadata, container credentials and STS. All of them issue `key`."""

    def __init__(self):
        self.key, self.seconds, self.issued, self.requests = None, 3600, [], 0

    def is_signed(self, request):
        authorization = request.headers["authorization"]
        names = re.search("SignedHeaders=([^,]+)", authorization)[1].split(";")
        signed = AWSRequest(
            request.command,
            f"https://{request.headers['host']}{request.path}",
            {name: request.headers[name] for name in names},
        )
        signed.context["timestamp"] = request.headers["x-amz-date"]
        signer = SigV4Auth(Credentials(self.key["AccessKeyId"], self.key["SecretAccessKey"]), "sts", NEAR)
        signature = signer.signature(signer.string_to_sign(signed, signer.canonical_request(signed)), signed)
        return authorization.endswith(signature) and request.headers["x-amz-security-token"] == self.key["SessionToken"]

    def __call__(self, request):
        self.requests += 1
        path, _, query = request.path.partition("?")
        form = dict(parse_qsl(query or request.body.decode()))
        action = form.get("Action", path.rsplit("/", 1)[1])
        if action in ("token", ""):
            return 200, {}, "metadata-token" if action else "instance"
        is_allowed = {
            "instance": lambda: request.headers["x-aws-ec2-metadata-token"] == "metadata-token",
            "container": lambda: request.headers["authorization"] == "pod-token",
            "AssumeRoleWithWebIdentity": lambda: (form["RoleArn"], form["WebIdentityToken"]) == (ROLE, "pod-token"),
            "AssumeRole": lambda: (
                (form["RoleArn"], form.get("ExternalId")) == (ROLE, "agreed") and self.is_signed(request)
            ),
        }
        if not is_allowed[action]():
            return (
                403,
                {},
                "<ErrorResponse><Error><Code>AccessDenied</Code><Message>not trusted</Message></Error></ErrorResponse>",
            )
        self.issued.append(action)
        key = self.key | {"Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + self.seconds))}
        if not form:
            return 200, {}, json.dumps(key | {"Code": "Success", "Token": key["SessionToken"]})
        fields = "".join(f"<{name}>{value}</{name}>" for name, value in key.items())
        return (
            200,
            {},
            f"<{action}Response><{action}Result><Credentials>{fields}</Credentials></{action}Result></{action}Response>",
        )


class Site:
    """A fleet behind the proxy, an account with data, and MinIO."""

    def __init__(self, stack, fleet):
        self.stack, self.fleet, self.outside, self.roles = stack, fleet, Outside(stack, fleet.dir), Roles()
        self.port, guard = reserve_ports()
        stack.enter_context(guard)
        settings = {
            "ROOT_USER": "store",
            "ROOT_PASSWORD": "store-secret",
            "CI_CD": "on",
            "UPDATE": "off",
            "BROWSER": "off",
            "DOMAIN": "s3.outside.test",
        }
        env = {f"MINIO_{name}": value for name, value in settings.items()}
        self.start(
            [CLIENTS / "bin/minio", "server", "--quiet", "--address", f"127.0.0.1:{self.port}", f"{fleet.dir}/minio"],
            env,
        )
        self.plain, self.tls = f"http://127.0.0.1:{self.port}", self.outside.tls(self.port)
        keys = {"AccessKeyId": "store", "SecretAccessKey": "store-secret"}
        self.minio = connect(self.plain, keys)
        self.sts = connect(self.plain, keys, "sts")

        roles, token = self.outside.mock(self.roles), self.file("pod.token", "pod-token")
        fleet.env = self.outside.env | {
            "AWS_EC2_METADATA_DISABLED": "false",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{roles}",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"http://127.0.0.1:{roles}/container",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token,
            "AWS_ENDPOINT_URL_STS": f"https://sts.outside.test:{self.outside.tls(roles)}",
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
            "AWS_ROLE_ARN": ROLE,
            "AWS_WEB_IDENTITY_TOKEN_FILE": token,
        }
        fleet.up({})
        self.file("backup.key", os.urandom(32).hex())
        self.account = fleet.account("team")
        self.account.bucket("data")
        self.bodies = self.account.fill("data", 1)
        wait("MinIO", self.minio.list_buckets)
        self.minio.create_bucket(Bucket="open")

    def start(self, command, env):
        require(command[0])
        process = subprocess.Popen(
            command, env=env | {"HOME": self.fleet.dir}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        self.stack.callback(self.stack.enter_context(process).kill)

    def file(self, name, text):
        Path(self.fleet.dir, name).write_text(text)
        return os.path.join(self.fleet.dir, name)

    def session(self, bucket):
        """Temporary credentials of MinIO that have only the documented permissions."""
        return self.sts.assume_role(RoleArn=ROLE, RoleSessionName="test", Policy=documented_policy(bucket))[
            "Credentials"
        ]

    def target(self, url, credentials="store\nstore-secret"):
        """The command that sets a target."""
        flags = ["--credentials-file", self.file(os.urandom(8).hex(), credentials)] if credentials else []
        return ["backup", "target", url, "--key-file", self.fleet.backup_key, "--drill-days", 0, *flags]

    def back_up_and_restore(self, *target):
        fleet, account = self.fleet, self.account
        fleet.run(*self.target(*target))
        fleet.run("backup", "start", account.id)
        account.s3.delete_object(Bucket="data", Key="k0")
        fleet.run("backup", "restore", account.id, "--bucket", "data")
        account.assert_holds("data", self.bodies)
        fleet.run("backup", "stop", account.id)


def backups_use_the_proxy(site):
    for host, is_proxied in (("direct.outside.test", False), ("127.0.0.1", False), ("s3.outside.test", True)):
        site.fleet.run(*site.target(f"https://{host}:{site.tls}/open/proxy"))
        assert (host in site.outside.proxied) == is_proxied, host
    report = site.fleet.fails(*site.target(f"https://blocked.outside.test:{site.tls}/open/proxy"))
    assert "HTTPS_PROXY" in report and "word" not in report, report


def virtual_hosts_work_with_the_documented_permissions(site):
    for bucket in ("plain", "versioned", "locked"):
        site.minio.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
        if bucket == "versioned":
            site.minio.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        key = lines(site.session(bucket))
        site.back_up_and_restore(f"https://{bucket}.s3.outside.test:{site.tls}/fleet?style=virtual", key)
        assert "AccessDenied" in site.fleet.fails(*site.target(f"{site.plain}/{bucket}/elsewhere", key))
        where = {"Bucket": bucket, "Prefix": f"fleet/{site.account.id}/"}
        first = site.minio.list_object_versions(**where)["Versions"][0]["Key"]
        if bucket == "locked":
            assert site.minio.head_object(Bucket=bucket, Key=first)["ObjectLockMode"] == "GOVERNANCE"
        else:
            site.fleet.run("backup", "remove", site.account.id, "--yes")
            assert "Versions" not in site.minio.list_object_versions(**where)


def roles_are_used_only_on_request(site):
    fleet, roles, url = site.fleet, site.roles, f"{site.plain}/open/fleet"
    roles.key = site.session("open")
    for wrong in (
        None,
        "\n",
        "source = instance",
        f'role_arn = "{ROLE}"',
        'source = "instance"\nsecret_access_key = "hidden"',
        "id\nhidden",
    ):
        assert "hidden" not in fleet.fails(*site.target(url, wrong))
    assert roles.requests == 0

    # A session that is about to expire is renewed for each request, and a new target takes at least six.
    roles.seconds = 200
    fleet.run(*site.target(url, 'source = "instance"'))
    assert roles.issued.count("instance") >= 6, roles.issued
    roles.seconds = 3600
    for source, action in (("container", "container"), ("web-identity", "AssumeRoleWithWebIdentity")):
        fleet.run(*site.target(url, f'source = "{source}"'))
        assert action in roles.issued
    chained = f'source = "instance"\nrole_arn = "{ROLE}"\n'
    assert "AccessDenied: not trusted" in fleet.fails(*site.target(url, chained))
    site.back_up_and_restore(url, chained + 'external_id = "agreed"')
    assert "AssumeRole" in roles.issued and "sts.outside.test" in site.outside.proxied


def a_replaced_key_is_used_by_the_next_request(site):
    seen = []

    def answer(request):
        seen.append(request.headers["x-amz-security-token"])
        Path(command[-1]).write_text("id\nsecret\nsecond\n")
        return 404, {}, "<Error><Code>ObjectLockConfigurationNotFoundError</Code></Error>"

    command = site.target(f"http://127.0.0.1:{site.outside.mock(answer)}/b", "\ufeffid\r\nsecret\r\nfirst\r\n")
    site.fleet.fails(*command)
    assert seen == ["first", "second"], seen


def errors_report_the_right_region(site):
    answers = {
        "/moved": (301, {"x-amz-bucket-region": "eu-west-1"}, "<Error><Code>PermanentRedirect</Code></Error>"),
        "/signed": (400, {}, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>"),
    }
    port = site.outside.mock(lambda request: answers[request.path.split("?")[0]])
    for bucket in answers:
        assert "--signing-region eu-west-1" in site.fleet.fails(*site.target(f"http://127.0.0.1:{port}{bucket}"))


def directories_need_no_hard_links(site):
    directory = Path(site.fleet.dir, "no-links")
    directory.mkdir()
    site.back_up_and_restore(directory, None)
    assert not list(directory.rglob("*.partial"))


def identity_providers_use_the_proxy(site):
    paths = []
    port = site.outside.tls(site.outside.mock(lambda request: paths.append(request.path) or (404, {}, "")))
    host, iam = f"issuer.outside.test:{port}", site.account.client("iam")
    site.fleet.run("setting", "set", "cell.identity-provider-hosts", host, "--bake-seconds", 0)
    provider = wait(
        "the setting", lambda: iam.create_open_id_connect_provider(Url=f"https://{host}", ClientIDList=["app"])
    )
    trust = {
        "Effect": "Allow",
        "Principal": {"Federated": provider["OpenIDConnectProviderArn"]},
        "Action": "sts:AssumeRoleWithWebIdentity",
    }
    trust["Condition"] = {"StringEquals": {f"{host}:sub": "app"}}
    role = iam.create_role(
        RoleName="app", AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]})
    )["Role"]["Arn"]
    now = int(time.time())
    parts = (
        {"alg": "RS256", "kid": "1"},
        {"iss": f"https://{host}", "aud": "app", "sub": "app", "iat": now, "exp": now + 3600},
        "signature",
    )
    token = ".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts)

    def is_asked():
        with suppress(ClientError):
            site.account.client("sts").assume_role_with_web_identity(
                RoleArn=role, RoleSessionName="app", WebIdentityToken=token
            )
        return paths

    wait("a node to ask for the issuer's keys", is_asked)
    assert "issuer.outside.test" in site.outside.proxied


def vault_uses_the_proxy(site):
    port, cell, vault = site.port + 1, site.account.cell(), CLIENTS / "vault/bin/vault"
    # A database driver in Vault may otherwise query cloud metadata services at startup.
    env = {"SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true", "AWS_EC2_METADATA_DISABLED": "true"}
    site.start(
        [
            vault,
            "server",
            "-dev",
            "-dev-no-store-token",
            "-dev-root-token-id=root",
            f"-dev-listen-address=127.0.0.1:{port}",
        ],
        env,
    )

    def post(path, **body):
        headers = {"X-Vault-Token": "root"}
        url = f"http://127.0.0.1:{port}/v1/{path}"
        return urllib3.request("POST", url, json=body, headers=headers, timeout=120).status

    wait("Vault", lambda: listens(f"127.0.0.1:{port}") and post("sys/mounts/transit", type="transit") == 204)
    assert post("transit/keys/root") == 200
    entry = f'address = "https://vault.outside.test:{site.outside.tls(port)}", key = "root", token_file = "{site.file("vault.token", "root")}"'
    Path(site.fleet.data, "cells", cell, "root-keys.toml").write_text(f"[[key]]\nvault = {{ {entry} }}\n")
    wait(
        "Vault's key to wrap all keys",
        lambda: 'transit/root" at version 1 wraps all keys' in str(site.fleet.json("cell", "jobs", cell)),
    )
    assert "vault.outside.test" in site.outside.proxied


def traces_use_tls_headers_and_the_proxy(site):
    exports, fleet = [], site.fleet
    port = site.outside.tls(site.outside.mock(lambda request: exports.append(request) or (200, {}, "")))
    headers = site.file("otlp.headers", "Authorization: Bearer a:b\r\n\nX-Scope-OrgID: storage\n")
    config, router = Path(fleet.data, "router.toml"), next(Path(fleet.data, "run").glob("router*.json")).stem
    keys = f'otlp_endpoint = "https://otlp.outside.test:{port}"\notlp_ca_file = "{site.outside.ca}"\notlp_headers_file = "{headers}"\n'
    before, _, after = config.read_text().partition("[telemetry]\n")
    config.write_text(f"{before}\n[telemetry]\n{keys}{after}")
    fleet.run("node", "kill", router)
    fleet.run("node", "start", router)
    wait("the router", lambda: site.account.s3.head_bucket(Bucket="data"))
    site.account.assert_holds("data", site.bodies)
    export = wait("an export", lambda: exports)[0]
    assert (export.path, export.headers["authorization"], export.headers["x-scope-orgid"]) == (
        "/v1/traces",
        "Bearer a:b",
        "storage",
    )
    assert b"bulkhead-router" in export.body and "otlp.outside.test" in site.outside.proxied


CHECKS = (
    backups_use_the_proxy,
    virtual_hosts_work_with_the_documented_permissions,
    roles_are_used_only_on_request,
    a_replaced_key_is_used_by_the_next_request,
    errors_report_the_right_region,
    directories_need_no_hard_links,
    identity_providers_use_the_proxy,
    vault_uses_the_proxy,
    traces_use_tls_headers_and_the_proxy,
)


@pytest.mark.unstarted
def test_outgoing_connections(fleet):
    with ExitStack() as stack:
        site = Site(stack, fleet)
        for check in CHECKS:
            check(site)
        assert all(host.endswith(".outside.test") for host in site.outside.proxied), site.outside.proxied
