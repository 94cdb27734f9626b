"""The fixtures of the import tests."""

import pytest

pytest.register_assert_rewrite("imports.answers", "imports.command", "imports.proxy")

from imports.command import Importer
from imports.proxy import Proxy
from imports.sources import Minio


@pytest.fixture
def minio(scratch):
    with Minio() as minio:
        yield minio


@pytest.fixture
def proxy(minio):
    with Proxy(minio) as proxy:
        yield proxy


@pytest.fixture
def root(server):
    """The root account of a standalone server."""
    return server.root()


@pytest.fixture
def importer(root, minio, proxy):
    """Imports from MinIO, through the proxy, into a standalone server."""
    return Importer(root, proxy.url, minio.key)
