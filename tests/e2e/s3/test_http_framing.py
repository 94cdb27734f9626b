"""Raw HTTP requests to the router: ambiguous framing, and `Expect: 100-continue`."""

import socket
from contextlib import suppress

import pytest
from support.fleet import DEADLINE_SECONDS

pytestmark = [pytest.mark.shared, pytest.mark.any_fleet]

# A body that must never be answered as a request of its own.
HIDDEN = "GET /hidden HTTP/1.1\r\nHost: x\r\n\r\n"
LENGTH = len(HIDDEN)
AMBIGUOUS_REQUESTS = {
    "length and chunked": f"Content-Length: {LENGTH}\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n{HIDDEN}",
    "chunked and length": f"Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n0\r\n\r\n{HIDDEN}",
    "two lengths": f"Content-Length: 0\r\nContent-Length: {LENGTH}\r\n\r\n{HIDDEN}",
    "two lengths in one header": f"Content-Length: 0, {LENGTH}\r\n\r\n{HIDDEN}",
    "signed length": f"Content-Length: +{LENGTH}\r\n\r\n{HIDDEN}",
    "folded header": f"X-A: b\r\n Content-Length: {LENGTH}\r\n\r\n{HIDDEN}",
    "folded transfer coding": f"Transfer-Encoding:\r\n chunked\r\nContent-Length: 0\r\n\r\n{HIDDEN}",
    "space before the colon": f"Content-Length : {LENGTH}\r\n\r\n{HIDDEN}",
    "unknown transfer coding": f"Transfer-Encoding: xchunked\r\n\r\n{HIDDEN}",
    "chunked is not the last coding": f"Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n{HIDDEN}",
    "zero byte in a header": f"X-A: b\0c\r\nContent-Length: 0\r\n\r\n{HIDDEN}",
    "invalid chunk size": "Transfer-Encoding: chunked\r\n\r\nzz\r\nabc\r\n0\r\n\r\n",
}


def put(fleet, headers_and_body, timeout=DEADLINE_SECONDS):
    """Returns all that the router sends until it closes the connection or pauses after a response."""
    with socket.create_connection(("127.0.0.1", fleet.port), timeout) as connection:
        connection.sendall(f"PUT /nobody-has-this/key HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers_and_body}".encode())
        received = b""
        with suppress(ConnectionResetError, TimeoutError):
            while data := connection.recv(4096):
                received += data
                connection.settimeout(0.7)
        return received.decode()


def test_requests_that_two_servers_may_read_differently_are_refused(fleet):
    for name, request in AMBIGUOUS_REQUESTS.items():
        response = put(fleet, request)

        assert response.count("HTTP/1.1 ") <= 1, name
        assert response == "" or response.startswith(("HTTP/1.1 4", "HTTP/1.1 501")), name


@pytest.mark.parametrize("length", [0, 100_000])
def test_expect_continue_is_answered_before_the_body(fleet, length):
    # A much later response could be the router's own timeout for the body.
    response = put(fleet, f"Expect: 100-continue\r\nContent-Length: {length}\r\n\r\n", timeout=5)

    assert response.startswith(("HTTP/1.1 100", "HTTP/1.1 4"))
