"""Text that is not ASCII, where it moves from a form or a query into a header."""

from base64 import b64encode
from urllib.parse import quote

import pytest
import urllib3
from support.cell_endpoints import S3_CONFIG
from support.fleet import one_cell
from support.sessions import connect, keys_of

pytestmark = pytest.mark.any_endpoint

NAME = "Müller"
# S3 returns such metadata in the encoding of RFC 2047.
METADATA = {"name": f"=?UTF-8?B?{b64encode(NAME.encode()).decode()}?="}


def request(method, url, **options):
    return urllib3.PoolManager(retries=False).request(method, url, **options)


@one_cell
def test_fields_of_a_form(account):
    account.bucket("accented-form")
    fields = {"x-amz-meta-name": NAME, "success_action_redirect": f"https://app.test/{NAME}"}
    conditions = [{name: value} for name, value in fields.items()]
    form = account.s3.generate_presigned_post("accented-form", "k", Fields=fields, Conditions=conditions)

    response = request("POST", form["url"], fields=form["fields"] | {"file": ("k", b"x")})
    assert response.status == 303, response.data
    # Python decodes headers as Latin-1.
    assert response.headers["location"].encode("latin-1").decode().startswith(f"https://app.test/{NAME}?")
    assert account.s3.head_object(Bucket="accented-form", Key="k")["Metadata"] == METADATA


@one_cell
def test_parameters_of_a_presigned_url(account):
    account.bucket("accented-query")
    at = {"Bucket": "accented-query", "Key": "k"}

    def add_metadata(request, **_):
        request.url += f"?x-amz-meta-name={quote(NAME)}"

    signer = connect(account.fleet.s3_url, keys_of(account), config=S3_CONFIG)
    signer.meta.events.register("before-sign.s3.PutObject", add_metadata)

    response = request("PUT", signer.generate_presigned_url("put_object", at), body=b"x")
    assert response.status == 200, response.data
    assert account.s3.head_object(**at)["Metadata"] == METADATA
