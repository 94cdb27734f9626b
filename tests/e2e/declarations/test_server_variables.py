"""The root credentials and default buckets of a standalone server, and declarations that cannot be applied."""

import json
import os
import shutil
import signal
import socket
from pathlib import Path

import pytest
from support.declared_team import Team, anonymous, reported, signer
from support.errors import error
from support.fleet import read, wait
from support.policies import deny, policy
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES, Server

unstarted = pytest.mark.unstarted


def restart(server, *options, **variables):
    assert server.stop() == 0
    server.start(*options, variables=ROOT_VARIABLES | variables)


def works(server, password, user=ROOT_USER):
    return error(signer(server, user, password).s3.list_buckets) is None


def test_root_password_can_return_unless_it_was_revoked(server):
    restart(server, MINIO_ROOT_USER="other", MINIO_ROOT_PASSWORD="second-secret")
    restart(server)
    assert works(server, ROOT_PASSWORD) and not works(server, "second-secret", "other")

    server.run("key", "find", ROOT_USER, "--stop")
    restart(server)
    assert not works(server, ROOT_PASSWORD)
    assert "was revoked by hand" in reported(server)

    restart(server, MINIO_ROOT_PASSWORD="third-secret")
    assert works(server, "third-secret") and not reported(server)

    for user in (ROOT_USER, "renamed"):
        restart(server, MINIO_ROOT_USER=user)
        assert not works(server, ROOT_PASSWORD, user)


def test_default_buckets_edit_only_their_own_statements(server):
    s3 = server.root().s3
    restart(server, MINIO_DEFAULT_BUCKETS="site,gone")
    s3.delete_bucket(Bucket="gone")
    for key in ("drafts/a", "page"):
        s3.put_object(Bucket="site", Key=key, Body=b"a")
    s3.put_bucket_policy(Bucket="site", Policy=policy(deny("s3:GetObject", "arn:aws:s3:::site/drafts/*", Principal="*")))

    def public_keys():
        return [key for key in ("drafts/a", "page") if read(anonymous(server), "site", key) == b"a"]

    restart(server, MINIO_DEFAULT_BUCKETS="site:download,gone")
    assert public_keys() == ["page"]
    assert "bucket gone does not exist" in reported(server)

    restart(server)
    assert public_keys() == ["page"] and not reported(server)

    restart(server, MINIO_DEFAULT_BUCKETS="")
    assert public_keys() == []
    assert [statement["Effect"] for statement in json.loads(s3.get_bucket_policy(Bucket="site")["Policy"])["Statement"]] == ["Deny"]


def backups_section(server):
    Path(server.backup_key).write_text(os.urandom(32).hex())
    os.mkdir(server.backups)
    return f'[backups]\ntarget = "{server.backups}"\nkey = {{ file = "{server.backup_key}" }}\ndrill_days = 0'


@unstarted
def test_server_with_data_starts_despite_bad_declarations(server):
    team = Team(server)
    backups = backups_section(server)
    team.write(more=backups)
    server.start("--file", team.file)
    team.fill()

    # The disk of the backups is not mounted, and the tenant blocks what the file now asks for.
    shutil.rmtree(server.backups)
    os.mkdir(server.backups)
    wait("the check of the target", lambda: server.json("backup", "list").get("warnings"))
    team.owner.s3.delete_bucket_policy(Bucket="photos")
    team.owner.s3.put_public_access_block(Bucket="photos", PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    team.write(without={"public prefix"}, more=backups)
    team.file.write_text(team.file.read_text().replace("photos/*", "photos/drafts/*"))

    restart(server, "--file", team.file)
    assert team.ways() == {"key", "user"}
    assert "cannot be applied" in reported(server)
    assert os.listdir(server.backups) == []

    team.owner.s3.delete_public_access_block(Bucket="photos")
    team.wait_for({"key", "user", "public bucket"})
    wait("the health report", lambda: not reported(server))

    team.file.write_text("[accounts")
    restart(server, "--file", team.file, MINIO_ROOT_PASSWORD="short", MINIO_DEFAULT_BUCKETS="Bad")
    assert works(server, ROOT_PASSWORD) and team.ways() == {"key", "user", "public bucket"}
    assert all(cause in reported(server) for cause in ("line 1", "MINIO_ROOT_PASSWORD", "MINIO_DEFAULT_BUCKETS"))

    restart(server)
    assert not reported(server)


@unstarted
def test_configured_root_credentials_work_after_a_restore(server):
    team = Team(server)
    team.write(more=backups_section(server))
    server.start("--file", team.file)
    team.fill()
    server.root().bucket("data")
    server.run("backup", "start", "--all")
    server.stop(signal.SIGKILL)

    # The replacement has the same file, and other root credentials.
    new = Server(server.programs)
    server.others.append(new)
    new.start("--file", team.file, variables={"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": "second-secret"})
    assert "bulkhead backup restore" in reported(new)
    new.run("backup", "restore", "--all")
    new.run("backup", "take-over", "--yes")

    wait("the configured credentials", lambda: signer(new, "admin", "second-secret").s3.head_bucket(Bucket="data"))
    wait("the end of the earlier ones", lambda: not works(new, ROOT_PASSWORD))
    assert read(team.owner.on(new).s3, "private", "drafts/a") == b"a"
    wait("the health report", lambda: not reported(new))
    assert new.json("backup", "list")["scopes"] == ["all"]


def test_server_starts_although_a_declared_port_is_taken(server):
    fleet_file = Path(server.dir, "fleet.toml")
    port = server.port + 5
    fleet_file.write_text(f'[hosts.router.console]\nlisten = "127.0.0.1:{port}"\nplain_http = true\n')
    server.run("apply", "--check", fleet_file)
    server.stop()

    with socket.create_server(("127.0.0.1", port)):
        server.spawn("--file", fleet_file)
        wait("the stored configuration", lambda: "cannot use the new configuration" in server.logs())
        restart(server)
        assert works(server, ROOT_PASSWORD)
        wait("the health report", lambda: f"cannot listen on 127.0.0.1:{port}" in server.run("health", check=False).stdout)
