"""Archives that are incomplete, damaged, converted or interrupted, and the permissions of restored files."""

import json
import os
import stat
import struct
from pathlib import Path

import pytest
from support.archives import Tenant, noise, once, relay
from support.files import MIB
from support.fleet import one_cell, read, wait

ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"


def acl(*, named_user, group, others):
    """An ACL in which the owner has all permissions, and the named user is 1234."""
    rules = [(1, 7, -1), (2, named_user, 1234), (4, group, -1), (16, named_user | group, -1), (32, others, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *rule) for rule in rules)


def permissions(path):
    return stat.S_IMODE(path.stat().st_mode), {name: os.getxattr(path, name) for name in os.listxattr(path)}


def rewrite_summary(tenant, name, change):
    key = f"{name}.bulkhead-archive"
    first, rest = read(tenant.s3, tenant.bucket, key).split(b"\n", 1)
    header = json.loads(first)
    change(header["summary"])
    tenant.s3.put_object(Bucket=tenant.bucket, Key=key, Body=json.dumps(header).encode() + b"\n" + rest)


@pytest.mark.shared
def test_verify_and_restore_fail_if_files_were_unreadable(account):
    tenant = Tenant(account, "archived-gaps")
    top = tenant.write("tree", {"readme": b"x", "secret": b"y", "database/table": b"z"})
    for name in ("secret", "database"):
        (top / name).chmod(0)
    tenant.run("archive create tree s3://archived-gaps/1", 1)
    (top / "database").chmod(0o700)

    assert tenant.problems("archive verify s3://archived-gaps/1") == ["database/", "secret"]
    assert tenant.problems("archive restore s3://archived-gaps/1 all") == ["database/", "secret"]
    assert (tenant.home / "all/readme").read_bytes() == b"x"
    assert tenant.problems("archive restore s3://archived-gaps/1 some database") == ["database/"]
    tenant.fails("archive restore s3://archived-gaps/1 none database/table", "could not be read")
    assert tenant.json("archive restore s3://archived-gaps/1 intact readme")["files"] == 1

    # Earlier clients recorded only the number of problems.
    rewrite_summary(tenant, "1", lambda summary: summary.pop("unreadable"))
    tenant.fails("archive verify s3://archived-gaps/1", "lacks 2 paths")


@pytest.mark.shared
def test_archive_opens_if_the_unreadable_paths_exceed_its_header(account):
    tenant = Tenant(account, "many-gaps")
    top = tenant.write("tree", {f"{number:0250}": b"x" for number in range(120)})
    for path in top.iterdir():
        path.chmod(0)
    tenant.run("archive create tree s3://many-gaps/1", 1)

    assert tenant.states("s3://many-gaps") == {"1": "incomplete"}
    tenant.fails("archive verify s3://many-gaps/1", "paths that it does not list")


@pytest.mark.shared
def test_file_that_changed_while_it_was_archived_only_causes_a_warning(account):
    tenant = Tenant(account, "archived-log")
    top = tenant.write("tree", {"log": noise(1, 300_000)})
    with relay(tenant, once("/log?", lambda: (top / "log").write_bytes(b"rotated"))) as option:
        tenant.run(f"archive create tree s3://archived-log/1 {option}", 1)

    assert "log changed while it was archived" in tenant.run("archive verify s3://archived-log/1").stderr


@pytest.mark.shared
def test_acls_are_restored_and_none_are_inherited(account):
    tenant = Tenant(account, "archived-acls")
    top = tenant.write("tree", {"salaries": b"1", "plain": b"2", "team/older": b"3"})
    os.setxattr(top / "salaries", ACCESS_ACL, acl(named_user=6, group=0, others=0))
    os.setxattr(top / "team", ACCESS_ACL, acl(named_user=0, group=5, others=5))
    os.setxattr(top / "team", DEFAULT_ACL, acl(named_user=7, group=0, others=0))
    tenant.json("archive create tree s3://archived-acls/1")

    (tenant.home / "shared").mkdir()
    os.setxattr(tenant.home / "shared", DEFAULT_ACL, acl(named_user=7, group=7, others=7))
    tenant.json("archive restore s3://archived-acls/1 shared/restored")
    restored = tenant.home / "shared/restored"
    for name in (".", "salaries", "plain", "team", "team/older"):
        assert permissions(restored / name) == permissions(top / name), name

    # A client that does not know ACLs restores only these modes.
    modes = {entry["path"]: entry["mode"] for entry in tenant.json("archive list --files s3://archived-acls/1")}
    assert (modes["salaries"], modes["team/"]) == (0o700, 0o700)

    os.setxattr(restored / "salaries", ACCESS_ACL, acl(named_user=4, group=0, others=0))
    changes = tenant.json("archive diff s3://archived-acls/1 shared/restored")
    assert changes == [{"path": "salaries", "change": "metadata"}]
    tenant.json("archive restore s3://archived-acls/1 shared/restored --overwrite")
    assert permissions(restored / "salaries") == permissions(top / "salaries")


@pytest.mark.shared
@pytest.mark.skipif(os.geteuid() != 0, reason="changing the group of a file needs root")
def test_file_that_cannot_get_its_group_is_not_opened_to_another(account):
    tenant = Tenant(account, "archived-groups")
    modes = {"private": 0o660, "public": 0o664, "excluded": 0o604}
    top = tenant.write("tree", dict.fromkeys(modes, b"x"))
    for name, mode in modes.items():
        os.chown(top / name, -1, 1234)
        (top / name).chmod(mode)
    tenant.json("archive create tree s3://archived-groups/1")

    without_chown = ["setpriv", "--bounding-set=-chown", "--inh-caps=-all"]
    tenant.run("archive restore s3://archived-groups/1 restored", 1, prefix=without_chown)
    restored = {name: permissions(tenant.home / "restored" / name)[0] for name in modes}
    assert restored == {"private": 0o600, "public": 0o644, "excluded": 0o600}


@pytest.mark.shared
def test_archive_is_listed_and_deleted_after_its_objects_were_copied_onto_themselves(account):
    tenant = Tenant(account, "archived-etags")
    tenant.write("tree", {"image": noise(1, 9 * MIB), "replaced": bytes(9 * MIB)})
    tenant.json("archive create tree s3://archived-etags/1")
    image = {"Bucket": tenant.bucket, "Key": "1/image"}
    tenant.s3.copy_object(**image, CopySource=image, StorageClass="STANDARD")
    tenant.s3.put_object(Bucket="archived-etags", Key="1/replaced", Body=b"!" + bytes(9 * MIB - 1))

    assert tenant.states("s3://archived-etags") == {"1": "complete"}
    with relay(tenant, lambda method, path: method == "GET" and path.endswith("/image") and "refuse") as option:
        tenant.fails(f"archive delete s3://archived-etags/1 --yes {option}", "403")
    assert tenant.json("archive delete s3://archived-etags/1")["other_objects_remain"]
    assert tenant.keys("") == ["1/replaced"]


@pytest.mark.shared
def test_resumed_archive_leaves_no_unfinished_upload(account):
    tenant = Tenant(account, "archived-parts")
    top = tenant.write("tree", {"log": bytes(9 * MIB)})
    tenant.s3.create_multipart_upload(Bucket="archived-parts", Key="1.bulkhead-archive.unrelated")
    with relay(tenant, lambda _, path: "partNumber=2" in path and "refuse") as option:
        tenant.fails(f"archive create tree s3://archived-parts/1 {option}", "403")

    os.truncate(top / "log", 1000)
    assert tenant.json("archive create tree s3://archived-parts/1")["resumed"]
    uploads = tenant.s3.list_multipart_uploads(Bucket="archived-parts")["Uploads"]
    assert [upload["Key"] for upload in uploads] == ["1.bulkhead-archive.unrelated"]


@one_cell
def test_damaged_manifest_affects_only_its_own_archive(fleet, account):
    def extents():
        return Path(fleet.data, "cells").rglob("*.extent")

    def stored_bytes(extent):
        return len(extent.read_bytes().replace(b"\0", b""))

    tenant = Tenant(account, "data")
    # The files are stored in the index, so each extent starts with the first manifest. Long paths make it large.
    directory = "/".join(["d" * 250] * 13)
    top = tenant.write("tree", {f"{directory}/{number}": b"x" for number in range(700)} | {"readme": b"text"})
    tenant.json("archive create tree s3://data/1")
    manifest_bytes = tenant.s3.head_object(Bucket="data", Key="1.bulkhead-archive")["ContentLength"]
    wait("all three copies", lambda: sum(stored_bytes(extent) > 0.99 * manifest_bytes for extent in extents()) == 3)
    tenant.json("archive create tree s3://data/2")
    for extent in extents():
        with extent.open("r+b") as file:
            for offset in range(10_000, manifest_bytes, 32 << 10):
                os.pwrite(file.fileno(), b"damage", offset)

    tenant.assert_restores("s3://data/2", top)
    tenant.fails("archive restore s3://data/1 none", "aws s3 cp --recursive s3://data/1/")
    assert read(tenant.s3, "data", "1/readme") == b"text"

    tenant.json("archive delete s3://data/1 --force")
    assert tenant.keys("1") == []
    assert tenant.states("s3://data") == {"2": "complete"}
