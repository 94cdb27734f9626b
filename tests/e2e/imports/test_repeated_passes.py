"""A pass applies what has changed in the source, and keeps what somebody has changed by hand in Bulkhead."""

from imports import permissions
from imports.command import FAILED
from imports.contents import Bucket
from imports.permissions import EVERYTHING, can_read
from support.fleet import wait
from support.minio_client import Mc
from support.policies import allow, policy

READS = [allow(["s3:GetObject"], EVERYTHING)]


def health(server):
    return server.run("health", check=False).stdout


def test_passes_keep_changes_by_hand_and_never_revive_a_secret(server, root, minio, importer):
    Bucket(minio.root(), "data").put("file")
    users = {name: ["reads"] for name in ("disabled", "removed", "detached", "owner")} | {"edited": ["edits"]}
    jobs = dict.fromkeys(("stopped-job", "deleted-job", "rotated-job"), ("owner", None))
    permissions.load_identities(minio, {"reads": READS, "edits": READS}, users, service_accounts=jobs)
    importer.scan_drives(minio.data)
    importer("run")

    def readers():
        return {key for key in [*users, *jobs, "source-root", "latecomer"] if can_read(server, key)}

    mc = Mc(root)
    (mc.home / "edits.json").write_text(policy(allow(["s3:ListBucket"], EVERYTHING)))
    for command in [
        "user disable s3 disabled",
        "user remove s3 removed",
        "policy detach s3 reads --user detached",
        "policy create s3 edits edits.json",
        "user svcacct disable s3 stopped-job",
        "user svcacct remove s3 deleted-job",
        "user svcacct edit s3 rotated-job --secret-key another-secret",
    ]:
        mc.run("admin", *command.split())
    server.run("key", "delete", root.id, "source-root")
    wait("the revocations", lambda: readers() == {"owner"})

    permissions.load_identities(minio, {}, {"latecomer": ["reads"]})
    report = importer("run")
    assert readers() == {"owner", "latecomer"}
    for name in [*jobs, "user disabled", "user removed", "user detached", "policy edits", "source-root"]:
        assert name in report.subjects("warning")
    wait("the health report", lambda: "key deleted-job does not exist here" in health(server))
    assert importer("run")["identities"]["changes"] == 0

    # The source does not enable a key that was disabled by hand.
    for verb in ("disable", "enable"):
        minio.mc().run("admin", "user", "svcacct", verb, "s3", "stopped-job")
        importer("run")
    assert readers() == {"owner", "latecomer"}

    assert "--accept-kept-changes" in importer("finish", "--yes", status=FAILED)["refusals"][0]
    importer("run", "--overwrite")
    wait("the overwritten changes", lambda: readers() == {"owner", "latecomer", "detached", "edited"})

    importer("finish", "--yes")
    wait("the end of the health report", lambda: "import of" not in health(server))


def test_access_that_the_source_withdraws_is_disabled_until_it_returns(server, root, minio, importer):
    Bucket(minio.root(), "data").put("file")
    identities = ({"reads": READS}, {"leaver": ["reads"], "owner": ["reads"]}, {}, {"job": ("owner", None)})
    permissions.load_identities(minio, *identities)
    importer("run")

    def readers():
        return {key for key in ("leaver", "owner", "job") if can_read(server, key)}

    minio.mc().run("admin", "user", "remove", "s3", "leaver")
    minio.mc().run("admin", "user", "svcacct", "remove", "s3", "job")
    importer("run")
    assert readers() == {"owner"}
    assert "kept_changes" not in importer("verify").document

    permissions.load_identities(minio, *identities)
    importer("run")
    wait("the access to return", lambda: readers() == {"leaver", "owner", "job"})

    # It does not return if somebody has also disabled it by hand.
    for words in ("user {} s3 leaver", "user svcacct {} s3 job"):
        minio.mc().run("admin", *words.format("disable").split())
        importer("run")
        Mc(root).run("admin", *words.format("disable").split())
        minio.mc().run("admin", *words.format("enable").split())
        importer("run")
    wait("the revocations", lambda: readers() == {"owner"})


def test_bucket_that_was_deleted_after_its_import_stays_deleted(root, minio, importer):
    Bucket(minio.root(), "data").put("file")
    importer.scan_drives(minio.data)
    importer.complete()
    root.s3.delete_object(Bucket="data", Key="file")
    root.s3.delete_bucket(Bucket="data")

    assert importer("run").states() == {"data": "deleted"}
    assert root.s3.list_buckets()["Buckets"] == []
    assert importer("run", "--overwrite").states() == {"data": "open"}
