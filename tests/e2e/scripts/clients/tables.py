"""Libraries for tables against Bulkhead, each with a table that it writes, adds to, reads and drops. The first argument names the library."""

import os
import sys

import boto3

BUCKET = "tables"
ROWS = 1000
endpoint = os.environ["AWS_ENDPOINT_URL"]
region = os.environ["AWS_REGION"]
key, secret = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]


def rows():
    import pyarrow

    return pyarrow.table({"number": range(ROWS), "text": [str(number) for number in range(ROWS)]})


def pyarrow():
    from pyarrow import fs, parquet

    files = fs.S3FileSystem(endpoint_override=endpoint, region=region)
    parquet.write_table(rows(), f"{BUCKET}/arrow/first.parquet", filesystem=files)
    files.copy_file(f"{BUCKET}/arrow/first.parquet", f"{BUCKET}/arrow/second.parquet")
    assert parquet.read_table(f"{BUCKET}/arrow", filesystem=files).num_rows == 2 * ROWS
    files.delete_dir(f"{BUCKET}/arrow")


def pyiceberg():
    from pyiceberg.catalog.sql import SqlCatalog

    access = {"s3.endpoint": endpoint, "s3.region": region, "s3.access-key-id": key, "s3.secret-access-key": secret}
    catalog = SqlCatalog("tests", uri="sqlite:///:memory:", warehouse=f"s3://{BUCKET}/iceberg", **access)
    catalog.create_namespace("numbers")
    table = catalog.create_table("numbers.first", schema=rows().schema)
    table.append(rows())
    table.append(rows())
    assert table.scan(row_filter="number < 10").to_arrow().num_rows == 20


def deltalake():
    import deltalake

    access = {"AWS_ENDPOINT_URL": endpoint, "AWS_ALLOW_HTTP": "true", "AWS_REGION": region}
    access |= {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret, "conditional_put": "etag"}
    for _ in range(2):
        deltalake.write_deltalake(f"s3://{BUCKET}/delta", rows(), storage_options=access, mode="append")
    table = deltalake.DeltaTable(f"s3://{BUCKET}/delta", storage_options=access)
    assert table.version() == 1 and len(table.file_uris()) == 2


def duckdb():
    import pathlib

    import duckdb
    import duckdb_extension_httpfs

    database = duckdb.connect()
    extension = next(pathlib.Path(duckdb_extension_httpfs.__path__[0]).rglob("*.duckdb_extension"))
    database.execute(f"LOAD '{extension}'")
    host = endpoint.removeprefix("http://")
    access = f"KEY_ID '{key}', SECRET '{secret}', REGION '{region}', ENDPOINT '{host}'"
    database.execute(f"CREATE SECRET (TYPE s3, {access}, URL_STYLE 'path', USE_SSL false)")
    source = f"SELECT range AS number, range % 7 AS rest FROM range({ROWS})"
    database.execute(f"COPY ({source}) TO 's3://{BUCKET}/duck' (FORMAT parquet, PARTITION_BY (rest))")
    read = f"SELECT sum(number) FROM read_parquet('s3://{BUCKET}/duck/*/*.parquet')"
    assert database.execute(read).fetchone() == (sum(range(ROWS)),)


def s3fs():
    import s3fs

    files = s3fs.S3FileSystem(endpoint_url=endpoint)
    with files.open(f"{BUCKET}/s3fs/large", "wb") as large:
        large.write(b"0123456789" * 1_200_000)
    assert files.cat(f"{BUCKET}/s3fs/large", start=5, end=12) == b"5678901"
    files.copy(f"{BUCKET}/s3fs/large", f"{BUCKET}/s3fs/copy")
    assert len(files.ls(f"{BUCKET}/s3fs")) == 2
    files.rm(f"{BUCKET}/s3fs", recursive=True)
    assert not files.exists(f"{BUCKET}/s3fs")


boto3.client("s3").create_bucket(Bucket=BUCKET)
globals()[sys.argv[1]]()
