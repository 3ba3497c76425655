"""Tests the client of HTTP.md, which is the module `client`. The argument is the url of a booking service."""

import http.server, sys, threading, urllib.request, uuid

from client import Client, Failed, Unknown

SERVER = sys.argv[1]
DEAD = "http://127.0.0.1:1"


class Proxy(http.server.BaseHTTPRequestHandler):
    """Forwards each request. For a command, it sends the next of the `replies` instead of the response."""

    replies = []

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = urllib.request.Request(SERVER + self.path, body, dict(self.headers))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        reply = b"HTTP/1.0 200 OK\r\n\r\n" + opener.open(request).read()
        if self.path == "/v1/command" and self.replies:
            reply = self.replies.pop(0)
        self.wfile.write(reply)


def error_of(call):
    try:
        call()
    except (Failed, Unknown) as error:
        return error
    raise AssertionError("the call has succeeded")


proxy = http.server.HTTPServer(("127.0.0.1", 0), Proxy)
threading.Thread(target=proxy.serve_forever, daemon=True).start()
client = Client([f"http://127.0.0.1:{proxy.server_port}"])
restock = {"Restock": {"item": "table", "count": 1}}

# A command is applied once, although its responses are lost in several ways.
Proxy.replies += [
    b"",
    b"HTTP/1.0 502 Bad Gateway\r\n\r\n<html>",
    b'HTTP/1.0 504 Timeout\r\n\r\n{"message": "from a proxy"}',
    b'HTTP/1.0 200 OK\r\nContent-Length: 99\r\n\r\n{"Ok": 1}',
]
assert client.propose(restock) == {"Ok": {"Restocked": {"stock": 1}}}
assert not Proxy.replies

# A refusal after a lost response is unknown, and the id continues the call.
Proxy.replies += [b"", b'HTTP/1.0 507 Full\r\n\r\n{"code": "no_space", "detail": "", "this_attempt_applied": "no"}']
error = error_of(lambda: client.propose(restock))
assert isinstance(error, Unknown), error
assert isinstance(error_of(lambda: Client([DEAD], timeout=0).propose(restock, error.id)), Unknown)
assert client.propose(restock, error.id) == {"Ok": {"Restocked": {"stock": 2}}}
assert client.propose(restock, uuid.UUID(error.id)) == {"Ok": {"Restocked": {"stock": 2}}}

# A refusal of the only attempt is certain.
direct = Client([DEAD, SERVER])
error = error_of(lambda: direct.propose({"Restock": {"item": "", "count": 1}}))
assert isinstance(error, Failed), error
assert direct.query({"Stock": {"item": "table"}}) == {"Stock": 2}
