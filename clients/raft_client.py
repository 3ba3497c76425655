"""Calls a service that is built with raft-service, exactly once through any failover.

Copy this file into your project. It needs Python 3.9, and only the standard library.

    client = Client(["http://localhost:8081", "http://localhost:8082", "http://localhost:8083"])
    receipt = client.propose({"Book": {"item": "seat", "customer": "Ada"}})
    stock = client.query({"Stock": {"item": "seat"}})
    for stock in client.watch({"Stock": {"item": "seat"}}):
        print(stock)
"""

# SPDX-License-Identifier: MIT OR Apache-2.0

import http.client
import json
import math
import os
import random
import selectors
import socket
import time
import urllib.parse
import uuid
from typing import Any, NamedTuple, Optional

# All times are in seconds.
_CONNECT_TIMEOUT = 3
# A working server responds within 5 s, if only with 503, unless it is working through a backlog.
_RESPONSE_TIMEOUT = 6
_MIN_BYTES_PER_SECOND = 16 * 1024
# For how long a server holds a watch.
_WAIT = 10
# For how long after a failure the client ignores that a server leads. It may be reachable only for its peers.
_DISTRUST = 10
# For how long the client counts on from one reading of the cluster's time.
_MAX_CLOCK_AGE = 10
_TRANSIENT_STATUSES = {408, 429, 502, 503, 504}


class Failed(Exception):
    """The call has no result. A command was not applied, unless a proxy has repeated the request by itself.

    `status` and `code` are those of the last error, such as 400 and "refused". They are None if it had no response.
    """

    def __init__(self, message, status=None, code=None):
        super().__init__(message)
        self.status = status
        self.code = code


class Unknown(Exception):
    """The command may have been applied, or may be applied later. Continue with `propose(command, error.id)`.

    `status` and `code` are as in `Failed`. After "expired", "response_lost", "invalid_response" or "reused", only a
    query can show what has happened.
    """

    def __init__(self, message, id=None, status=None, code=None):
        super().__init__(message)
        self.id = id
        self.status = status
        self.code = code


class Client:
    """A client for the servers at `urls`. Threads may share it.

    `token` is a bearer token. A call gives up after `timeout` seconds, which may be `math.inf`. Pass an `ssl_context`
    if the system does not trust the servers' certificate.
    """

    def __init__(self, urls, token=None, timeout=30, ssl_context=None):
        self._servers = [_Server(url, ssl_context) for url in urls]
        if not self._servers:
            raise ValueError("a client needs at least one url")
        self._headers = {"Content-Type": "application/json"}
        if token is not None:
            if not (token.isascii() and token.isprintable()):
                raise ValueError("a token has only visible ASCII characters, and no line break")
            self._headers["Authorization"] = f"Bearer {token}"
        self._timeout = timeout
        self._preferred = None
        self._clock = None

    def propose(self, command, id=None):
        """Applies a command exactly once, and returns its response. Raises `Failed` or `Unknown`.

        Pass the `id` from `Unknown` or from `new_id` to continue an earlier call, also in another process.
        """
        body = _encode(command)
        deadline = self._deadline()
        # A refusal says nothing about an earlier attempt, so nothing resets this.
        may_be_applied = id is not None
        id = self._new_id(deadline) if id is None else str(uuid.UUID(str(id)))
        error = Failed("the time has ended before the first attempt")
        for reply in self._attempts("/v1/command", body, deadline, id):
            if reply.error is None:
                return reply.value
            error = reply.error
            may_be_applied |= not reply.had_no_effect
        if may_be_applied:
            raise Unknown(f"the command {id} may have been applied: {error}", id, error.status, error.code)
        raise error

    def query(self, query):
        """Returns an answer that reflects every command that was answered before. Raises `Failed`."""
        return self._read("/v1/query", _encode(query), self._deadline()).value

    def watch(self, query):
        """Yields the current answer, and then each different one. It may skip some, but never goes backwards.

        Raises `Failed` if the query is refused, or if no server has answered for the client's `timeout`.
        """
        body = _encode(query)
        reply = self._read("/v1/query", body, self._deadline())
        while True:
            yield reply.value
            reply = self._await_change(body, reply.digest)

    def new_id(self):
        """Returns an id for `propose`. Store it first if a restart of your program must not repeat the command."""
        return self._new_id(self._deadline())

    def close(self):
        """Closes the idle connections."""
        for server in self._servers:
            server.close()

    def _deadline(self):
        return time.monotonic() + self._timeout

    def _new_id(self, deadline):
        clock = self._clock
        now = clock.estimate() if clock else None
        if now is None:
            return self._read("/v1/ids", b"", deadline).value
        return _uuid7(now)

    def _await_change(self, body, digest):
        if not digest:
            raise Failed("the answer has no ETag; a proxy may have removed it")
        path = f"/v1/query?unless={digest}&wait={_WAIT}"
        pauses = _pauses(5)
        while True:
            reply = self._attempt(self._ranked_servers()[0], path, body, _WAIT + _RESPONSE_TIMEOUT)
            if reply.error is None:
                pauses = _pauses(5)
            else:
                # A plain query finds a working server, or reports why there is none.
                time.sleep(next(pauses))
                reply = self._read("/v1/query", body, self._deadline())
            if reply.status != 204 and reply.digest != digest:
                return reply

    def _read(self, path, body, deadline):
        error = Failed("the time has ended before the first attempt")
        for reply in self._attempts(path, body, deadline):
            if reply.error is None:
                return reply
            error = reply.error
        raise error

    def _attempts(self, path, body, deadline, id=None):
        """Tries all servers in rounds, and yields their replies. Ends at the deadline, or after a final reply."""
        timeout = _RESPONSE_TIMEOUT + len(body) / _MIN_BYTES_PER_SECOND
        for pause in _pauses(0.25):
            for server in self._ranked_servers():
                started = time.monotonic()
                if started >= deadline:
                    return
                reply = self._attempt(server, path, body, min(timeout, deadline - started), id)
                yield reply
                if not reply.is_transient:
                    return
                # Repeating a slow request as often as before would add to the load that made it slow.
                if time.monotonic() - started >= timeout:
                    timeout *= 2
            time.sleep(pause)

    def _ranked_servers(self):
        return sorted(self._servers, key=lambda server: (server is not self._preferred, server.last_failure))

    def _attempt(self, server, path, body, timeout, id=None):
        """Sends a request to one server, and learns the time and the leader from its reply."""
        headers = {**self._headers, "Idempotency-Key": id} if id else self._headers
        reply = server.post(path, body, headers, timeout)
        if reply.error is None:
            self._clock = reply.clock
            self._preferred = self._trusted_server(reply.leader) or server
        elif reply.error.code in ("expired", "wrong_clock"):
            self._clock = None
        elif reply.is_transient:
            server.last_failure = time.monotonic()
            if self._preferred is server:
                self._preferred = None
        return reply

    def _trusted_server(self, url):
        """Finds a url among those of the client. It never uses another one, since each request contains the token."""
        for server in self._servers:
            if server.url == url.rstrip("/") and time.monotonic() - server.last_failure >= _DISTRUST:
                return server
        return None


class _ClockReading:
    """The cluster's time in milliseconds since 1970, and when it arrived. Ids do not depend on the local time of day."""

    def __init__(self, cluster_time):
        self._cluster_time = cluster_time
        self._monotonic = time.monotonic()
        self._wall = time.time()

    def estimate(self):
        age = time.monotonic() - self._monotonic
        # Only the wall clock shows that the machine was suspended.
        clocks_agree = abs(time.time() - self._wall - age) < 0.5
        if age >= _MAX_CLOCK_AGE or not clocks_agree:
            return None
        return self._cluster_time + int(age * 1000)


class _Reply(NamedTuple):
    """The result of one attempt."""

    status: Optional[int] = None
    value: Any = None
    digest: str = ""
    leader: str = ""
    clock: Optional[_ClockReading] = None
    error: Optional[Failed] = None
    is_transient: bool = False
    had_no_effect: bool = False


class _Server:
    """One url, with its idle connections."""

    def __init__(self, url, ssl_context):
        self.url = url.rstrip("/")
        self.last_failure = -math.inf
        self._parts = urllib.parse.urlsplit(self.url)
        if self._parts.scheme not in ("http", "https") or not self._parts.hostname:
            raise ValueError(f"{url!r} is not a url such as https://example.com:8080")
        self._ssl_context = ssl_context
        self._idle = []

    def post(self, path, body, headers, timeout):
        try:
            connection = self._idle_connection() or self._connect(min(timeout, _CONNECT_TIMEOUT))
        except OSError as error:
            return _Reply(error=Failed(f"{self.url}: {error}"), is_transient=True, had_no_effect=True)
        try:
            connection.sock.settimeout(timeout)
            connection.request("POST", self._parts.path + path, body, headers)
            reply = self._parse(connection.getresponse())
        except (OSError, http.client.HTTPException, ValueError) as error:
            connection.close()
            return _Reply(error=Failed(f"{self.url}: {error!r}"), is_transient=True)
        if connection.sock is not None:
            self._idle.append((os.getpid(), connection))
        return reply

    def close(self):
        while connection := self._idle_connection():
            connection.close()

    def _idle_connection(self):
        while True:
            try:
                process, connection = self._idle.pop()
            except IndexError:
                return None
            # After a fork, the parent and the child would read each other's responses.
            if process == os.getpid() and not _is_closed_by_peer(connection.sock):
                return connection
            connection.close()

    def _connect(self, timeout):
        if self._parts.scheme == "https":
            connection = http.client.HTTPSConnection(self._parts.netloc, timeout=timeout, context=self._ssl_context)
        else:
            connection = http.client.HTTPConnection(self._parts.netloc, timeout=timeout)
        connection.connect()
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def _parse(self, response):
        cluster_time = response.getheader("Raft-Time")
        clock = _ClockReading(int(cluster_time)) if cluster_time else None
        body = response.read()
        if response.status not in (200, 204):
            return self._parse_error(response.status, body)
        return _Reply(
            status=response.status,
            value=json.loads(body) if response.status == 200 else None,
            digest=_digest(response.getheader("ETag", "")),
            leader=response.getheader("Raft-Leader", ""),
            clock=clock,
        )

    def _parse_error(self, status, body):
        try:
            problem = dict(json.loads(body))
        except (ValueError, TypeError):
            problem = {}  # This is the error page of a proxy.
        code = problem.get("code")
        return _Reply(
            status=status,
            error=Failed(f"{self.url}: {status} {problem.get('detail', '')}".rstrip(), status, code),
            # An id that is ahead of the cluster becomes valid once the cluster catches up.
            is_transient=status in _TRANSIENT_STATUSES or code == "wrong_clock",
            had_no_effect=problem.get("this_attempt_applied") == "no",
        )


def _is_closed_by_peer(idle_socket):
    with selectors.DefaultSelector() as selector:
        selector.register(idle_socket, selectors.EVENT_READ)
        return bool(selector.select(0))


def _encode(value):
    return json.dumps(value, allow_nan=False).encode()


def _digest(etag):
    """Returns the digits of an ETag. A proxy that compresses the answer adds `W/` or `-gzip`."""
    return etag.removeprefix("W/").strip('"').partition("-")[0]


def _uuid7(milliseconds):
    """Returns a UUID of version 7 (RFC 9562, section 5.7)."""
    bits = bytearray(milliseconds.to_bytes(6, "big") + os.urandom(10))
    bits[6] = 0x70 | bits[6] & 0x0F
    bits[8] = 0x80 | bits[8] & 0x3F
    return str(uuid.UUID(bytes=bytes(bits)))


def _pauses(longest):
    """Yields growing pauses. They are partly random, so that clients that fail together do not return together."""
    pause = 0.01
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)
