"""Roles, their sessions, and an identity provider."""

import base64
import contextlib
import http.server
import json
import threading
import time
import uuid

from botocore import UNSIGNED
from botocore.config import Config
from botocore.credentials import Credentials
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from support.fleet import new_client
from support.policies import allow, policy, tags


def keys_of(account):
    """The account's access key, in the form in which IAM and STS return keys."""
    return {"AccessKeyId": account.key["access_key_id"], "SecretAccessKey": account.key["secret_access_key"]}


def credentials(keys):
    return Credentials(keys["AccessKeyId"], keys["SecretAccessKey"], keys.get("SessionToken"))


def connect(url, keys, service="s3", **options):
    return new_client(
        service,
        endpoint_url=url,
        aws_access_key_id=keys["AccessKeyId"],
        aws_secret_access_key=keys["SecretAccessKey"],
        aws_session_token=keys.get("SessionToken"),
        **options,
    )


def client(account, keys, service="s3"):
    return connect(account.fleet.s3_url, keys, service)


def anonymous(fleet):
    return new_client("s3", endpoint_url=fleet.s3_url, config=Config(signature_version=UNSIGNED))


def tenant(fleet, name):
    """Creates an account with clients for IAM and STS, and a versioned bucket of its name."""
    account = fleet.account(name)
    account.iam = account.client("iam")
    account.sts = account.client("sts")
    account.bucket(name, versions=True)
    return account


def tenants(fleet):
    """Creates the tenants `near` and `far` in different cells. Either may later move to the other's cell."""
    near = tenant(fleet, "near")
    cell = near.cell()

    fleet.run("cell", "close", cell)
    far = tenant(fleet, "far")
    fleet.run("cell", "open", cell)
    return near, far


def role(account, *statements, **trust):
    """Creates a role with the tags team=grey and site=north, and returns its ARN."""
    name, trust = uuid.uuid4().hex, {"Effect": "Allow", "Action": "sts:*", "Principal": {"AWS": account.id}} | trust
    created = account.iam.create_role(
        RoleName=name, AssumeRolePolicyDocument=policy(trust), Tags=tags(team="grey", site="north")
    )
    account.iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy(*statements or [allow()]))
    return created["Role"]["Arn"]


def assume(sts, arn, **more):
    return sts.assume_role(RoleArn=arn, RoleSessionName="job", **more)["Credentials"]


@contextlib.contextmanager
def issuer():
    """Serves an identity provider on loopback. Yields its URL and a function that signs claims."""
    key = rsa.generate_private_key(65537, 2048)

    def encoded(data):
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            public = {
                "kty": "RSA",
                "kid": "1",
                "e": "AQAB",
                "n": encoded(key.public_key().public_numbers().n.to_bytes(256, "big")),
            }
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps({"issuer": url, "jwks_uri": f"{url}/keys", "keys": [public]}).encode())

    def sign(claims):
        claims = claims | {"iss": url, "sub": "pod", "aud": "sts", "iat": time.time(), "exp": time.time() + 900}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        return f"{signed}.{encoded(key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield url, sign
        finally:
            server.shutdown()
