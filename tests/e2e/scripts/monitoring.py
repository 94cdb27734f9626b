"""Access logs, the audit of requests, objectives and dashboards on a running fleet: monitoring.py PROGRAMS DATA CASE"""
import glob
import json
import os
import re
import socket
import subprocess
import sys
import time
import urllib.parse
import urllib.request

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

PROGRAMS, DATA, CASE, *ARGUMENTS = sys.argv[1:]
CONFIG = Config(signature_version="s3v4", retries={"mode": "standard", "max_attempts": 8})
s3, iam = (boto3.client(service, config=CONFIG) for service in ("s3", "iam"))


def command(*words, fails=False):
    done = subprocess.run([f"{PROGRAMS}/bulkhead", "--data", DATA, *words], capture_output=True, text=True)
    assert (done.returncode != 0) == fails, (words, done.stdout, done.stderr)
    return done.stderr if fails else done.stdout


def ask(*words):
    return json.loads(command("--json", *words))


def until(what, look):
    deadline = time.monotonic() + 150
    while not (found := look()):
        assert time.monotonic() < deadline, f"never seen: {what}"
        time.sleep(0.3)
    return found


def refusal(call, **parameters):
    try:
        call(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"]


def allow(action, resource, **more):
    return json.dumps({"Statement": [{"Effect": "Allow", "Action": action, "Resource": resource, **more}]})


def user(name, action, resource):
    """The key and a client of a new user."""
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=allow(action, resource))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], boto3.client("s3", aws_access_key_id=key["AccessKeyId"], aws_secret_access_key=key["SecretAccessKey"], config=CONFIG)


def start(*names):
    command("node", "start", *names)
    until("the cell serves", lambda: not refusal(s3.list_buckets))


OWN = ask("account", "show", "dev")
ACCOUNT, CELL = OWN["account_id"], OWN["cell"]
NODES = [f"{CELL}-{node}" for node in (1, 2, 3)]


def access_logs():
    command("setting", "set", "cell.access-log-seconds", "3", "--bake-seconds", "0")
    for bucket in ("logged", "logs"):
        s3.create_bucket(Bucket=bucket)
    logging = {"TargetBucket": "logs", "TargetPrefix": "of/", "TargetObjectKeyFormat": {"SimplePrefix": {}}}
    switch_on = lambda client, **other: refusal(client.put_bucket_logging, Bucket="logged", BucketLoggingStatus={"LoggingEnabled": logging | other})
    _, manager = user("manager", "s3:PutBucketLogging", "*")
    assert switch_on(s3, TargetBucket="nowhere") == "InvalidTargetBucketForLogging"
    assert switch_on(manager) == "AccessDenied", "logging is no way to write into another bucket"
    source = {"ArnLike": {"aws:SourceArn": "arn:aws:s3:::logged"}, "StringEquals": {"aws:SourceAccount": ACCOUNT}}
    own = allow("s3:*", "*", Condition=source)
    assert refusal(iam.put_user_policy, UserName="manager", PolicyName="p", PolicyDocument=own) == "MalformedPolicyDocument"
    service = {"Principal": {"Service": "logging.s3.amazonaws.com"}, "Condition": source}
    s3.put_bucket_policy(Bucket="logs", Policy=allow("s3:PutObject", "arn:aws:s3:::logs/of/*", **service, Effect="Deny"))
    assert switch_on(s3) == "InvalidTargetBucketForLogging"
    s3.put_bucket_policy(Bucket="logs", Policy=allow("s3:PutObject", "arn:aws:s3:::logs/of/*", **service))
    assert switch_on(manager) is None
    assert s3.get_bucket_logging(Bucket="logged")["LoggingEnabled"] == logging

    def has_looked(node, since):
        if not node["jobs"]:
            return False
        job = next(job for job in node["jobs"]["jobs"] if job["job"] == "journals")
        return job["state"] == "waiting" and job["last_step"] > since + 2000

    before = time.time() * 1000
    until("all nodes log the bucket", lambda: all(has_looked(node, before) for node in ask("cell", "jobs", CELL)))
    put = s3.put_object(Bucket="logged", Key="a b", Body=b"12345")["ResponseMetadata"]["RequestId"]
    assert s3.head_bucket(Bucket="logged")["ResponseMetadata"]["HTTPHeaders"]["x-rgw-bytes-used"] == "5"
    url = s3.generate_presigned_url("get_object", {"Bucket": "logged", "Key": "a b"})
    urllib.request.urlopen(urllib.request.Request(url, headers={"User-Agent": 'x" y', "Range": "bytes=0-1"})).read()
    assert refusal(manager.delete_object, Bucket="logged", Key="a b") == "AccessDenied"
    s3.delete_objects(Bucket="logged", Delete={"Objects": [{"Key": "a b"}]})
    command("node", "kill", *NODES)
    start(*NODES)

    def delivered():
        keys = [one["Key"] for one in s3.list_objects_v2(Bucket="logs").get("Contents", [])]
        assert all(re.fullmatch(r"of/\d{4}(-\d\d){5}-[0-9A-F]{16}", key) for key in keys), keys
        text = "".join(s3.get_object(Bucket="logs", Key=key)["Body"].read().decode() for key in keys)
        assert url.split("Signature=")[1] not in text
        lines = [re.findall(r'\[.*?\]|".*?"|\S+', line) for line in text.splitlines()]
        assert all(len(line) == 26 for line in lines), text
        of_object = {line[6]: line for line in lines if line[7] == "a%20b" and int(line[9]) < 499}
        return len(of_object) == 4 and of_object

    lines = until("the logs", delivered)
    assert lines["REST.PUT.OBJECT"][3:6] == ["127.0.0.1", OWN["canonical_id"], put], lines
    assert lines["REST.GET.OBJECT"][9:13] == ["206", "-", "2", "5"], lines
    assert lines["REST.DELETE.OBJECT"][9:11] == ["403", "AccessDenied"] and "BATCH.DELETE.OBJECT" in lines, lines
    s3.put_bucket_logging(Bucket="logged", BucketLoggingStatus={})
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket="logged")


def audit():
    s3.create_bucket(Bucket="audited")
    key, bob = user("bob", "s3:*", "arn:aws:s3:::audited/secret-*")
    for name in ("secret-plan", "kept"):
        s3.put_object(Bucket="audited", Key=name)
    bob.get_object(Bucket="audited", Key="secret-plan")
    assert refusal(bob.delete_object, Bucket="audited", Key="kept") == "AccessDenied"
    bob.delete_objects(Bucket="audited", Delete={"Objects": [{"Key": "kept"}, {"Key": "secret-plan"}]})

    def found(*filters):
        changes = ask("audit", "--requests", *filters)["changes"]
        return {(one["action"], one["who"].split(":")[-1], one["target"]) for one in changes if "uncertain" not in one}

    deleted = {("DeleteObjects", "user/bob", "audited")}
    assert found("--bucket", "audited", "--object", "secret-plan", "--what", "delete") == found("--who", key) == deleted
    assert found("--object", "kept", "--who", "127.0.0.1") == {("PutObject", "root", "audited")}
    assert ("PutUserPolicy", "root", "UserName=bob PolicyName=own") in found("--account", "dev", "--what", "policy")
    assert found("--to", "2020-01-01T10:15Z") == set()
    assert "secret-plan" not in command("audit", "--bucket", "audited")
    command("setting", "set", "cell.audit-object-keys", "true", "--bake-seconds", "0")
    until("keys are shown", lambda: s3.put_object(Bucket="audited", Key="open") and "audited/open" in command("audit", "--requests"))
    assert "bob" in command("key", "find", key, "--stop")
    until("the key is refused", lambda: refusal(bob.list_buckets) == "InvalidAccessKeyId")
    assert "user key delete" in command("audit", "--account", "dev", "--what", "user")


def slo():
    until("all cells are probed", lambda: all(one["latency"]["requests"] for one in ask("slo")["cells"]))
    since = ask("slo")["to"]
    command("node", "kill", *NODES[1:])
    searched = subprocess.run([f"{PROGRAMS}/bulkhead", "--data", DATA, "audit", "--requests"], capture_output=True, text=True)
    assert searched.returncode == 1 and f"INCOMPLETE  node {NODES[1]}" in searched.stdout, searched
    is_explained = lambda breach: breach["to"] > since and breach["failed"] and CELL in (breach["cause"] or "")
    breached = until("a breach", lambda: [one for one in ask("slo")["cells"] if any(map(is_explained, one["breaches"]))])
    assert [one["cell"] for one in breached] == [CELL] and breached[0]["availability"]["left"] < 0, breached
    start(*NODES[1:])
    until("the breach ends", lambda: ask("slo", "dev")["cells"][0]["latency"]["requests"] > breached[0]["latency"]["requests"])
    until("the account's requests count", lambda: ask("slo", "dev")["account"]["availability"]["requests"])


def mistakes():
    assert "--write-requests is 0" in command("account", "limits", "dev", "--write-requests", "0", fails=True)
    assert "such as 500GiB" in command("account", "quota", "dev", "--bytes", "-5", fails=True)
    create = lambda email, *more, **how: command("account", "create", "--name", "Ada L", "--email", email, *more, **how)
    said = create("a@example.org", "--bytes", "1TiB", fails=True)
    assert "--reserve-bytes" in said and "stamp another" not in said, said
    assert ["ambiguous" in create(email) for email in ("a@example.org", "b@example.org")] == [False, True]
    delete = [f"{PROGRAMS}/bulkhead", "--data", DATA, "account", "delete", "b@example.org", "--purge"]
    assert subprocess.check_output(delete, stderr=subprocess.STDOUT, text=True).count("account undelete") == 1
    for name in ("", "a/b"):
        with open(f"{DATA}/named.toml", "w") as file:
            file.write(command("blueprint", "print", "dev").replace('"dev"', f'"{name}"'))
        assert "name of its file" in command("blueprint", "show", file.name, fails=True)
    command("node", "stop", "router-1")
    os.rename(f"{DATA}/router.toml", f"{DATA}/away")
    assert "router.toml" in command("node", "start", "router-1", "--wait", "100", fails=True)
    command("node", "stop", "router-1")
    os.rename(f"{DATA}/away", f"{DATA}/router.toml")
    start("router-1")


def dashboards(prometheus):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = "%s:%d" % free.getsockname()

    def has_data(query):
        for name, value in {"$cell": CELL, "$account": ACCOUNT, "$operation": "PutObject", "$__rate_interval": "1m"}.items():
            query = query.replace(name, value)
        assert server.poll() is None, "Prometheus has ended"
        try:
            answer = json.load(urllib.request.urlopen(f"http://{address}/api/v1/query?query={urllib.parse.quote(query)}"))
        except OSError:
            return False
        return any(series["value"][1] != "NaN" for series in answer["data"]["result"])

    boards = [json.load(open(file)) for file in glob.glob("../deploy/monitoring/dashboards/*.json")]
    queries = [target["expr"] for board in boards for panel in board["panels"] for target in panel["targets"]]
    variables = [one["query"] for board in boards for one in board["templating"]["list"] if one["type"] == "query"]
    queries += [re.fullmatch(r"label_values\((.*), \w+\)", query)[1] for query in variables]
    assert len(boards) == 4
    s3.create_bucket(Bucket="observed")
    environment = os.environ | {"BULKHEAD_BIN_DIR": PROGRAMS, "PATH": f"{prometheus}:{os.environ['PATH']}"}
    server = subprocess.Popen(["timeout", "180", "../deploy/monitoring/observe", DATA, address], env=environment, stdout=subprocess.DEVNULL)
    try:
        for query in queries:
            until(query, lambda: s3.put_object(Bucket="observed", Key="load", Body=bytes(64 << 10)) and has_data(query))
        alert = 'ALERTS{alertname="BulkheadOutage", kind="router-down", alertstate="firing"}'
        until("silence", lambda: not has_data(alert))
        command("node", "stop", "router-1")
        until(alert, lambda: has_data(alert))
        start("router-1")
    finally:
        server.terminate()
        server.wait()


globals()[CASE](*ARGUMENTS)
