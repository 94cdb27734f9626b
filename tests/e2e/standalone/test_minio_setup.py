"""One setup script gives the same permissions on MinIO and on a standalone server."""

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import urllib3
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, Account, reserve_ports
from support.minio_client import MC, Mc
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES
from support.tools import CLIENTS, SCRIPTS, require, run_tool

USERS = ["reader", "writer", "editor", "manager", "monitor", "backend", "alice", "archiver", "newcomer"]
KEYS = [*USERS, "backend-job", "editor-report", "reader-report"]
OBJECTS = [("app", "shared/file"), ("app", "alice/file"), ("other", "file")]
TAGS = {"TagSet": [{"Key": "colour", "Value": "red"}]}


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def variables():
    """The environment of both servers."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Webhook) as webhook:
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        yield ROOT_VARIABLES | {
            "MINIO_NOTIFY_WEBHOOK_ENABLE_PRIMARY": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY": f"http://127.0.0.1:{webhook.server_port}",
        }
        webhook.shutdown()


@pytest.fixture
def minio(variables, tmp_path):
    """A MinIO server, with the attributes of a fleet that `Account` and `Mc` need. It may not be ready yet."""
    port, guard = reserve_ports()
    address = f"127.0.0.1:{port}"
    command = [require(CLIENTS / "bin/minio"), "server", "--quiet", "--address", address, tmp_path / "data"]
    env = variables | {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    with guard, subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL) as process:
        yield SimpleNamespace(dir=tmp_path, s3_address=address, s3_url=f"http://{address}")
        process.kill()


def account(server, key, secret=None):
    return Account(server, {"account_id": None, "access_key_id": key, "secret_access_key": secret or f"{key}-secret"})


def is_allowed(call, **parameters):
    try:
        call(**parameters)
    except ClientError as failure:
        if failure.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
            raise
        return False
    return True


def allowed_requests(root, user):
    """Makes each request with the user's key, and returns the names of those that are allowed."""
    s3, results = user.s3, {}
    for bucket, key in OBJECTS:
        current = {"Bucket": bucket, "Key": key}
        version = current | {"VersionId": root.s3.put_object(**current, Body=b"data").get("VersionId", "null")}
        listing = {"Bucket": bucket, "Prefix": key}
        requests = {
            "list": (s3.list_objects_v2, listing),
            "list versions": (s3.list_object_versions, listing),
            "head bucket": (s3.head_bucket, {"Bucket": bucket}),
            "get versioning": (s3.get_bucket_versioning, {"Bucket": bucket}),
            "get": (s3.get_object, current),
            "get version": (s3.get_object, version),
            "get tags": (s3.get_object_tagging, current),
            "get version tags": (s3.get_object_tagging, version),
            "put tags": (s3.put_object_tagging, current | {"Tagging": TAGS}),
            "put version tags": (s3.put_object_tagging, version | {"Tagging": TAGS}),
            "delete version tags": (s3.delete_object_tagging, version),
            "put": (s3.put_object, current),
            "delete version": (s3.delete_object, version),
            "delete": (s3.delete_object, current),
        }
        for name, (call, parameters) in requests.items():
            results[f"{name} {bucket}/{key}"] = is_allowed(call, **parameters)

    if is_allowed(s3.list_buckets):
        results |= {f"see {bucket['Name']}": True for bucket in s3.list_buckets()["Buckets"]}

    mc = Mc(user)
    results["admin info"] = mc.run("admin", "info", "s3", check=False).returncode == 0
    results["quota info"] = mc.run("quota", "info", "s3/inbox", check=False).returncode == 0
    results["list users"] = mc.run("admin", "user", "list", "s3", check=False).returncode == 0
    return {name for name, allowed in results.items() if allowed}


def set_up_and_observe(server):
    """Runs the script twice, then revokes some access. Returns everything that must be the same on both servers."""
    root = account(server, ROOT_USER, ROOT_PASSWORD)
    mc = Mc(root)
    require(MC)
    env = mc.env | {"PATH": f"{MC.parent}{os.pathsep}{os.environ['PATH']}"}
    for _ in range(2):
        run_tool("bash", SCRIPTS / "minio_setup.sh", home=mc.home, cwd=mc.home, env=env, timeout=120)

    observed = {key: allowed_requests(root, account(server, key)) for key in KEYS}
    observed["quota"] = mc.json("quota", "info", "s3/inbox")[0]["quota"]
    observed["event rules"] = [rule["event"] for rule in mc.json("event", "list", "s3/inbox")]
    for bucket in ("public", "other"):
        root.s3.put_object(Bucket=bucket, Key="page")
        for method in ("GET", "PUT"):
            # A connection is not reused, because MinIO may close it after its response without saying so.
            with urllib3.PoolManager(retries=False, timeout=DEADLINE_SECONDS) as connections:
                response = connections.request(method, f"{server.s3_url}/{bucket}/page")
            observed[f"anonymous {method} {bucket}"] = response.status

    for command, keys in [
        ("user disable s3 backend", ["backend", "backend-job"]),
        ("user enable s3 backend", ["backend", "backend-job"]),
        ("user svcacct disable s3 backend-job", ["backend", "backend-job"]),
        ("user svcacct remove s3 reader-report", ["reader", "reader-report"]),
        ("policy detach s3 home --user alice", ["alice"]),
        ("user remove s3 editor", ["editor", "editor-report"]),
    ]:
        mc.run("admin", *command.split())
        observed |= {f"{key} after {command}": allowed_requests(root, account(server, key)) for key in keys}
    return observed


@pytest.mark.unstarted
def test_setup_script_gives_the_same_permissions_as_on_minio(server, minio, variables):
    expected = set_up_and_observe(minio)
    assert "get version app/shared/file" in expected["reader"]
    assert "delete version app/shared/file" not in expected["archiver"]
    assert {name for name in expected["backend"] if name.startswith("see ")} == {"see app"}
    assert not expected["newcomer"]

    server.start(variables=variables)
    server.root().client("sqs").create_queue(QueueName="PRIMARY")
    observed = set_up_and_observe(server)
    for subject, value in expected.items():
        assert observed[subject] == value, subject


def test_body_is_not_decrypted_for_a_user_without_permission(server):
    Mc(server.root()).run("admin", "user", "add", "s3", "bob", "bob-secret")
    mc = Mc(account(server, "bob"))
    for command in ("user add s3 eve eve-secret", "user svcacct add s3 bob", "policy attach s3 readwrite --user bob"):
        assert "No policy of the caller allows" in mc.fails("admin", *command.split())


def test_admin_info_shows_only_the_account_and_other_calls_are_refused(server):
    root = server.root()
    root.bucket("own")
    root.fill("own", 2, size=10)
    neighbour = server.account("neighbour")
    neighbour.bucket("foreign")
    neighbour.fill("foreign", 1, size=10)
    mc = Mc(root)

    info = mc.json("admin", "info", "s3")[0]["info"]
    assert (info["buckets"]["count"], info["objects"]["count"], info["usage"]["size"]) == (1, 2, 20)
    assert [one["endpoint"] for one in info["servers"]] == [server.s3_address]
    assert "denied" in mc.fails("quota", "set", "s3/foreign", "--size", "1KiB").lower()

    mc.run("quota", "set", "s3/own", "--size", "25")
    with pytest.raises(ClientError, match="Quota"):
        root.s3.put_object(Bucket="own", Key="large", Body=bytes(10))
    mc.run("quota", "clear", "s3/own")
    root.s3.put_object(Bucket="own", Key="large", Body=bytes(10))

    for command in ("config set s3 api requests_max=1", "group add s3 staff alice", "replicate info s3"):
        assert "does not implement" in mc.fails("admin", *command.split())
    assert [bucket["Name"] for bucket in root.s3.list_buckets()["Buckets"]] == ["own"]
