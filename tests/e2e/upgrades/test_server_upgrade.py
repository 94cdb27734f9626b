"""The upgrade of a standalone server can be undone until `bulkhead rollout finish`."""

import subprocess
from pathlib import Path

import pytest
from support.declared_team import anonymous, signer
from support.errors import error
from support.fleet import read
from support.namespaces import isolated
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES
from support.tools import REPOSITORY, run_tool, script

RELEASE = "769d0e0a"


def test_stored_server_keeps_its_formats_and_declarations_until_the_upgrade_finishes(programs, scratch):
    command = isolated(*script("stored/upgrade_server"), programs, scratch)
    run_tool(*command, home=scratch, env={"PYTHONPATH": str(REPOSITORY / "tests/e2e")})


@pytest.mark.release
@pytest.mark.unstarted
def test_server_returns_to_the_last_release_until_its_upgrade_is_finished(server):
    new = server.programs
    old = str(Path(subprocess.check_output([REPOSITORY / ".ci/earlier-build", RELEASE], text=True).strip(), "debug"))
    variables = ROOT_VARIABLES | {"MINIO_DEFAULT_BUCKETS": "data,site:download"}

    def restart(programs):
        assert server.stop() == 0
        server.programs = programs
        server.start(variables=variables)

    def works(password):
        return error(signer(server, ROOT_USER, password).s3.list_buckets) is None

    server.programs = old
    server.start(variables=variables)
    bodies = server.root().fill("data", 2, prefix="old")
    server.root().s3.put_object(Bucket="site", Key="page", Body=b"page")
    team = server.account("team-a")
    server.backup_target()
    server.run("backup", "start", "root")

    restart(new)
    variables |= {"MINIO_ROOT_PASSWORD": "second-secret", "MINIO_DEFAULT_BUCKETS": "data,site"}
    restart(new)
    root = server.root(password="second-secret")
    bodies |= root.fill("data", 2, prefix="new") | root.fill("data", 2, size=100, prefix="inline")
    server.run("key", "find", team.environment()["AWS_ACCESS_KEY_ID"], "--stop")
    server.run("backup", "start", "root")

    restart(old)
    root.assert_holds("data", bodies)
    assert not works(ROOT_PASSWORD) and error(team.s3.list_buckets) is not None
    assert read(anonymous(server), "site", "page") != b"page"
    bodies |= root.fill("data", 2, prefix="undone")
    server.run("backup", "start", "root")

    # A state file that was generated again must not end the way back.
    Path(server.data, "server.json").unlink()
    restart(new)
    root.assert_holds("data", bodies)
    server.run("key", "find", ROOT_USER, "--stop")
    restart(old)
    assert not works("second-secret")

    restart(new)
    assert "upgrade is finished" in server.run("rollout", "finish").output
    assert server.stop() == 0
    server.programs = old
    assert "newer build" in server.refuses_to_start(variables=variables)
