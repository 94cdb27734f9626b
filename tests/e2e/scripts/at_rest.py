"""What a cell has on its disks, and its root keys: at_rest.py PROGRAMS DATA CASE"""

import base64
import errno
import hashlib
import itertools
import json
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from clients.sse import BLOCK, CHUNK, INLINE, MIB, PART, SSE_S3, UNSTATED, Bucket, all_kinds, b64, connect, equal, refusal, sse_c

PROGRAMS, DATA, CASE = sys.argv[1:]
s3, kms = connect("s3"), connect("kms")


def command(*words, fails=False):
    done = subprocess.run([f"{PROGRAMS}/bulkhead", "--data", DATA, *words], capture_output=True, text=True)
    assert (done.returncode != 0) == fails, (words, done.stdout, done.stderr)
    return done.stderr if fails else done.stdout


def ask(*words):
    return json.loads(command("--json", *words))


def until(what, look):
    deadline = time.monotonic() + 90
    while not (found := look()):
        assert time.monotonic() < deadline, f"never seen: {what}\n{command('cell', 'jobs', CELL)}"
        time.sleep(0.2)
    return found


CELL = ask("account", "show", "dev")["cell"]
NODES = [f"{CELL}-{node}" for node in (1, 2, 3)]
HOME = Path(DATA, "cells", CELL)
ROOT_KEYS = HOME / "root-keys.toml"


def jobs(name):
    """The job with this name on each node that answers."""
    return [job for node in ask("cell", "jobs", CELL) for job in (node.get("jobs") or {}).get("jobs", []) if job["job"] == name]


def start():
    command("node", "start", "--wait=0", *NODES)
    until("every node has opened an epoch", lambda: sum(job["progress"].get("open", 0) > 0 for job in jobs("epochs")) == 3)
    until("the cell serves", lambda: not refusal(s3.list_buckets))
    # Until its next observation, the control plane places no account in a cell that it saw down.
    until("the control plane sees that the cell serves", lambda: not ask("cell", "show", CELL).get("down"))


def crash():
    command("node", "kill", *NODES)


class Written:
    """A bucket, and what must be in it."""

    def __init__(self, name, client=s3):
        self.bucket, self.objects = Bucket.create(client, name), {}

    def note(self, key, body, kind):
        self.objects[key] = (body, kind)

    def put(self, key, body, kind, **more):
        self.bucket.put(key, body, kind, **more)
        self.note(key, body, kind)

    def put_some(self, kinds):
        for kind, size in itertools.product(kinds, [100, INLINE + 1]):
            self.put(f"{kind.name}/{size}", os.urandom(size), kind)

    def read_all(self):
        assert self.objects
        for key, (body, kind) in self.objects.items():
            self.bucket.expect(key, body, kind)


def contents(path):
    """The stretches of a file that are not holes. Nodes reserve hundreds of MiB that they never write."""
    with open(path, "rb") as file:
        end = 0
        while True:
            try:
                first = os.lseek(file.fileno(), end, os.SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return
                raise
            end = os.lseek(file.fileno(), first, os.SEEK_HOLE)
            yield os.pread(file.fileno(), end - first, first)


def search(needles):
    """For each needle, the files of the fleet that have it. The cell's nodes must be down."""
    found = {name: set() for name in needles}
    for path in Path(DATA).rglob("*"):
        try:
            for stretch in contents(path) if path.is_file() and path.name != "start-room" else []:
                for name in [name for name, needle in needles.items() if needle in stretch]:
                    found[name].add(str(path.relative_to(DATA)))
        except FileNotFoundError:
            assert not path.is_relative_to(HOME), f"{path} is gone, although its node is down"
    return found


def marked(marker, size):
    """Random bytes with the marker at every 256th. Compression keeps the first marker of a block as it is."""
    return b"".join(marker + os.urandom(256 - len(marker)) for _ in range(size // 256 + 1))[:size]


def write_every_way(written, marker, kind, **more):
    bucket = written.bucket
    for size in [len(marker), 1000, INLINE, INLINE + 1, BLOCK + 1, CHUNK + 100]:
        key, body = f"{kind.name}/{size}", marked(marker, size)
        written.put(key, body, kind, **more)
        if size in [1000, BLOCK + 1]:
            equal(bucket.post(f"{key}/form", body, kind.headers)[0], 204)
            bucket.copy(f"{key}/copy", kind, bucket.at(key), kind)
            bucket.put_in_parts(f"{key}/part", [body], kind)
            upload = bucket.begin(f"{key}/copied part", kind)
            bucket.complete(upload, bucket.copy_parts(upload, kind, bucket.at(key), kind, [(0, size)]))
            for way in ["form", "copy", "part", "copied part"]:
                written.note(f"{key}/{way}", body, kind)
            # The bodies of refused and of replaced objects reach the disk too.
            equal(refusal(bucket.put, key, body, kind, IfNoneMatch="*"), (412, "PreconditionFailed"))
            written.put(key, marked(marker, size), kind)


def marks():
    """Metadata are not encrypted, so a second marker in them shows that the search sees into each kind of file."""
    marker, control, written = b64(os.urandom(18)).encode(), b64(os.urandom(18)), Written("at-rest-marks")
    bucket = written.bucket
    kinds = all_kinds(bucket, kms)
    secret = kinds[-1].write["SSECustomerKey"]
    secrets = {"plain text": marker, "customer's key": secret, "customer's key as sent": b64(secret).encode()}

    def expect_no_secret(*places):
        found = search(secrets | {"control": control.encode()})
        seen = found.pop("control")
        equal(found, {name: set() for name in secrets}, "the files with secrets")
        for node, place in itertools.product((1, 2, 3), places):
            assert any(Path(file).match(f"{CELL}/{node}/data/{place}") for file in seen), f"no {place} of node {node} among {seen}"

    unfinished = []
    for kind in kinds:
        write_every_way(written, marker, kind, Metadata={"control": control})
        upload, bodies = bucket.begin(f"{kind.name}/unfinished", kind), [marked(marker, PART if kind is UNSTATED else 1000)]
        bodies += [marked(marker, BLOCK + 1)] if kind is UNSTATED else []
        unfinished.append((upload, bucket.send_parts(upload, bodies, kind), b"".join(bodies), kind))
    crash()
    expect_no_secret("index/log/*.wal")
    start()

    # More than a MiB of log makes a checkpoint, and an extent that is mostly garbage is compacted.
    for number in range(MIB // INLINE + 8):
        written.put(f"filler/{number}", marked(marker, INLINE), UNSTATED)
    garbage = marked(marker, 12 * MIB)
    bucket.put("garbage", garbage, UNSTATED)
    s3.delete_object(**bucket.at("garbage"))
    # Garbage is freed once its epoch is closed, which a start does.
    crash()
    start()
    until("every node has compacted an extent", lambda: all(is_compacted(node["storage"]) for node in ask("cell", "show", CELL)["storage"]["nodes"]))
    crash()
    expect_no_secret("index/state/g-*/*.sst", "index/checkpoints/*/db/*.sst")
    start()
    for upload, etags, body, kind in unfinished:
        bucket.complete(upload, etags)
        written.note(upload["Key"], body, kind)
    written.read_all()


def is_compacted(storage):
    return storage and storage["trash"]["extents"] + storage["trash"]["removed_extents"] > 0


def list_root_keys(*entries):
    """Replaces the file at once, since nodes read it at any time."""
    ROOT_KEYS.with_suffix(".new").write_text("".join(f"[[key]]\n{entry}\n" for entry in entries))
    ROOT_KEYS.with_suffix(".new").replace(ROOT_KEYS)


def new_key():
    """The file of a new root key, and its entry."""
    file = HOME / f"{os.urandom(4).hex()}.key"
    file.write_text(os.urandom(32).hex())
    return file, f'file = "{file.name}"'


def settled():
    """The name of the root key, if all nodes say that it is the only one in use."""
    said = [job.get("doing", "") for job in jobs("root keys")]
    return len(said) == 3 and len(set(said)) == 1 and said[0].endswith(" wraps all keys") and said[0].split('"')[1]


def rotate(entry):
    """Changes to another root key, and takes the earlier ones off the list. Returns its name."""
    before = until("a root key wraps all keys", settled)
    earlier = ROOT_KEYS.read_text().replace("[[key]]\n", "").splitlines() if ROOT_KEYS.exists() else []
    list_root_keys(entry, *earlier)
    name = until("the new root key wraps all keys", lambda: (name := settled()) != before and name)
    list_root_keys(entry)
    return name


def new_account(name):
    """The client of a new account in the same cell."""
    [other] = {"c1", "c2"} - {CELL}
    command("cell", "close", other)
    made = ask("account", "create", "--name", name, "--email", f"{name}@example.com")
    command("cell", "open", other)
    equal(made["cell"], CELL)
    client = connect("s3", made["access_key_id"], made["secret_access_key"])
    until("the router knows the account", lambda: not refusal(client.list_buckets))
    return client


def rotation():
    written, idle = Written("at-rest-rotation"), Written("at-rest-idle", new_account("idle"))
    kinds, done = all_kinds(written.bucket, kms), threading.Event()
    written.put_some(kinds)
    idle.put_some([UNSTATED])

    def load(size):
        """Writes and reads until the end. The first failure ends it."""
        for number, kind in enumerate(itertools.cycle(kinds)):
            key = f"load/{size}/{number % 50}"
            written.put(key, os.urandom(size), kind)
            written.bucket.expect(key, *written.objects[key])
            if done.is_set():
                return number + 1

    (first, first_entry), (second, second_entry) = new_key(), new_key()
    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(load, size) for size in [1000, BLOCK + 1]]
        try:
            rotate(first_entry)
            late = Written("at-rest-late", new_account("late"))
            late.put_some([UNSTATED])
            name = rotate(second_entry)
        finally:
            done.set()
        print(f"{sum(load.result() for load in loads)} objects were written and read during two rotations")
    assert f'"{name}" ({second.name}) wraps all keys' in command("cell", "jobs", CELL)
    crash()
    first.unlink()
    start()
    for each in [written, idle, late]:
        each.read_all()


def wrong_keys():
    written, (file, entry), cell_key = Written("at-rest-wrong-keys"), new_key(), HOME / "cell.key"
    name = rotate(entry)
    written.put_some([SSE_S3, sse_c()])
    # After a crash, any start would cut the end of the open extent off.
    command("node", "stop", *NODES)

    def chunks():
        return {file.name: hashlib.md5(file.read_bytes()).hexdigest() for file in (HOME / "1/data/chunks").iterdir()}

    before = chunks()
    for changed, text, named in [
        (file, None, [file.name]),
        (file, "not hex", [file.name]),
        (file, os.urandom(32).hex(), [name, file.name, str(ROOT_KEYS)]),
        (ROOT_KEYS, None, [name, str(ROOT_KEYS)]),
        (cell_key, None, [str(cell_key)]),
        (cell_key, os.urandom(32).hex(), [str(cell_key)]),
    ]:
        kept = changed.rename(HOME / "kept")
        if text:
            changed.write_text(text)
        said = command("node", "start", "--wait=60", NODES[0], fails=True)
        # The control plane would start it again.
        command("node", "kill", NODES[0])
        assert all(word in said for word in named), f"{changed} is {text}, and the start does not name {named}: {said}"
        equal(changed.read_text() if changed.exists() else None, text, f"{changed} after the start")
        kept.replace(changed)
    equal(chunks(), before, "the chunks after starts that failed")
    start()
    written.read_all()


class Transit(BaseHTTPRequestHandler):
    """Stands in for Vault's Transit engine at the mount `cells` with the key `root`. A ciphertext is only a name for its plain text."""

    TOKEN, plain_texts, is_sealed = "token of the test", {}, False

    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if Transit.is_sealed:
            status, answer = 503, {"errors": ["Vault is sealed"]}
        elif self.headers["x-vault-token"] != self.TOKEN:
            status, answer = 403, {"errors": ["permission denied"]}
        elif self.path == "/v1/cells/encrypt/root":
            name = f"vault:v1:{b64(os.urandom(48))}"
            self.plain_texts[name] = asked["plaintext"]
            status, answer = 200, {"data": {"ciphertext": name}}
        elif self.path == "/v1/cells/decrypt/root" and asked["ciphertext"] in self.plain_texts:
            status, answer = 200, {"data": {"plaintext": self.plain_texts[asked["ciphertext"]]}}
        else:
            status, answer = 400, {"errors": ["invalid request"]}
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def vault():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Transit)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    (HOME / "vault.token").write_text(f"{Transit.TOKEN}\n")
    used, unused = Written("at-rest-used"), Written("at-rest-unused", new_account("unused"))
    unused.put_some([UNSTATED])
    place = f'address = "http://127.0.0.1:{server.server_port}", mount = "cells", key = "root", token_file = "vault.token"'
    equal(rotate(f"vault = {{ {place} }}"), "vault cells/root")
    crash()
    # Vault has seen the keys of the accounts, and no file has them.
    keys = {name: base64.b64decode(text)[:32] for name, text in Transit.plain_texts.items()}
    equal({file for files in search(keys).values() for file in files}, set(), "the files with keys of accounts")

    # Nodes start without Vault, and have no key in memory then.
    Transit.is_sealed = True
    start()
    until("the jobs tell why", lambda: "Vault is sealed" in command("cell", "jobs", CELL))
    Transit.is_sealed = False
    used.put_some([UNSTATED, sse_c()])
    used.read_all()
    # Each node must have used the key. The router would send small writes to the leader alone.
    for node in ask("cell", "show", CELL)["nodes"]:
        direct = connect("s3", endpoint=f"http://{node['s3']}")
        direct.put_object(Bucket=used.bucket.name, Key="warm", Body=b"body")

    Transit.is_sealed = True
    equal([refusal(unused.read_all), refusal(unused.put, "new", b"body", UNSTATED)], [(503, "SlowDown")] * 2)
    used.put_some([SSE_S3])
    used.read_all()
    equal(unused.bucket.s3.list_objects_v2(Bucket=unused.bucket.name)["KeyCount"], len(unused.objects))
    Transit.is_sealed = False
    unused.put("new", b"body", UNSTATED)
    unused.read_all()

    # The cell can leave Vault again.
    rotate(new_key()[1])
    Transit.is_sealed = True
    crash()
    start()
    used.read_all()
    unused.read_all()


# A case that fails may leave the nodes down.
start()
globals()[CASE]()
