"""Objects whose bytes a test compares after every step. A path is BUCKET/KEY."""

import random


def data(seed, size):
    return random.Random(seed).randbytes(size)


def place(path):
    return dict(zip(("Bucket", "Key"), path.split("/"), strict=True))


class Objects:
    """Writes objects, and remembers their bytes by path."""

    def __init__(self, account):
        self.account, self.bodies = account, {}

    def put(self, path, body):
        self.account.s3.put_object(**place(path), Body=body)
        self.bodies[path] = body

    def copy(self, source, path):
        self.account.s3.copy_object(**place(path), CopySource=source)
        self.bodies[path] = self.bodies[source]

    def delete(self, *paths):
        for path in paths:
            self.account.s3.delete_object(**place(path))
            del self.bodies[path]

    def check(self):
        for path, body in self.bodies.items():
            bucket, key = path.split("/")
            self.account.assert_holds(bucket, {key: body})
