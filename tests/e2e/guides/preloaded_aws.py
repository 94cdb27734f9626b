"""Runs the real aws-cli without the second of CPU time that it needs to load its modules and service models.

    preloaded_aws.py serve            loads them, continues in the background, and prints its process ID
    preloaded_aws.py run ARGUMENT...  runs `aws` in a fork of that process

Each fork gets the caller's streams, directory, umask and environment, and reads its configuration itself.
"""

import gc
import marshal
import os
import socket
import sys

# An abstract socket is private to the network namespace of the guide.
ADDRESS = "\0preloaded-aws"
REQUEST_BYTES_MAX = 1 << 20
STREAMS = [0, 1, 2]


def run(arguments):
    request = marshal.dumps((arguments, dict(os.environ), os.getcwd(), os.umask(0)))
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(ADDRESS)
        socket.send_fds(connection, [request], STREAMS)
        status = connection.recv(1)
    sys.exit(status[0] if status else "aws-cli crashed")


def adopt_caller(connection):
    request, descriptors, _, _ = socket.recv_fds(connection, REQUEST_BYTES_MAX, len(STREAMS))
    for descriptor, stream in zip(descriptors, STREAMS, strict=True):
        os.dup2(descriptor, stream)

    sys.argv[1:], environment, directory, umask = marshal.loads(request)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    os.umask(umask)


def serve():
    # Garbage collection would make each fork copy the whole heap.
    gc.disable()
    from socketserver import ForkingMixIn, UnixStreamServer

    from awscli.clidriver import create_clidriver

    models = create_clidriver().session.get_component("data_loader")
    models.load_data_with_path("endpoints")
    for kind in ("service-2", "paginators-1", "waiters-2", "endpoint-rule-set-1"):
        models.list_available_services(kind)
        models.list_available_services(type_name=kind)

    class Server(ForkingMixIn, UnixStreamServer):
        socket_type = socket.SOCK_SEQPACKET

        def finish_request(self, connection, _address):
            adopt_caller(connection)
            driver = create_clidriver()
            driver.session.register_component("data_loader", models)
            try:
                status = driver.main()
            except SystemExit as request:
                status = request.code
            sys.stdout.flush()
            sys.stderr.flush()
            connection.send(bytes([status or 0]))

    server = Server(ADDRESS, None)
    if pid := os.fork():
        print(pid, flush=True)
        os._exit(0)
    # The shell reads standard output until it is closed.
    os.dup2(2, 1)
    server.serve_forever()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve()
    else:
        run(sys.argv[2:])
