"""An import gives nobody more access than the source did, and `mc` can still withdraw what it imported."""

from imports import permissions
from imports.command import SKIPPED
from imports.contents import Bucket, subscribe_queue
from imports.permissions import ANONYMOUS, EVERYTHING, can_read, client
from imports.sources import WEBHOOK_NAME, signed_request
from support.errors import error
from support.fleet import wait
from support.minio_client import Mc
from support.policies import allow, deny, policy


def cut_over(importer, minio):
    importer.scan_drives(minio.data)
    importer("run")
    importer("finish", "--yes")


def test_mc_closes_an_imported_public_bucket(server, root, minio, importer):
    for name in ("whole", "prefixes", "guarded"):
        bucket = Bucket(minio.root(), name)
        for key in ("a/file", "b/file"):
            bucket.put(key)
    source = minio.mc()
    source.run("anonymous", "set", "public", "s3/whole")
    source.run("anonymous", "set", "download", "s3/prefixes/a")
    source.run("anonymous", "set", "download", "s3/prefixes/b")
    everyone = {"Principal": {"AWS": ["*"]}}
    reads = allow(["s3:GetObject"], ["arn:aws:s3:::guarded/*"], **everyone)
    not_b = deny(["s3:GetObject"], ["arn:aws:s3:::guarded/b/*"], **everyone)
    bucket.s3.put_bucket_policy(Bucket="guarded", Policy=policy(reads, not_b))
    permissions.load_identities(minio, {}, {"nobody": []})
    cut_over(importer, minio)

    def readable(key):
        paths = [(name, f"{prefix}/file") for name in ("whole", "prefixes", "guarded") for prefix in "ab"]
        return {f"{name}/{path[0]}" for name, path in paths if can_read(server, key, name, path)}

    mc = Mc(root)
    public = {"whole/a", "whole/b", "prefixes/a", "prefixes/b", "guarded/a"}
    for permission, path, closed, opened in [
        ("private", "whole", {"whole/a", "whole/b"}, set()),
        ("private", "prefixes/a", {"prefixes/a"}, set()),
        ("private", "guarded", {"guarded/a"}, set()),
        ("download", "guarded", set(), {"guarded/a"}),
    ]:
        assert readable(ANONYMOUS) == public
        mc.run("anonymous", "set", permission, f"s3/{path}")
        public = public - closed | opened
        assert readable(ANONYMOUS) == public
        # As in MinIO, the policy grants nothing to signed requests, which its Deny would not stop.
        assert readable("nobody") == set()

    # Nothing is left, such as the permission to read versions.
    assert error(root.s3.get_bucket_policy, Bucket="whole") == "NoSuchBucketPolicy"
    assert mc.json("anonymous", "get", "s3/prefixes/b")[0]["permission"] == "download"


def test_mc_withdraws_imported_access_and_settings(server, root, minio, importer):
    Bucket(minio.root(), "data").put("file")
    users = {name: ["reads"] for name in ("disabled", "removed", "detached", "owner")} | {"edited": ["edits"]}
    reads = [allow(["s3:GetObject"], EVERYTHING)]
    jobs = {"user-job": ("owner", None)} | {f"root-{name}": ("source-root", None) for name in ("off", "gone", "new")}
    permissions.load_identities(minio, {"reads": reads, "edits": reads}, users, service_accounts=jobs)
    source = minio.mc()
    target = f"arn:minio:sqs::{WEBHOOK_NAME}:webhook"
    rule = source.json("ilm", "rule", "add", "--expire-days", 30, "s3/data")[0]["id"]
    source.run("event", "add", "s3/data", target, "--event", "put", "--prefix", "new/")
    source.run("quota", "set", "s3/data", "--size", "1GiB")
    source.run("tag", "set", "s3/data", "team=a")
    subscribe_queue(root, WEBHOOK_NAME)
    cut_over(importer, minio)

    mc = Mc(root)
    (mc.home / "edits.json").write_text(policy(allow(["s3:ListBucket"], EVERYTHING)))
    assert "user-job" in mc.run("admin", "user", "svcacct", "ls", "s3", "owner").stdout
    assert "root-off" in mc.run("admin", "user", "svcacct", "ls", "s3", root.key["access_key_id"]).stdout
    mc.run("admin", "user", "svcacct", "edit", "s3", "root-gone", "--description", "has lost its mark")
    for key, command in [
        ("disabled", "user disable s3 disabled"),
        ("removed", "user remove s3 removed"),
        ("detached", "policy detach s3 reads --user detached"),
        ("edited", "policy create s3 edits edits.json"),
        ("user-job", "user svcacct remove s3 user-job"),
        ("root-off", "user svcacct disable s3 root-off"),
        ("root-gone", "user svcacct remove s3 root-gone"),
        ("root-new", "user svcacct edit s3 root-new --secret-key another-secret"),
    ]:
        assert can_read(server, key), command
        mc.run("admin", *command.split())
        wait(f"the effect of {command}", lambda key=key: not can_read(server, key))

    # The root keys themselves still belong to the operator.
    mc.fails("admin", "user", "svcacct", "disable", "s3", "source-root")

    mc.run("ilm", "rule", "remove", "--id", rule, "s3/data")
    mc.run("event", "remove", "s3/data", target, "--event", "put", "--prefix", "new/")
    mc.run("quota", "clear", "s3/data")
    mc.run("tag", "remove", "s3/data")
    assert error(root.s3.get_bucket_lifecycle_configuration, Bucket="data") == "NoSuchLifecycleConfiguration"
    assert "QueueConfigurations" not in root.s3.get_bucket_notification_configuration(Bucket="data")
    assert b"<Bytes>" not in signed_request(root, "GET", "/data?bucket-quota").data
    assert error(root.s3.get_bucket_tagging, Bucket="data") == "NoSuchTagSet"


def test_policies_of_silo_and_of_an_unknown_server_are_not_widened(server, minio, proxy, importer):
    bucket = Bucket(minio.root(), "data", versions=True)
    objects = ["arn:aws:s3:::data/*"]
    policies = {"deletes": [allow(["s3:DeleteObject"], objects)], "objects": [allow(["s3:*"], objects)]}
    permissions.load_identities(minio, policies, {"backup": ["deletes"], "app": ["objects"]})
    bucket.put("file")
    importer.scan_drives(minio.data)

    def pretend(name):
        def rename(_, response):
            response.headers = [(key, name if key == "Server" else value) for key, value in response.headers]

        proxy.after = rename

    def allowed():
        """The bucket is open, so a write that is authorised fails with another error."""
        backup, app = client(server, "backup"), client(server, "app")
        file = {"Bucket": "data", "Key": "file"}
        requests = {
            "delete": (backup.delete_object, file),
            "delete version": (backup.delete_object, file | {"VersionId": "null"}),
            "list": (app.list_objects_v2, {"Bucket": "data"}),
            "change bucket": (app.delete_bucket_lifecycle, {"Bucket": "data"}),
        }
        return {name for name, (call, options) in requests.items() if error(call, **options) != "AccessDenied"}

    pretend("Silo")
    importer("run")
    assert allowed() == {"delete", "list"}

    pretend("nginx")
    assert importer("run", status=SKIPPED).subjects("skipped") == "policy deletes\npolicy objects"
    assert allowed() == {"delete", "list"}

    importer("run", "--source-dialect", "minio")
    wait("MinIO's permissions", lambda: allowed() == {"delete", "delete version", "list", "change bucket"})
