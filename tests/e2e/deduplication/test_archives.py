"""`bulkhead archive` and `bulkhead dedup`, used as a tenant would."""

import hashlib
import json
import os
import subprocess

import pytest
from support.archives import Tenant, noise, once, relay, snapshot
from support.fleet import read, wait

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]

MIB = 1 << 20


@pytest.fixture(autouse=True)
def removable_scratch(scratch):
    """Only root could otherwise remove the read-only directories that these tests create."""
    yield
    subprocess.run(["chmod", "-R", "u+rwX", scratch], check=True)


def test_archives_restore_exactly_and_send_only_new_data(account):
    tenant = Tenant(account, "exact")
    for check in (odd_files, only_new_data, settings_and_credentials, interruptions, changing_and_unreadable_files):
        check(tenant)


def test_archives_leave_other_files_and_objects_alone(account):
    tenant = Tenant(account, "mixed")
    for check in (
        other_objects,
        concurrent_writers,
        locked_bucket,
        existing_targets,
        hostile_manifests,
        replicas,
        quotas,
        failed_deletion,
    ):
        check(tenant)


def test_archive_that_lacks_its_last_file_is_listed_as_damaged(account):
    tenant = Tenant(account, "gaps")
    tenant.write("tree", {"a": b"a", "b": b"b"})
    tenant.json("archive create tree s3://gaps/1")
    account.s3.put_object(Bucket="gaps", Key="1/c", Body=b"b")
    assert tenant.states("s3://gaps/") == {"1": "complete"}
    account.s3.delete_object(Bucket="gaps", Key="1/b")
    assert tenant.states("s3://gaps/") == {"1": "damaged"}


def failed_deletion(tenant):
    tenant.write("half", {"a": b"a", "b": b"b"})
    tenant.json("archive create half s3://mixed/half/1")
    with relay(tenant, lambda method, _: method == "DELETE" and "refuse") as option:
        tenant.run(f"archive delete s3://mixed/half/1 --yes {option}", 1)
    assert tenant.states("s3://mixed/half/") == {"half/1": "damaged"}
    tenant.json("archive delete s3://mixed/half/1")
    assert tenant.keys("half/") == []


def replicas(tenant):
    top = tenant.write("replicated", {"small": b"small", "medium": noise(20, 100_000), "large": noise(21, MIB)})
    for bucket in ("mixed-near", "mixed-far"):
        tenant.account.bucket(bucket, versions=True)
    tenant.json("dedup enable s3://mixed-near")
    tenant.json("archive create replicated s3://mixed-near/1")
    tenant.account.replicate("mixed-near", "mixed-far")
    assert tenant.json("archive create replicated s3://mixed-near/2")["unchanged_files"] == 3
    wait("the replicas", lambda: tenant.s3.list_objects_v2(Bucket="mixed-far", Prefix="2/")["KeyCount"] == 3)
    wait("the archive manifest", lambda: tenant.states("s3://mixed-far") == {"s3://mixed-far/2": "complete"})
    tenant.assert_restores("s3://mixed-far/2", top)


def quotas(tenant):
    """The first archive is refused in a batch of uploads, and the second in a batch of copies."""
    fleet, account = tenant.fleet, tenant.account.id
    top = tenant.write("limited", {str(n): noise(n, 100_000) for n in range(5)})
    for name in ("limited/1", "limited/2"):
        used = fleet.json("usage", account)["accounts"][0]["current"]["logical_bytes"]
        fleet.run("account", "quota", account, "--bytes", used + 250_000)
        tenant.fails(f"archive create limited s3://mixed/{name}", "QuotaExceeded")
        assert tenant.states("s3://mixed/limited/")[name] == "unfinished"
        fleet.run("account", "quota", account, "--bytes", "none")
        assert tenant.json(f"archive create limited s3://mixed/{name}")["resumed"]
        tenant.assert_restores(f"s3://mixed/{name}", top)


def odd_files(tenant):
    names = [
        "a b+c&<d>%41?#",
        " x ",
        "line\nfeed",
        os.fsdecode(b"caf\xe9"),
        "研究",
        "x.bulkhead-archive",
        "d/f",
        "d.txt",
        "d0",
        "n" * 255,
        "back\\slash",
    ]
    top = tenant.write(
        "odd", {name: os.fsencode(name) for name in names} | {"empty": b"", "holes": bytes(MIB) + b"x" + bytes(MIB)}
    )
    (top / "nothing").mkdir()
    (top / "dangling").symlink_to(os.fsdecode(b"../\xff"))
    (top / "loop").symlink_to(".")
    (top / "hard").hardlink_to(top / "d/f")
    os.mkfifo(top / "pipe")
    os.utime(top / "d0", ns=(0, -1_500_000_001))
    if os.geteuid() == 0:
        os.chown(top / "d0", 12, 34)
    (top / "d0").chmod(0o4755)
    (top / "d").chmod(0o555)
    subprocess.run(
        ["bash", "-ec", 'for _ in {1..20}; do mkdir "$0"; cd "$0"; done; echo deep > file', "p" * 250],
        cwd=top,
        check=True,
    )
    for name in ("odd/1", "odd/2"):
        assert tenant.json(f"archive create odd s3://exact/{name}")["files"] == len(names) + 4
    assert read(tenant.s3, "exact", f"odd/2/{names[0]}") == names[0].encode()
    tenant.json("archive delete s3://exact/odd/1")
    assert tenant.keys("odd/1") == []
    tenant.assert_restores("s3://exact/odd/2", top)
    assert {"caf%E9", "line%0Afeed", "nothing/"} <= {
        entry["path"] for entry in tenant.json("archive list --files s3://exact/odd/2")
    }
    assert tenant.json("archive diff s3://exact/odd/2 restored-exact-odd-2") == []
    for number, (paths, expected) in enumerate([("./d/", {"d", "d/f"}), ("hard", {"hard"}), ("empty", {"empty"})]):
        tenant.json(f"archive restore s3://exact/odd/2 some-{number} {paths}")
        assert snapshot(tenant.home / f"some-{number}").keys() == {".", *expected}
    tenant.fails("archive restore s3://exact/odd/2 none d/g", "does not contain")


def only_new_data(tenant):
    large = noise(1, 10 * MIB)
    top = tenant.write("data", {f"small/{n:03}": noise(n, 500) for n in range(600)} | {"large": large})
    assert tenant.json("archive create data s3://exact/data/1")["sent_bytes"] > len(large)
    for n in range(0, 600, 100):
        before = (path := top / f"small/{n:03}").stat()
        path.write_bytes(noise(1000 + n, 500))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    second = tenant.json("archive create data s3://exact/data/2")
    # The hashes in the archive manifest alone take 28,800 bytes.
    assert (second["previous"], second["unchanged_files"]) == ("s3://exact/data/1", 595) and second[
        "sent_bytes"
    ] < 12_000, second
    tenant.write("data", {"large": b"front" + large, "part": large[MIB : 4 * MIB]})
    (top / "small/001").unlink()
    (top / "small/002").chmod(0o400)
    third = tenant.json("archive create data s3://exact/data/3")
    assert third["previous"] == "s3://exact/data/2" and third["sent_bytes"] < MIB, third
    for other in ("s3://exact/data/3", "data"):
        changes = {row["path"]: row["change"] for row in tenant.json(f"archive diff s3://exact/data/2 {other}")}
        assert changes == {"large": "modified", "part": "added", "small/001": "removed", "small/002": "metadata"}, (
            changes
        )
    status = tenant.json("dedup status s3://exact")
    assert status["enabled"] and status["stored_bytes"] < 0.4 * status["logical_bytes"], status
    tenant.json("archive delete s3://exact/data/1")
    tenant.assert_restores("s3://exact/data/3", top)
    assert tenant.states("s3://exact") == dict.fromkeys(["odd/2", "data/2", "data/3"], "complete")


def settings_and_credentials(tenant):
    tenant.account.bucket("no-dedup")
    for key in ("a b", "a+b"):
        tenant.s3.put_object(Bucket="no-dedup", Key=key, Body=key.encode() + noise(2, 2 * MIB))
    assert 2 * MIB < tenant.json("dedup estimate s3://no-dedup")["estimated_stored_bytes"] < 2.3 * MIB
    for verb in ("enable", "disable"):
        tenant.json(f"dedup {verb} s3://no-dedup")
        assert tenant.json("dedup status s3://no-dedup")["enabled"] == (verb == "enable")
    tenant.fails("dedup enable s3://absent", "NoSuchBucket")
    tenant.fails("archive create absent s3://exact/absent", "cannot open the directory")
    tenant.fails("archive create data s3://exact", "not a valid archive name")
    tenant.fails("archive list s3://exact", "no S3 endpoint", env={})
    tenant.fails(f"archive list s3://exact --endpoint-url {tenant.endpoint}", "no access key", env={})
    iam = tenant.account.client("iam")
    iam.create_user(UserName="job")
    allow = {
        "Effect": "Allow",
        "Action": ["s3:ListBucket", "s3:GetObject", "s3:PutObject"],
        "Resource": ["arn:aws:s3:::exact", "arn:aws:s3:::exact/job/*"],
    }
    iam.put_user_policy(
        UserName="job", PolicyName="job", PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [allow]})
    )
    key = iam.create_access_key(UserName="job")["AccessKey"]
    credentials = f"[job]\naws_access_key_id = {key['AccessKeyId']}\naws_secret_access_key = {key['SecretAccessKey']}\n"
    config = f"[profile job]\ns3 =\n  addressing_style = path\nendpoint_url = {tenant.endpoint}\n"
    tenant.write(".aws", {"credentials": credentials.encode(), "config": config.encode()})
    tenant.write("job", {"file": noise(3, MIB)})
    tenant.run("archive create job s3://exact/job/1", env={"AWS_PROFILE": "job"})
    tenant.fails("archive delete s3://exact/job/1 --profile job", "AccessDenied")
    assert tenant.json("archive verify s3://exact/job/1")["files"] == 1


def interruptions(tenant):
    """Uses the ordinary bucket, so that only resuming can save bytes."""
    top = tenant.write("resume", {f"a{n}": noise(n, 200_000) for n in range(10)} | {"z": noise(4, 9 * MIB)})
    create, seen = "archive create resume s3://no-dedup/1", []
    with relay(tenant, lambda _, path: "partNumber=2" in path and "refuse") as option:
        tenant.fails(f"{create} {option}", "403")
    assert tenant.states("s3://no-dedup") == {"s3://no-dedup/1": "unfinished"}
    tenant.fails("archive restore s3://no-dedup/1 none", "unfinished")
    tenant.fails("archive create job s3://no-dedup/1", "unfinished archive of")

    def refuse_manifest(_, path):
        seen.append(path)
        return any("bulkhead-archive?bulkhead-delta" in earlier for earlier in seen) and "refuse"

    with relay(tenant, refuse_manifest) as option:
        tenant.fails(f"{create} {option}", "403")
    assert not [path for path in seen if "partNumber=1" in path or "bulkhead-put" in path], seen
    tenant.write("resume", {"a3": b"changed"})
    resumed = tenant.json(create)
    assert resumed["resumed"] and resumed["sent_bytes"] < 10_000, resumed
    tenant.assert_restores("s3://no-dedup/1", top)

    def lose_first_response(*request):
        seen.append(request)
        return request[0] != "GET" and seen.count(request) == 1 and "lose"

    tenant.write("resume", {"a4": b"changed", "b": noise(5, 300_000), "c": bytes(9 * MIB)})
    with relay(tenant, lose_first_response) as option:
        tenant.json(f"archive create resume s3://no-dedup/2 {option}")
        tenant.json(f"archive delete s3://no-dedup/1 {option}")
    tenant.assert_restores("s3://no-dedup/2", top)


def changing_and_unreadable_files(tenant):
    top = tenant.write("live", {"log": noise(6, 300_000), "secret": b"x", "closed/file": b"y", "good": b"z"})
    for name in ("secret", "closed"):
        (top / name).chmod(0)
    with relay(tenant, once("/log?", lambda: (top / "log").write_bytes(b"rotated"))) as option:
        assert tenant.problems(f"archive create live s3://exact/live/1 {option}") == ["closed/", "log", "secret"]
    assert read(tenant.s3, "exact", "live/1/good") == b"z"
    for name in ("secret", "closed"):
        (top / name).chmod(0o700)
    tenant.json("archive create live s3://exact/live/2")
    assert tenant.states("s3://exact/live") == {"live/1": "incomplete", "live/2": "complete"}
    tenant.assert_restores("s3://exact/live/2", top)


def other_objects(tenant):
    top = tenant.write("tree", {"a": b"a", "b": b"b", "d/c": b"c"})
    for name in ("x", "x/inner"):
        tenant.json(f"archive create tree s3://mixed/{name}")
    tenant.fails("archive create tree s3://mixed/x", "already exists")
    tenant.fails("archive create tree s3://mixed/x/d", "already contains objects")
    tenant.fails("archive delete s3://mixed/x/d --unfinished", "not an archive")
    tenant.fails("archive delete s3://mixed/x --unfinished", "is finished")
    for key in ("x/a", "x/foreign"):
        tenant.s3.put_object(Bucket="mixed", Key=key, Body=b"!")
    tenant.s3.delete_object(Bucket="mixed", Key="x/b")
    assert (
        tenant.problems("archive verify s3://mixed/x")
        == tenant.problems("archive restore s3://mixed/x partial")
        == ["a", "b"]
    )
    assert snapshot(tenant.home / "partial").keys() == {".", "d", "d/c"}
    assert tenant.json("archive create tree s3://mixed/x2")["previous"] == "s3://mixed/x"
    assert tenant.json("archive delete s3://mixed/x")["other_objects_remain"]
    assert [key for key in tenant.keys("x/") if "inner" not in key] == ["x/a", "x/foreign"]
    for name in ("x2", "x/inner"):
        tenant.assert_restores(f"s3://mixed/{name}", top)


def concurrent_writers(tenant):
    def overtake():
        tenant.write("tree", {"a": b"newer"})
        tenant.json("archive create tree s3://mixed/race/1")

    with relay(tenant, once("bulkhead-put", overtake)) as option:
        tenant.fails(f"archive create tree s3://mixed/race/1 {option}", "another client wrote")
    tenant.assert_restores("s3://mixed/race/1", tenant.home / "tree")
    with relay(
        tenant, once("bulkhead-copy", lambda: tenant.s3.put_object(Bucket="mixed", Key="race/2/a", Body=b"!"))
    ) as option:
        tenant.fails(f"archive create tree s3://mixed/race/2 {option}", "another client wrote")
    tenant.json("archive create tree s3://mixed/race/2/inner")
    tenant.fails("archive delete s3://mixed/race/2", "--unfinished")
    tenant.fails("archive delete s3://mixed/race/2 --unfinished", "contains the archive")
    assert read(tenant.s3, "mixed", "race/2/a") == b"!"
    tenant.json("archive delete s3://mixed/race/2/inner")
    tenant.s3.create_multipart_upload(Bucket="mixed", Key="race/2/large")
    with relay(
        tenant,
        once("bulkhead-archive?bulkhead-delta", lambda: tenant.json("archive delete s3://mixed/race/2 --unfinished")),
    ) as option:
        tenant.fails(f"archive create tree s3://mixed/race/2 {option}", "taken over or deleted")
    assert tenant.keys("race/2") == [] and "Uploads" not in tenant.s3.list_multipart_uploads(Bucket="mixed")


def locked_bucket(tenant):
    """The bucket also has a KMS key."""
    tenant.account.bucket("mixed-locked", lock=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    tenant.s3.put_object_lock_configuration(Bucket="mixed-locked", ObjectLockConfiguration=lock)
    default = {
        "SSEAlgorithm": "aws:kms",
        "KMSMasterKeyID": tenant.account.client("kms").create_key()["KeyMetadata"]["Arn"],
    }
    tenant.s3.put_bucket_encryption(
        Bucket="mixed-locked",
        ServerSideEncryptionConfiguration={"Rules": [{"ApplyServerSideEncryptionByDefault": default}]},
    )
    for name in "12":
        tenant.json(f"archive create tree s3://mixed-locked/{name}")
    assert tenant.json("archive delete s3://mixed-locked/2")["versions_remain"]
    assert tenant.states("s3://mixed-locked") == {"s3://mixed-locked/1": "complete"}
    for marker in tenant.s3.list_object_versions(Bucket="mixed-locked")["DeleteMarkers"]:
        tenant.s3.delete_object(Bucket="mixed-locked", Key=marker["Key"], VersionId=marker["VersionId"])
    tenant.assert_restores("s3://mixed-locked/2", tenant.home / "tree")


def existing_targets(tenant):
    outside, target = tenant.write("outside", {"a": b"1", "b": b"2"}), tenant.write("target", {"mine": b"3"})
    before = snapshot(outside)
    (target / "a").symlink_to(outside / "a")
    (target / "b").hardlink_to(outside / "b")
    (target / "d").symlink_to(outside)
    tenant.fails("archive restore s3://mixed/x2 target", "not empty")
    assert tenant.problems("archive restore s3://mixed/x2 target --overwrite") == ["d/", "d/c"]
    assert snapshot(outside) == before
    (target / "d").unlink()
    inode = (target / "a").stat().st_ino
    tenant.json("archive restore s3://mixed/x2 target --overwrite")
    assert [(target / name).read_bytes() for name in ("a", "b", "d/c", "mine")] == [b"a", b"b", b"c", b"3"]
    assert (target / "a").stat().st_ino == inode


def hostile_manifests(tenant):
    original, outside = read(tenant.s3, "mixed", "x2.bulkhead-archive"), tenant.home / "outside"
    header, top, a, _, d, c = map(json.loads, original.splitlines())
    link, before = top | {"path": "d", "kind": "symlink", "target": str(outside)}, snapshot(outside)
    # The padding puts the link in a batch that is finished before its namesake is reached.
    padding = [d | {"path": f"d-{n:04}/"} for n in range(1600)]
    cases = [
        ([link | {"path": path}], "unsafe")
        for path in ("../outside/new", "%2E%2E%2Foutside/new", f"{outside}/new", "a%00")
    ]
    cases += [
        ([d | {"path": "../"}], "unsafe"),
        ([link, c], "unsafe"),
        ([a, a], "out of order"),
        ([link, *padding, d, c], "symbolic link"),
    ]
    for number, (entries, message) in enumerate(cases):
        lines = "".join(json.dumps(entry) + "\n" for entry in [top, *entries]).encode()
        header["summary"]["sha256"] = hashlib.sha256(lines).hexdigest()
        tenant.s3.put_object(
            Bucket="mixed", Key="x2.bulkhead-archive", Body=json.dumps(header).encode() + b"\n" + lines
        )
        tenant.fails(f"archive restore s3://mixed/x2 hostile-{number}", message)
        assert snapshot(outside) == before
    tenant.s3.put_object(
        Bucket="mixed", Key="x2.bulkhead-archive", Body=b"".join(original.splitlines(keepends=True)[:-1])
    )
    tenant.fails("archive verify s3://mixed/x2", "truncated")
    assert tenant.json("archive create tree s3://mixed/x3")["previous"] is None
