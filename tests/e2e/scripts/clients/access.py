"""boto3 and a browser's requests against Bulkhead: a public file, a policy with conditions, and CORS rules."""

import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

BUCKET = "access-site"
PAGE = "https://app.example"
s3 = boto3.client("s3", config=Config(retries={"max_attempts": 1}, signature_version="s3v4"))
url = f"{s3.meta.endpoint_url}/{BUCKET}/index.html"


def equal(found, expected):
    assert found == expected, f"expected {expected}, found {found}"


def fetch(method="GET", body=None, **headers):
    """The status, headers and body of a request without a signature."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    try:
        with urlopen(Request(url, body, headers, method=method)) as answer:
            return answer.status, answer.headers, answer.read()
    except HTTPError as error:
        return error.status, error.headers, error.read()


def allow(*statements):
    own = [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"]
    statements = [{"Effect": effect, "Principal": "*", "Action": action, "Resource": own, **more} for effect, action, more in statements]
    s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))


s3.create_bucket(Bucket=BUCKET)
s3.put_object(Bucket=BUCKET, Key="index.html", Body=b"hello", ContentType="text/html")
equal(fetch()[0], 403)
try:
    allow(("Allow", "s3:GetObject", {}))
    raise AssertionError("a new bucket takes a public policy")
except ClientError as error:
    equal(error.response["Error"]["Code"], "AccessDenied")

s3.delete_public_access_block(Bucket=BUCKET)
allow(("Allow", "s3:GetObject", {}))
assert s3.get_bucket_policy_status(Bucket=BUCKET)["PolicyStatus"]["IsPublic"]
status, headers, body = fetch()
equal((status, headers["content-type"], body), (200, "text/html", b"hello"))
equal(fetch("PUT", b"mine")[0], 403)
print("a public file is read and not written")

elsewhere = {"Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
allow(("Allow", "s3:GetObject", {}), ("Deny", "s3:GetObject", elsewhere))
equal(fetch()[0], 403)
equal(fetch(x_bulkhead_client="192.0.2.7", x_forwarded_for="192.0.2.7")[0], 403)
print("an address that a client claims does not count")
s3.delete_bucket_policy(Bucket=BUCKET)

allow(("Allow", "s3:GetObject", {}))
s3.put_bucket_website(Bucket=BUCKET, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
site = f"{BUCKET}.s3-website.localhost"
with urlopen(Request(f"{s3.meta.endpoint_url}/", headers={"host": site})) as answer:
    equal((answer.status, answer.headers["content-type"], answer.read()), (200, "text/html", b"hello"))
s3.delete_bucket_website(Bucket=BUCKET)
print("the bucket is a website")
s3.delete_bucket_policy(Bucket=BUCKET)

rule = {"AllowedOrigins": [PAGE], "AllowedMethods": ["GET", "PUT"], "AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"]}
s3.put_bucket_cors(Bucket=BUCKET, CORSConfiguration={"CORSRules": [rule]})
equal(s3.get_bucket_cors(Bucket=BUCKET)["CORSRules"], [rule])
ask = {"access_control_request_method": "PUT", "access_control_request_headers": "content-type"}
status, headers, _ = fetch("OPTIONS", origin=PAGE, **ask)
equal((status, headers["access-control-allow-origin"]), (200, PAGE))
equal(fetch("OPTIONS", origin="https://other.example", **ask)[0], 403)
presigned = s3.generate_presigned_url("put_object", Params={"Bucket": BUCKET, "Key": "index.html"})
with urlopen(Request(presigned, b"new", {"origin": PAGE}, method="PUT")) as answer:
    equal((answer.status, answer.headers["access-control-expose-headers"]), (200, "ETag"))
print("a page of an allowed origin uploads, and others do not")

# boto3 signs forms with version 2 unless it is told otherwise.
for client in [s3, boto3.client("s3")]:
    post = client.generate_presigned_post(BUCKET, "up/${filename}", Conditions=[["content-length-range", 1, 100]])
    fields = post["fields"].items()
    parts = [f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields]
    parts.append('--b\r\nContent-Disposition: form-data; name="file"; filename="a.txt"\r\n\r\nhello\r\n--b--\r\n')
    form = {"origin": PAGE, "content-type": "multipart/form-data; boundary=b"}
    with urlopen(Request(post["url"], "".join(parts).encode(), form)) as answer:
        equal(answer.status, 204)
    equal(s3.get_object(Bucket=BUCKET, Key="up/a.txt")["Body"].read(), b"hello")
    s3.delete_object(Bucket=BUCKET, Key="up/a.txt")
print("a form uploads a file")

iam, sts = boto3.client("iam"), boto3.client("sts")
account = sts.get_caller_identity()["Account"]


def document(effect, action, **more):
    return json.dumps({"Version": "2012-10-17", "Statement": {"Effect": effect, "Action": action, **more}})


trust = document("Allow", "sts:AssumeRole", Principal={"AWS": account})
role = iam.create_role(RoleName="site-reader", AssumeRolePolicyDocument=trust, MaxSessionDuration=7200)["Role"]
equal((role["AssumeRolePolicyDocument"]["Statement"]["Principal"], role["MaxSessionDuration"]), ({"AWS": account}, 7200))
read = document("Allow", "s3:GetObject", Resource=f"arn:aws:s3:::{BUCKET}/*")
iam.put_role_policy(RoleName="site-reader", PolicyName="read", PolicyDocument=read)
for name, made in {
    "role": sts.assume_role(RoleArn=role["Arn"], RoleSessionName="test"),
    "root user": sts.get_session_token(DurationSeconds=900),
}.items():
    made = made["Credentials"]
    keys = {"aws_access_key_id": made["AccessKeyId"], "aws_secret_access_key": made["SecretAccessKey"]}
    session = boto3.client("s3", aws_session_token=made["SessionToken"], config=s3.meta.config, **keys)
    equal(session.get_object(Bucket=BUCKET, Key="index.html")["Body"].read(), b"new")
    with urlopen(session.generate_presigned_url("get_object", Params={"Bucket": BUCKET, "Key": "index.html"})) as answer:
        equal(answer.read(), b"new")
    try:
        session.put_object(Bucket=BUCKET, Key="index.html", Body=b"new")
        equal(name, "root user")
    except ClientError as error:
        equal((name, error.response["Error"]["Code"]), ("role", "AccessDenied"))
    try:
        boto3.client("iam", aws_session_token=made["SessionToken"], **keys).create_access_key()
        equal(name, "refused")
    except ClientError as error:
        equal(error.response["Error"]["Code"], "AccessDenied")
for resource, expected in [(f"arn:aws:s3:::{BUCKET}/*", "read"), (f"arn:aws:s3:::{BUCKET}/other/*", "AccessDenied")]:
    limit = document("Allow", "s3:*", Resource=resource)
    made = sts.assume_role(RoleArn=role["Arn"], RoleSessionName="limited", Policy=limit)["Credentials"]
    keys = {"aws_access_key_id": made["AccessKeyId"], "aws_secret_access_key": made["SecretAccessKey"]}
    session = boto3.client("s3", aws_session_token=made["SessionToken"], config=s3.meta.config, **keys)
    try:
        session.get_object(Bucket=BUCKET, Key="index.html")
        equal(expected, "read")
    except ClientError as error:
        equal(expected, error.response["Error"]["Code"])
iam.delete_role_policy(RoleName="site-reader", PolicyName="read")
iam.delete_role(RoleName="site-reader")
print("temporary credentials have the rights of their role or user")
