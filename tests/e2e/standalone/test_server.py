"""`bulkhead server`: its variables, its data directory, and how it starts and stops."""

import json
import re
import resource
import signal
import socket
from pathlib import Path

import psutil
import pytest
from botocore.exceptions import ClientError
from support.console_client import Console
from support.fleet import DEADLINE_SECONDS, code, read, wait
from support.processes import http_request
from support.standalone import ROOT_PASSWORD, ROOT_VARIABLES

unstarted = pytest.mark.unstarted


def list_error(account):
    with pytest.raises(ClientError) as error:
        account.s3.list_buckets()
    return code(error.value)


def anonymous_status(server, path):
    return http_request(server.s3_address, "GET", path)[0]


def restart(server, *options, **variables):
    assert server.stop() == 0
    server.start(*options, variables=ROOT_VARIABLES | variables)


@unstarted
def test_start_message_warns_about_the_single_copy_and_shows_no_secret(server):
    server.start(variables={"MINIO_REGION_NAME": "eu"})
    variables = dict(re.findall(r"export (\w+)=(.*)", Path(server.data, "root.env").read_text()))
    root = server.root(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    root.bucket("first")

    log = server.logs()
    assert "does not survive the loss of its disk" in log
    assert "MINIO_REGION_NAME has no effect" in log
    assert "fleet id" not in log
    assert variables["AWS_SECRET_ACCESS_KEY"] not in log
    assert list_error(server.root("minioadmin", "minioadmin")) == "InvalidAccessKeyId"

    assert psutil.Process(server.process.pid).children() == []
    assert sum(file.lstat().st_blocks * 512 for file in Path(server.data).rglob("*")) < 50_000_000
    assert "does not survive the loss of its disk" in server.run("health").stdout
    server.run("account", "create", "--name", "team-a", "--email", "team-a@example.org")


def test_changed_root_credentials_replace_the_old_ones(server, scratch):
    first = server.root()
    first.bucket("kept")
    bodies = first.fill("kept", 2)

    password_file = scratch / "password"
    password_file.write_text("from a file\n")
    restart(server, MINIO_ROOT_PASSWORD_FILE=str(password_file))
    second = server.root(password="from a file")
    second.assert_holds("kept", bodies)
    assert list_error(first) == "SignatureDoesNotMatch"

    restart(server, BULKHEAD_ROOT_USER="other", BULKHEAD_ROOT_PASSWORD="other-secret")
    server.root("other", "other-secret").assert_holds("kept", bodies)
    assert list_error(second) == "InvalidAccessKeyId"


@unstarted
@pytest.mark.parametrize("prefix", ["MINIO", "BULKHEAD"])
def test_root_credentials_are_read_from_files(server, scratch, prefix):
    variables = {}
    for name, value in (("USER", "filed-user"), ("PASSWORD", "filed-secret")):
        (scratch / name).write_text(f"{value}\n")
        variables[f"{prefix}_ROOT_{name}_FILE"] = str(scratch / name)
    server.start(variables=variables)

    server.root("filed-user", "filed-secret").bucket("first")
    assert "filed-secret" not in server.logs() and "has no effect" not in server.logs()
    assert not Path(server.data, "root.env").exists()


@unstarted
def test_console_serves_the_root_user_at_its_address_and_can_be_turned_off(server):
    port = server.port + 2
    server.start("--console-address", f"127.0.0.1:{port}")
    root = server.root()
    root.bucket("files")
    session = root.client("sts").get_session_token()["Credentials"]
    console = Console(port, {name[0].lower() + name[1:]: value for name, value in session.items()})
    console.put("/files/page", b"content")
    assert read(root.s3, "files", "page") == b"content"
    assert console.get("/api/config").json["operators"]

    overrides = Path(server.data, "host.d")
    overrides.mkdir(exist_ok=True)
    (overrides / "router.toml").write_text('[console]\noperator_networks = ["192.0.2.1"]\n')
    restart(server, MINIO_CONSOLE_ADDRESS=f"127.0.0.1:{port}")
    assert not console.get("/api/config").json["operators"]

    restart(server, "--console-address", "off")
    assert server.ready_file.read_text().split() == [server.s3_url]


@unstarted
def test_default_buckets_exist_when_the_server_is_first_ready(server):
    declared = "private,photos:download,closed:download"
    server.spawn(variables=ROOT_VARIABLES | {"MINIO_DEFAULT_BUCKETS": declared})

    def is_ready():
        try:
            return anonymous_status(server, "/minio/health/ready") == 200
        except OSError:
            return False

    wait("the server", is_ready)
    assert [anonymous_status(server, f"/{bucket}") for bucket in ("private", "photos", "closed")] == [403, 200, 200]

    # A restart keeps a later restriction, and applies a changed declaration.
    server.root().s3.delete_bucket_policy(Bucket="closed")
    restart(server, MINIO_DEFAULT_BUCKETS="private:download,photos,closed:download")
    assert [anonymous_status(server, f"/{bucket}") for bucket in ("private", "photos", "closed")] == [200, 403, 403]


@unstarted
def test_fleet_file_is_applied_without_logging_keys(server, scratch):
    fleet_file = scratch / "fleet.toml"
    fleet_file.write_text(
        'domains = ["s3.example.org"]\n[accounts.team]\nemail = "team@example.org"\n[accounts.team.buckets.reports]\n'
    )
    server.start("--file", fleet_file)

    keys = Path(server.data, "generated-keys.txt").read_text()
    key_id = re.search(r"\bBK[A-Z0-9]{18}\b", keys)[0]
    secret = re.search(r"\b[A-Za-z0-9]{40}\b", keys)[0]
    assert secret not in server.logs()
    server.root(key_id, secret).s3.head_bucket(Bucket="reports")
    for bucket, expected in (("reports", "AccessDenied"), ("missing", "NoSuchBucket")):
        _, text = http_request(server.s3_address, "GET", "/", headers={"Host": f"{bucket}.s3.example.org"})
        assert expected in text

    restart(server, "--file", fleet_file)
    assert Path(server.data, "generated-keys.txt").read_text() == keys


def test_list_of_buckets_that_was_applied_in_part_is_reported_and_can_be_undone(server):
    restart(server, MINIO_DEFAULT_BUCKETS="photos")
    server.account("other").bucket("taken")

    # The policy of the first bucket is set, and the second bucket cannot be created.
    restart(server, MINIO_DEFAULT_BUCKETS="photos:public,taken")
    assert anonymous_status(server, "/photos") == 200
    assert "this name is taken" in server.fails("health")

    restart(server, MINIO_DEFAULT_BUCKETS="photos")
    assert anonymous_status(server, "/photos") == 403
    server.run("health")


def test_restart_finds_other_internal_ports(server):
    root = server.root()
    root.bucket("kept")
    bodies = root.fill("kept", 2)
    assert server.stop() == 0

    addresses = json.loads(Path(server.data, "server.json").read_text())["addresses"].values()
    listeners = [socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))) for address in addresses]
    server.start()
    assert {key: read(root.s3, "kept", key) for key in bodies} == bodies
    root.bucket("new")
    server.run("health")
    for listener in listeners:
        listener.close()


@unstarted
def test_bad_input_is_refused_before_anything_is_written(server):
    data = Path(server.data)
    (data / ".minio.sys").mkdir(parents=True)
    assert "from-minio.md" in server.refuses_to_start()
    assert [entry.name for entry in data.iterdir()] == [".minio.sys"]
    (data / ".minio.sys").rmdir()

    assert "MINIO_ROOT_PASSWORD is not" in server.refuses_to_start(variables={"MINIO_ROOT_USER": "admin"})
    assert "must be none" in server.refuses_to_start(variables={"MINIO_DEFAULT_BUCKETS": "photos:all"})
    with socket.create_server(("127.0.0.1", server.port)):
        assert "change --address" in server.refuses_to_start()
    assert list(data.iterdir()) == []


def test_second_server_and_lost_data_are_refused(server):
    assert "another server is running" in server.fails("server", server.data, "--address", "127.0.0.1:0")
    assert server.stop() == 0

    for name in ("nodes/standalone-1/data/index", "nodes"):
        directory = Path(server.data, name)
        directory.rename(Path(server.dir, "away"))
        assert "has lost its objects" in server.refuses_to_start()
        Path(server.dir, "away").rename(directory)
    server.start()


def test_initial_token_is_replaced_instead_of_revoked(server, scratch):
    other_file = scratch / "other.token"
    other_file.write_text(server.json("token", "create", "--name", "other", "--role", "admin")["token"])
    assert "needs it to start" in server.fails("--token-file", other_file, "token", "revoke", "admin", "--yes")

    token_file = Path(server.data, "admin.token")
    other_file.write_text(token_file.read_text())
    token_file.write_text("0123456789abcdef" * 4)
    restart(server)
    server.run("token", "list")
    server.fails("--token-file", other_file, "token", "list")


def test_lost_control_plane_data_is_recovered_from_the_cell(server):
    root = server.root()
    root.bucket("kept")
    bodies = root.fill("kept", 2)
    assert server.stop() == 0

    Path(server.data, "control-plane").rename(Path(server.dir, "lost"))
    assert "--from-cells" in server.refuses_to_start()
    server.run("control-plane", "recover", "--from-cells")
    server.start()
    root.assert_holds("kept", bodies)


@unstarted
def test_server_exits_when_its_index_fails(server):
    # The server inherits this, so a write beyond the limit fails instead of killing it.
    previous_handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    try:
        server.spawn(restore_signals=False)
    finally:
        signal.signal(signal.SIGXFSZ, previous_handler)
    wait("the server", server.ready_file.exists)

    resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (4096, 4096))
    server.run("account", "create", "--name", "a", "--email", "a@example.org", check=False)
    assert server.process.wait(DEADLINE_SECONDS) == 1
    assert not server.ready_file.exists()
    assert ROOT_PASSWORD not in server.logs()
