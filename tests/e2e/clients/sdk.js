// The AWS SDKs for JavaScript, version 2 and 3, against Bulkhead: objects in parts, keys that need care, URLs that others use.
const assert = require("assert");

const endpoint = process.env.AWS_ENDPOINT_URL;
const region = process.env.AWS_REGION;
const large = Buffer.alloc(12 << 20, "x");
const keys = ["a b+c&<d>", "k\r\u{1F600}", "large"];

async function two() {
  const AWS = require("aws-sdk");
  const s3 = new AWS.S3({ endpoint, region, s3ForcePathStyle: true });
  const Bucket = "javascript-two";
  await s3.createBucket({ Bucket }).promise();
  await s3.upload({ Bucket, Key: "large", Body: large }).promise();
  const read = await s3.getObject({ Bucket, Key: "large" }).promise();
  assert(read.Body.equals(large));

  // These are signed with version 2, and have what is to be stored in their query.
  const stored = { Bucket, Key: keys[0], ACL: "private", Metadata: { who: "me" }, Expires: 60 };
  const put = await fetch(s3.getSignedUrl("putObject", stored), { method: "PUT", body: Buffer.from("signed") });
  assert.strictEqual(put.status, 200, await put.text());
  const url = s3.getSignedUrl("getObject", { Bucket, Key: keys[0], ResponseContentType: "text/x" });
  const got = await fetch(url);
  assert.deepStrictEqual(
    [got.status, await got.text(), got.headers.get("content-type"), got.headers.get("x-amz-meta-who")],
    [200, "signed", "text/x", "me"],
  );

  const listed = (await s3.listObjects({ Bucket }).promise()).Contents.map(({ Key }) => ({ Key }));
  await s3.deleteObjects({ Bucket, Delete: { Objects: listed } }).promise();
  await s3.deleteBucket({ Bucket }).promise();
}

async function three() {
  const sdk = require("@aws-sdk/client-s3");
  const { Upload } = require("@aws-sdk/lib-storage");
  const s3 = new sdk.S3Client({ endpoint, region, forcePathStyle: true });
  const Bucket = "javascript-three";
  await s3.send(new sdk.CreateBucketCommand({ Bucket }));
  await new Upload({ client: s3, params: { Bucket, Key: "large", Body: large } }).done();
  const read = await s3.send(new sdk.GetObjectCommand({ Bucket, Key: "large" }));
  assert(large.equals(await read.Body.transformToByteArray()));
  for (const Key of keys.slice(0, 2)) await s3.send(new sdk.PutObjectCommand({ Bucket, Key, Body: Key }));

  const told = { Bucket, Key: "large", ObjectAttributes: ["ETag", "ObjectParts", "ObjectSize"] };
  const attributes = await s3.send(new sdk.GetObjectAttributesCommand(told));
  assert.deepStrictEqual([attributes.ObjectSize, attributes.ObjectParts.TotalPartsCount], [large.length, 3]);

  const listed = (await s3.send(new sdk.ListObjectsV2Command({ Bucket }))).Contents.map(({ Key }) => ({ Key }));
  assert.deepStrictEqual(listed.map(({ Key }) => Key), keys);
  const deleted = await s3.send(new sdk.DeleteObjectsCommand({ Bucket, Delete: { Objects: listed } }));
  assert.strictEqual(deleted.Deleted.length, keys.length);
  await s3.send(new sdk.DeleteBucketCommand({ Bucket }));
}

const run = { two, three }[process.argv[2]];
run().catch((error) => {
  console.error(error);
  process.exit(1);
});
