"""Keys without a password: a pod's token of an identity provider on this machine, and federated users. Takes the port of the provider."""

import base64
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

BUCKET = "web-identity"
ISSUER = f"http://127.0.0.1:{sys.argv[1]}"
NAME = ISSUER.removeprefix("http://")
AUDIENCE = "sts.amazonaws.com"
SUBJECT = "system:serviceaccount:shop:web"
once = Config(retries={"max_attempts": 1}, signature_version="s3v4")
scratch = tempfile.mkdtemp()


def equal(found, expected):
    assert found == expected, f"expected {expected}, found {found}"


def openssl(*arguments, data=None):
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Key:
    """A key that signs tokens."""

    def __init__(self, name):
        self.name, self.file = name, os.path.join(scratch, f"{name}.pem")
        openssl("genrsa", "-out", self.file, "2048")

    def public(self):
        modulus = openssl("rsa", "-in", self.file, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
        return {"kty": "RSA", "use": "sig", "alg": "RS256", "kid": self.name, "e": "AQAB", "n": encoded(bytes.fromhex(modulus))}

    def token(self, kid=None, **claims):
        now = int(time.time())
        claims = {"iss": ISSUER, "sub": SUBJECT, "aud": [AUDIENCE], "iat": now, "exp": now + 600, **claims}
        parts = [{"alg": "RS256", "typ": "JWT", "kid": kid or self.name}, claims]
        signed = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        return f"{signed}.{encoded(openssl('dgst', '-sha256', '-sign', self.file, data=signed.encode()))}"


own, other = Key("own"), Key("other")
ends = threading.Event()


class Issuer(BaseHTTPRequestHandler):
    """The provider: a discovery document and keys. Below /silent it never answers."""

    def do_GET(self):
        if self.path.startswith("/silent"):
            ends.wait()
            return
        found = {"/keys": {"keys": [own.public()]}, "/.well-known/openid-configuration": {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"}}
        body = json.dumps(found[self.path]).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Issuer)
server.daemon_threads = True
threading.Thread(target=server.serve_forever, daemon=True).start()

s3, iam, sts = (boto3.client(name, config=once) for name in ["s3", "iam", "sts"])
account = sts.get_caller_identity()["Account"]


def document(action, **more):
    return json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": action, **more}})


def refusal(call, **parameters):
    """The code and the message of a refused call."""
    try:
        call(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"], error.response["Error"]["Message"]
    raise AssertionError(f"{call} is not refused")


s3.create_bucket(Bucket=BUCKET)
s3.put_object(Bucket=BUCKET, Key=f"{SUBJECT}/file", Body=b"hello")
s3.put_object(Bucket=BUCKET, Key="others/file", Body=b"secret")

code, message = refusal(iam.create_open_id_connect_provider, Url="https://token.example.org", ClientIDList=[AUDIENCE])
assert code == "ValidationError" and "token.example.org" in message and "cell.identity-provider-hosts" in message, message
tags = [{"Key": "team", "Value": "shop"}]
provider = iam.create_open_id_connect_provider(Url=ISSUER, ClientIDList=["first"], Tags=tags)["OpenIDConnectProviderArn"]
equal(provider, f"arn:aws:iam::{account}:oidc-provider/{NAME}")
equal(refusal(iam.create_open_id_connect_provider, Url=ISSUER)[0], "EntityAlreadyExists")
silent = iam.create_open_id_connect_provider(Url=f"{ISSUER}/silent", ClientIDList=[AUDIENCE])["OpenIDConnectProviderArn"]
equal(sorted(one["Arn"] for one in iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]), [provider, silent])
iam.add_client_id_to_open_id_connect_provider(OpenIDConnectProviderArn=provider, ClientID=AUDIENCE)
iam.remove_client_id_from_open_id_connect_provider(OpenIDConnectProviderArn=provider, ClientID="first")
iam.update_open_id_connect_provider_thumbprint(OpenIDConnectProviderArn=provider, ThumbprintList=["a" * 40])
iam.tag_open_id_connect_provider(OpenIDConnectProviderArn=provider, Tags=[{"Key": "env", "Value": "test"}])
iam.untag_open_id_connect_provider(OpenIDConnectProviderArn=provider, TagKeys=["env"])
equal(iam.list_open_id_connect_provider_tags(OpenIDConnectProviderArn=provider)["Tags"], tags)
shown = iam.get_open_id_connect_provider(OpenIDConnectProviderArn=provider)
equal([shown[field] for field in ["Url", "ClientIDList", "ThumbprintList", "Tags"]], [NAME, [AUDIENCE], ["a" * 40], tags])
print("an account names its identity providers")

condition = {"StringEquals": {f"{NAME}:aud": AUDIENCE}, "StringLike": {f"{NAME}:sub": "system:serviceaccount:shop:*"}}
trust = document("sts:AssumeRoleWithWebIdentity", Principal={"Federated": [provider, silent]}, Condition=condition)
role = iam.create_role(RoleName="shop", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
statements = [
    {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{BUCKET}"},
    {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{BUCKET}/${{{NAME}:sub}}/*"},
]
policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
iam.put_role_policy(RoleName="shop", PolicyName="own", PolicyDocument=policy)

# As in a pod: no keys, but the file of a token and the name of a role.
file = os.path.join(scratch, "token")
with open(file, "w") as token:
    token.write(own.token())
keys = {name: os.environ.pop(name) for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
os.environ.update(AWS_WEB_IDENTITY_TOKEN_FILE=file, AWS_ROLE_ARN=role, AWS_ROLE_SESSION_NAME="pod")
pod = boto3.Session()
equal(pod.client("sts").get_caller_identity()["Arn"], f"arn:aws:sts::{account}:assumed-role/shop/pod")
listed = pod.client("s3").list_objects_v2(Bucket=BUCKET)["Contents"]
equal([one["Key"] for one in listed], ["others/file", f"{SUBJECT}/file"])
equal(pod.client("s3").get_object(Bucket=BUCKET, Key=f"{SUBJECT}/file")["Body"].read(), b"hello")
equal(refusal(pod.client("s3").get_object, Bucket=BUCKET, Key="others/file")[0], "AccessDenied")
os.environ.update(keys)
del os.environ["AWS_WEB_IDENTITY_TOKEN_FILE"], os.environ["AWS_ROLE_ARN"]
print("a pod lists a bucket and reads what belongs to its subject")


def assume(token, role=role):
    return refusal(sts.assume_role_with_web_identity, RoleArn=role, RoleSessionName="pod", WebIdentityToken=token)


made = sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="pod", WebIdentityToken=own.token(), DurationSeconds=900)
equal([made[field] for field in ["SubjectFromWebIdentityToken", "Audience", "Provider"]], [SUBJECT, AUDIENCE, ISSUER])
now, good = int(time.time()), own.token()
head, claims, signature = good.split(".")
altered = encoded(base64.urlsafe_b64decode(claims + "==").replace(b":web", b":adm"))
for token, expected, part in [
    (own.token(exp=now - 1), "ExpiredTokenException", "expired"),
    (own.token(nbf=now + 3600), "InvalidIdentityToken", "not valid until"),
    (own.token(aud="other"), "InvalidIdentityToken", "audience"),
    (own.token(iss="https://token.example.org"), "InvalidIdentityToken", "https://token.example.org"),
    (own.token(sub="system:serviceaccount:bank:web"), "AccessDenied", "AssumeRoleWithWebIdentity"),
    (other.token(), "InvalidIdentityToken", "no key other"),
    (other.token(kid="own"), "InvalidIdentityToken", "signature"),
    (f"{head}.{altered}.{signature}", "InvalidIdentityToken", "signature"),
    (f"{encoded(json.dumps({'alg': 'none'}).encode())}.{claims}.", "InvalidIdentityToken", "none"),
    (own.token(iss=f"{ISSUER}/silent"), "IDPCommunicationError", "did not answer"),
]:
    code, message = assume(token)
    assert code == expected and part in message, f"expected {expected} with {part!r}, found {code}: {message}"
equal(assume(good, role.replace("shop", "bank"))[0], "AccessDenied")
print("expired, foreign and altered tokens and a silent provider are refused with the reason")

limit = document("s3:GetObject", Resource=f"arn:aws:s3:::{BUCKET}/others/*")


def federated(**more):
    """The clients of a federated user."""
    made = sts.get_federation_token(Name="companion", DurationSeconds=900, **more)
    equal(made["FederatedUser"]["Arn"], f"arn:aws:sts::{account}:federated-user/companion")
    made = made["Credentials"]
    keys = {"aws_access_key_id": made["AccessKeyId"], "aws_secret_access_key": made["SecretAccessKey"]}
    return [boto3.client(name, aws_session_token=made["SessionToken"], config=once, **keys) for name in ["s3", "iam", "sts"]]


limited, powerless = federated(Policy=limit), federated()
equal(limited[0].get_object(Bucket=BUCKET, Key="others/file")["Body"].read(), b"secret")
equal(refusal(limited[0].get_object, Bucket=BUCKET, Key=f"{SUBJECT}/file")[0], "AccessDenied")
equal(refusal(powerless[0].get_object, Bucket=BUCKET, Key="others/file")[0], "AccessDenied")
equal(refusal(limited[1].list_users)[0], "AccessDenied")
equal(refusal(limited[2].get_session_token)[0], "AccessDenied")
equal(limited[2].get_caller_identity()["UserId"], f"{account}:companion")
named = {"AWS": f"arn:aws:sts::{account}:federated-user/companion"}
by_name = document("s3:GetObject", Principal=named, Resource=f"arn:aws:s3:::{BUCKET}/others/*")
s3.put_bucket_policy(Bucket=BUCKET, Policy=by_name)
equal(powerless[0].get_object(Bucket=BUCKET, Key="others/file")["Body"].read(), b"secret")
print("a federated user may do what its policy and its user allow, and what a bucket allows to it by name")

iam.delete_role_policy(RoleName="shop", PolicyName="own")
iam.delete_role(RoleName="shop")
for arn in [provider, silent]:
    iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=arn)
equal(refusal(iam.get_open_id_connect_provider, OpenIDConnectProviderArn=provider)[0], "NoSuchEntity")
ends.set()
