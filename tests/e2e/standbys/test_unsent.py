"""Writes that a cell had not sent when its account failed over."""

import json
import os
from pathlib import Path

from support.fleet import compliance, read, wait
from support.unsent import fail_over_without, merge

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def kept(fleet, account):
    return sorted((one["bucket"], one["key"]) for one in fleet.json("account", "unsent", account.id)["kept"])


def test_unsent_writes_survive_a_failback_and_are_merged(fleet):
    account = fleet.account("a")
    s3, large = account.s3, os.urandom(9 << 20)
    account.bucket("worm", lock=True)
    account.bucket("plain")
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
        "BlockedEncryptionTypes": {"EncryptionType": ["NONE"]},
    }
    s3.put_bucket_encryption(Bucket="plain", ServerSideEncryptionConfiguration={"Rules": [rule]})
    s3.put_object(Bucket="plain", Key="older", Body=b"sent")
    fleet.standby(account)
    written = {}

    def write():
        marks = {
            "ContentType": "text/x-test",
            "Metadata": {"m": "v"},
            "Tagging": "t=v",
            "ObjectLockLegalHoldStatus": "ON",
        }
        written.update(s3.put_object(Bucket="worm", Key="locked", Body=large, **marks, **compliance()))
        for key in ("older", "newer"):
            s3.put_object(Bucket="plain", Key=key, Body=b"unsent")
        s3.put_object(Bucket="plain", Key="sse-c", Body=b"unsent", **CUSTOMER_KEY)
        key = account.client("kms").create_key()["KeyMetadata"]["Arn"]
        s3.put_object(Bucket="plain", Key="kms", Body=large, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
        account.client("kms").schedule_key_deletion(KeyId=key)
        account.bucket("late")
        s3.put_object(Bucket="late", Key="../k", Body=b"unsent")

    home = fail_over_without(fleet, account, write)
    s3.put_object(Bucket="plain", Key="newer", Body=b"after the failover")
    assert "may have further versions" in fleet.fails("account", "unsent", account.id, "--merge")
    fleet.nodes("start", home)
    fleet.caught_up()
    fleet.run("account", "failover", account.id, "--yes")
    wait("the first cell to serve", lambda: account.cell() == home and s3.list_buckets())
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["plain", "worm"]
    plain = [("plain", key) for key in ("kms", "newer", "older", "sse-c")]
    assert kept(fleet, account) == [("late", "../k"), *plain, ("worm", "locked")]

    done = fleet.run("account", "unsent", account.id, "--download", "strict", "--json", check=False)
    assert [one["key"] for one in json.loads(done.stdout)["versions"] if not one["file"]] == ["kms", "sse-c"]

    done = fleet.run("account", "unsent", account.id, "--download", "saved", "--allow-sse-s3", "--json", check=False)
    files = {
        one["key"]: one["file"] and Path(fleet.dir, one["file"]).read_bytes()
        for one in json.loads(done.stdout)["versions"]
    }
    assert files == {
        "../k": b"unsent",
        "kms": large,
        "newer": b"unsent",
        "older": b"unsent",
        "sse-c": None,
        "locked": large,
    }
    assert done.returncode == 1

    skipped = merge(fleet, account)
    assert sorted(skipped) == ["../k", "kms", "newer"], skipped
    wait("the name of the unsent bucket", lambda: s3.create_bucket(Bucket="late"))
    assert list(merge(fleet, account, "--allow-sse-s3")) == ["newer"]
    account.assert_holds("plain", {"older": b"unsent", "newer": b"after the failover", "kms": large})
    account.assert_holds("late", {"../k": b"unsent"})
    account.assert_holds("worm", {"locked": large})
    assert read(s3, "plain", "sse-c", **CUSTOMER_KEY) == b"unsent"
    head = s3.head_object(Bucket="worm", Key="locked")
    shown = [
        head[name] for name in ("VersionId", "ContentType", "Metadata", "ObjectLockMode", "ObjectLockLegalHoldStatus")
    ]
    assert shown == [written["VersionId"], "text/x-test", {"m": "v"}, "COMPLIANCE", "ON"]
    assert s3.get_object_tagging(Bucket="worm", Key="locked")["TagSet"] == [{"Key": "t", "Value": "v"}]
    assert len(s3.list_object_versions(Bucket="worm")["Versions"]) == 1
    fleet.caught_up()


def test_a_deposed_cell_keeps_what_it_cannot_hand_over_until_the_operator_gives_it_up(fleet):
    account = fleet.account("a")
    account.bucket("plain")
    fleet.standby(account)
    bodies = {}

    def write():
        # These are the account's first writes, so its standby lacks the account's key too.
        account.fill("plain", 1, prefix="damaged")
        fleet.wait_for_copies(account.cell())
        bodies.update(account.fill("plain", 1, size=100, prefix="whole"))

    home = fail_over_without(fleet, account, write)
    account.s3.put_object(Bucket="plain", Key="after", Body=b"with another key of the account")
    fleet.damage(home)
    fleet.nodes("start", home)
    wait("the reason", lambda: "plain/damaged0" in fleet.run("account", "unsent", account.id).output)
    assert [standby["state"] for standby in fleet.json("account", "standby")] == ["deposed"]
    wait("the intact version", lambda: kept(fleet, account) == [("plain", "whole0")])
    warning = fleet.fails("account", "unsent", account.id, "--abandon")
    assert "--yes" in warning and f"cell {home}: 1 unsent write cannot be copied" in warning, warning
    assert "plain/damaged0" in fleet.run("account", "unsent", account.id, "--abandon", "--yes").output
    fleet.caught_up()
    (file,) = (one["file"] for one in fleet.json("account", "unsent", account.id, "--download", "saved")["versions"])
    assert Path(fleet.dir, file).read_bytes() == bodies["whole0"]

    account.s3.delete_object(Bucket="plain", Key="after")
    account.s3.delete_bucket(Bucket="plain")
    assert "has unsent writes" in fleet.fails("account", "delete", account.id)
    fleet.purge(account)
    wait("the cells to be empty", lambda: fleet.objects(home) == fleet.objects("c3") == 0)


def test_a_deposed_cell_takes_over_again_and_neither_cell_loses_its_writes(fleet):
    account = fleet.account("a")
    account.bucket("worm", lock=True)
    fleet.standby(account)

    def write(key):
        account.s3.put_object(Bucket="worm", Key=key, Body=key, **compliance())

    home = fail_over_without(fleet, account, lambda: write("first"))
    write("second")
    fleet.nodes("kill", "c3")
    fleet.nodes("start", home)
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", home, "--force", "--yes"))
    account.assert_holds("worm", {"first": b"first"})
    # The first cell never followed the second one, so no feed tells what it lacks.
    fleet.nodes("start", "c3")
    fleet.caught_up()
    assert kept(fleet, account) == [("worm", "second")]
    assert merge(fleet, account) == {}
    account.assert_holds("worm", {"first": b"first", "second": b"second"})
    assert kept(fleet, account) == []
    fleet.caught_up()
