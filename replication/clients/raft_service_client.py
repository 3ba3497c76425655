"""Calls a service that is built with raft-service, exactly once through any failover.

Install this file with pip, or copy it into your project. It needs Python 3.9, and only the standard library.

    client = Client(["http://localhost:8081", "http://localhost:8082", "http://localhost:8083"])
    receipt = client.propose({"Book": {"item": "seat", "customer": "Ada"}})
    stock = client.query({"Stock": {"item": "seat"}})
    for stock in client.watch({"Stock": {"item": "seat"}}):
        print(stock)
"""

# SPDX-License-Identifier: MIT OR Apache-2.0

import contextlib
import http.client
import json
import math
import os
import random
import re
import selectors
import socket
import ssl
import threading
import time
import urllib.parse
import uuid
from collections.abc import Iterable, Iterator
from concurrent import futures
from typing import Any, NamedTuple, Optional, Union

# All times are in seconds.
_CONNECT_TIMEOUT = 3
# A working server responds within 5 s, if only with 503, unless it is working through a backlog.
_RESPONSE_TIMEOUT = 6
_MAX_RESPONSE_TIMEOUT = 16
# The longest pause within a response. On a congested link, TCP may need seconds to replace a lost packet.
_STALL_TIMEOUT = 10
_MIN_BYTES_PER_SECOND = 16 * 1024
# A larger body waits for "100 Continue", but only for so long, because a proxy may never send that.
_MAX_UNANNOUNCED_BYTES = 64 * 1024
_CONTINUE_TIMEOUT = 1
# Many load balancers close a connection after 60 s. A request that crosses their close would be ambiguous.
_MAX_IDLE_TIME = 50
# For how long a server holds a watch.
_WAIT = 10
# For how long after a failure the client ignores that a server leads. It may be reachable only for its peers.
_DISTRUST = 10
# For how long the client counts on from one reading of the cluster's time.
_MAX_CLOCK_AGE = 10
_TRANSIENT_STATUSES = {408, 429, 502, 503, 504}


class Failed(Exception):
    """The call has no result. A command was not applied, unless a proxy has repeated the request by itself.

    `status` and `code` are those of the last error, such as 400 and "refused". The code is None unless the
    service itself responded.
    """

    def __init__(self, message: str, status: Optional[int] = None, code: Optional[str] = None):
        super().__init__(message)
        self.status = status
        self.code = code


class Unknown(Exception):
    """The command may have been applied, or may be applied later. Continue with `propose(command, error.id)`.

    `status` and `code` are as in `Failed`. After "expired", "response_lost", "invalid_response" or "reused", only a
    query can show what has happened.
    """

    def __init__(
        self, message: str, id: Optional[str] = None, status: Optional[int] = None, code: Optional[str] = None
    ):
        super().__init__(message)
        self.id = id
        self.status = status
        self.code = code


class Client:
    """A client for the servers at `urls`. Threads may share it.

    `token` is a bearer token. A call gives up after `timeout` seconds, which may be `math.inf`. Pass an `ssl_context`
    if the system does not trust the servers' certificate.
    """

    def __init__(
        self,
        urls: Iterable[str],
        token: Optional[str] = None,
        timeout: float = 30,
        ssl_context: Optional[ssl.SSLContext] = None,
    ):
        if token is not None and not _is_visible_ascii(token):
            raise ValueError("a token must consist of visible ASCII characters, without spaces or line breaks")
        if not timeout > 0:
            raise ValueError("the timeout must be positive")
        self._servers = [_Server(url, token, ssl_context) for url in urls]
        if not self._servers:
            raise ValueError("a client needs at least one url")
        self._timeout = timeout
        self._preferred: Optional[_Server] = None
        self._clock: Optional[_ClockReading] = None
        self._next_close: futures.Future[None] = futures.Future()

    def propose(self, command: Any, id: Union[str, uuid.UUID, None] = None) -> Any:
        """Applies a command exactly once, and returns its response. Raises `Failed` or `Unknown`.

        Pass the `id` from `Unknown` or from `new_id` to continue an earlier call, also in another process.
        """
        body = _encode(command)
        deadline = self._deadline()
        is_continued = id is not None
        id = str(id) if is_continued else self._new_id(deadline)
        if not _is_uuid7(id):
            raise ValueError(f"{id!r} is not an id from new_id() or Unknown")
        reply = self._retry(_Request("/v1/command", body, id=id), deadline)
        error = reply.error
        if error is None:
            return reply.value
        if reply.had_no_effect and not is_continued:
            raise error
        raise Unknown(f"the command {id} may have been applied: {error}", id, error.status, error.code)

    def query(self, query: Any) -> Any:
        """Returns an answer that reflects every command that was answered before. Raises `Failed`."""
        return self._read(_Request("/v1/query", _encode(query)), self._deadline()).value

    def watch(self, query: Any) -> "Watch":
        """Returns a `Watch`, which yields the current answer, and then each different one.

        It may skip answers, but never goes backwards. It raises `Failed` if the query is refused, or if no server
        answers within the client's `timeout`.
        """
        closed: futures.Future[None] = futures.Future()
        request = _Request("/v1/query", _encode(query), stops=(closed, self._next_close))
        return Watch(self._answers(request), closed)

    def new_id(self) -> str:
        """Returns an id for `propose`. Store it first if a restart of your program must not repeat the command."""
        return self._new_id(self._deadline())

    def close(self) -> None:
        """Ends the current watches, and closes the idle connections. Commands and queries continue."""
        closed = self._next_close
        self._next_close = futures.Future()
        _complete(closed)
        for server in self._servers:
            server.close()

    def _deadline(self):
        return time.monotonic() + self._timeout

    def _new_id(self, deadline):
        clock = self._clock
        now = clock.estimate() if clock else None
        if now is not None:
            return _uuid7(now)
        id = self._read(_Request("/v1/ids", b""), deadline).value
        if not _is_uuid7(id):
            raise Failed(f"the server sent {id!r} instead of an id")
        self._clock = _ClockReading(uuid.UUID(id).int >> 80)
        return id

    def _answers(self, query):
        with contextlib.suppress(_Stopped):
            reply = self._read(query, self._deadline())
            while reply.digest:
                yield reply.value
                reply = self._await_change(query, reply.digest)
            raise Failed("the answer has no valid ETag; a proxy may have removed it")

    def _await_change(self, query, digest):
        long_poll = query._replace(path=f"/v1/query?unless={digest}&wait={_WAIT}", is_long_poll=True)
        timeout = _WAIT + _RESPONSE_TIMEOUT
        pauses = _pauses(5)
        while True:
            deadline = self._deadline() + timeout + query.upload_time()
            reply = self._attempt(self._ranked_servers()[0], long_poll, timeout, deadline)
            if reply.error is None:
                pauses = _pauses(5)
            else:
                # A plain query finds a working server, or reports why there is none.
                query.sleep(next(pauses))
                reply = self._read(query, self._deadline())
            if not reply.is_unchanged and reply.digest != digest:
                return reply

    def _read(self, request, deadline):
        reply = self._retry(request, deadline)
        if reply.error is not None:
            raise reply.error
        return reply

    def _retry(self, request, deadline):
        """Tries all servers in rounds, until a reply is final or the deadline passes.

        In the result, `had_no_effect` covers all attempts, because a refusal says nothing about an earlier one.
        """
        timeout = _RESPONSE_TIMEOUT
        had_no_effect = True
        error = None
        for pause in _pauses(0.25):
            trusts_no_server = True
            for server in self._ranked_servers():
                if time.monotonic() >= deadline:
                    error = error or Failed("the time ended before the first attempt")
                    return _Reply(error=error, had_no_effect=had_no_effect)
                reply = self._attempt(server, request, timeout, deadline)
                had_no_effect = had_no_effect and reply.had_no_effect
                if not reply.is_transient:
                    return reply._replace(had_no_effect=had_no_effect)
                trusts_no_server = trusts_no_server and reply.is_untrusted
                # If the deadline cut this attempt short, the error of an earlier one is more informative.
                if error is None or time.monotonic() < deadline:
                    error = reply.error
                # Repeating a slow request as often as before would add to the load that made it slow.
                if reply.has_timed_out:
                    timeout = min(2 * timeout, _MAX_RESPONSE_TIMEOUT)
            if trusts_no_server:
                return _Reply(error=error, had_no_effect=had_no_effect)
            request.sleep(min(pause, deadline - time.monotonic()))

    def _ranked_servers(self):
        return sorted(self._servers, key=lambda server: (server is not self._preferred, server.last_failure))

    def _attempt(self, server, request, timeout, deadline):
        """Sends a request to one server, and learns the time and the leader from its reply."""
        reply = _Attempt(server, request, timeout + request.upload_time()).run(deadline)
        if reply.has_timed_out:
            # A firewall may have forgotten all connections to this server, and each would cost another timeout.
            server.close()
        if reply.error is None:
            self._clock = reply.clock or self._clock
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


class Watch:
    """An iterator over the answers to a query. `Client.watch` creates it."""

    def __init__(self, answers: Iterator[Any], closed: futures.Future[None]):
        self._answers = answers
        self._closed = closed

    def __iter__(self) -> "Watch":
        return self

    def __next__(self) -> Any:
        return next(self._answers)

    def close(self) -> None:
        """Ends the iteration without an error, even while another thread waits for the next answer."""
        _complete(self._closed)


class _Stopped(Exception):
    """The watch or its client was closed."""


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


class _Request(NamedTuple):
    path: str
    body: bytes
    id: Optional[str] = None
    is_long_poll: bool = False
    # The request ends with `_Stopped` once one of these futures completes.
    stops: tuple = ()

    def upload_time(self):
        return len(self.body) / _MIN_BYTES_PER_SECOND

    def raise_if_stopped(self):
        if any(stop.done() for stop in self.stops):
            raise _Stopped

    def wait(self, future, seconds):
        # An infinite timeout would overflow.
        seconds = min(seconds, 24 * 3600)
        futures.wait([future, *self.stops], seconds, futures.FIRST_COMPLETED)
        self.raise_if_stopped()

    def sleep(self, seconds):
        self.wait(futures.Future(), seconds)


class _Reply(NamedTuple):
    """The result of one attempt."""

    value: Any = None
    is_unchanged: bool = False
    digest: Optional[str] = None
    leader: str = ""
    clock: Optional[_ClockReading] = None
    error: Optional[Failed] = None
    is_transient: bool = False
    is_untrusted: bool = False
    has_timed_out: bool = False
    had_no_effect: bool = False


class _Attempt:
    """Sends a request to one server, at most once.

    It runs on its own thread, so that the caller can abandon it at any time. The timeout of a socket could not replace
    that: it starts again with each byte, and does not cover the lookup of a name.
    """

    def __init__(self, server, request, timeout):
        self._server = server
        self._request = request
        self._timeout = timeout
        # Guards the fields below, so that an attempt never begins to send after the caller was told that it did not.
        self._lock = threading.Lock()
        self._is_abandoned = False
        self._may_be_sent = False
        self._duplicate_socket = None

    def run(self, deadline):
        self._request.raise_if_stopped()
        reply = futures.Future()
        thread = threading.Thread(target=self._work, args=(reply,), name="raft-service-client", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # The process cannot start a thread.
            return self._failure(error)
        try:
            self._request.wait(reply, deadline - time.monotonic())
        finally:
            is_finished = reply.done()
            self._abandon()
        if is_finished:
            return reply.result()
        return self._failure(socket.timeout("timed out"))

    def _abandon(self):
        with self._lock:
            self._is_abandoned = True
            if self._duplicate_socket is not None:
                # This fails if the connection already broke.
                with contextlib.suppress(OSError):
                    self._duplicate_socket.shutdown(socket.SHUT_RDWR)

    def _work(self, reply):
        try:
            reply.set_result(self._exchange())
        except Exception as error:
            # Whatever went wrong, the caller must learn whether the request may have arrived.
            reply.set_result(self._failure(error))

    def _exchange(self):
        connection = self._server.connection()
        is_reusable = False
        try:
            with self._interruptible(connection), self._send(connection) as response:
                response.begin()
                clock = _clock(response.getheader("Raft-Time", ""))
                connection.settimeout(max(self._timeout, _STALL_TIMEOUT))
                body = response.read()
            # A response of 1xx is not the last one, and after an error the server may still expect a large body.
            is_small = len(self._request.body) <= _MAX_UNANNOUNCED_BYTES
            is_in_step = response.status in (200, 204) or (response.status >= 400 and is_small)
            is_reusable = is_in_step and not response.will_close and not self._is_abandoned
        finally:
            if is_reusable:
                self._server.keep(connection)
            else:
                connection.close()
        return _parse(self._server.url, self._request, response, body)._replace(clock=clock)

    @contextlib.contextmanager
    def _interruptible(self, connection):
        """Lets `_abandon` shut the connection down. It uses a duplicate, because a TLS socket is not thread-safe."""
        with socket.fromfd(connection.fileno(), connection.family, connection.type) as duplicate:
            with self._lock:
                if self._is_abandoned:
                    raise ConnectionAbortedError
                self._may_be_sent = True
                self._duplicate_socket = duplicate
            try:
                yield
            finally:
                with self._lock:
                    self._duplicate_socket = None

    def _send(self, connection):
        """Sends the request, and returns its unread response."""
        body = self._request.body
        head = self._server.head(self._request)
        connection.settimeout(self._timeout)
        if len(body) <= _MAX_UNANNOUNCED_BYTES:
            connection.sendall(head + b"\r\n" + body)
            return http.client.HTTPResponse(connection)

        # A server that refuses a request by its head closes the connection. An upload would fail, and miss the reason.
        connection.sendall(head + b"Expect: 100-continue\r\n\r\n")
        connection.settimeout(_CONTINUE_TIMEOUT)
        response = http.client.HTTPResponse(connection)
        try:
            is_refused = not response.fp.peek().startswith(b"HTTP/1.1 100")
        except socket.timeout:
            is_refused = False
            # A file cannot be read again after a timeout.
            response.close()
            response = http.client.HTTPResponse(connection)
        connection.settimeout(self._timeout)
        if not is_refused:
            connection.sendall(body)
        return response

    def _failure(self, error):
        return _Reply(
            error=Failed(f"{self._server.url}: {error!r}"),
            is_transient=True,
            is_untrusted=isinstance(error, ssl.SSLCertVerificationError),
            has_timed_out=self._may_be_sent and isinstance(error, socket.timeout),
            had_no_effect=not self._may_be_sent,
        )


class _Server:
    """One url, with its idle connections."""

    def __init__(self, url, token, ssl_context):
        self.url = url.rstrip("/")
        self.last_failure = -math.inf
        self._parts = urllib.parse.urlsplit(self.url)
        if not (_is_visible_ascii(url) and re.fullmatch(r"https?://[^@?#]+", url) and self._parts.hostname):
            raise ValueError(f"{url!r} is not a url such as https://example.com:8080")
        is_https = self._parts.scheme == "https"
        port = self._parts.port
        if port is None:
            port = 443 if is_https else 80
        self._address = (self._parts.hostname, port)
        self._ssl_context = (ssl_context or ssl.create_default_context()) if is_https else None
        self._token = token
        self._idle = []

    def head(self, request):
        """Returns the head of a request, without the empty line that ends it."""
        lines = [
            f"POST {self._parts.path}{request.path} HTTP/1.1",
            f"Host: {self._parts.netloc}",
            "Accept-Encoding: identity",
            "Content-Type: application/json",
            f"Content-Length: {len(request.body)}",
        ]
        if self._token is not None:
            lines.append(f"Authorization: Bearer {self._token}")
        if request.id is not None:
            lines.append(f"Idempotency-Key: {request.id}")
        return "".join(f"{line}\r\n" for line in lines).encode()

    def connection(self):
        return self._idle_connection() or self._connect()

    def keep(self, connection):
        self._idle.append((os.getpid(), time.monotonic(), connection))

    def close(self):
        while connection := self._idle_connection():
            connection.close()

    def _idle_connection(self):
        while True:
            try:
                process, last_used, connection = self._idle.pop()
            except IndexError:
                return None
            is_recent = time.monotonic() - last_used < _MAX_IDLE_TIME
            # After a fork, the parent and the child would read each other's responses.
            if process == os.getpid() and is_recent and not _is_closed_by_peer(connection):
                return connection
            connection.close()

    def _connect(self):
        connection = socket.create_connection(self._address, _CONNECT_TIMEOUT)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._ssl_context is None:
            return connection
        return self._ssl_context.wrap_socket(connection, server_hostname=self._parts.hostname)


def _parse(url, request, response, body):
    """Interprets a response. It counts as lost unless it looks like a response from the service."""
    status = response.status
    media_type = response.headers.get_content_type()
    leader = response.getheader("Raft-Leader", "")
    if status == 204 and request.is_long_poll:
        return _Reply(is_unchanged=True, leader=leader)
    if status == 200 and media_type == "application/json" and body:
        try:
            value = json.loads(body.decode())
        except (ValueError, RecursionError) as error:
            return _Reply(error=Failed(f"{url}: cannot decode the result: {error}"))
        return _Reply(value=value, digest=_digest(response.getheader("ETag", "")), leader=leader)
    problem = _problem(body) if media_type == "application/problem+json" else None
    if problem is None:
        error = Failed(f"{url}: a response with the status {status} is not from the service", status)
        return _Reply(error=error, is_transient=True)
    return _Reply(
        error=Failed(f"{url}: {status} {problem['detail']}", status, problem["code"]),
        # An id that is ahead of the cluster becomes valid once the cluster catches up.
        is_transient=status in _TRANSIENT_STATUSES or problem["code"] == "wrong_clock",
        had_no_effect=problem.get("this_attempt_applied") == "no",
    )


def _problem(body):
    """Returns an error of the service, or None. A proxy may use RFC 9457 too, with other fields."""
    try:
        problem = json.loads(body)
        is_valid = isinstance(problem["code"], str) and isinstance(problem["detail"], str)
    except (ValueError, LookupError, TypeError):
        return None
    return problem if is_valid else None


def _clock(header):
    """Reads `Raft-Time`, unless no id can hold it. Without a reading, the client asks `/v1/ids` for the time."""
    if re.fullmatch(r"[0-9]{1,15}", header) and int(header) < 2**48:
        return _ClockReading(int(header))
    return None


def _digest(etag):
    """Returns the digits of an ETag, or None. A proxy that compresses the answer adds `W/` or `-gzip`."""
    digits = etag.removeprefix("W/").strip('"').partition("-")[0]
    return digits if re.fullmatch(r"[0-9a-fA-F]{1,256}", digits) else None


def _encode(value):
    """Encodes a command or a query. Raises `ValueError` or `TypeError` if JSON cannot express it."""
    text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
    _check_keys(value)
    # This refuses surrogates.
    return text.encode()


def _check_keys(value):
    """Refuses the keys that JSON would confuse with others. The service reads "1" as an integer where it expects one."""
    if isinstance(value, dict):
        for key, field in value.items():
            if not isinstance(key, (str, int)):
                raise TypeError(f"a key must be a string or an integer, not {key!r}")
            if isinstance(key, int) and json.dumps(key) in value:
                raise ValueError(f"the key {key!r} also occurs as a string")
            _check_keys(field)
    elif isinstance(value, (list, tuple)):
        for element in value:
            _check_keys(element)


def _complete(future):
    # Closing twice does no harm.
    with contextlib.suppress(futures.InvalidStateError):
        future.set_result(None)


def _is_closed_by_peer(idle_socket):
    with selectors.DefaultSelector() as selector:
        selector.register(idle_socket, selectors.EVENT_READ)
        return bool(selector.select(0))


def _is_visible_ascii(text):
    return re.fullmatch(r"[!-~]+", text) is not None


def _is_uuid7(value):
    pattern = r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}"
    return isinstance(value, str) and re.fullmatch(pattern, value.lower()) is not None


def _uuid7(milliseconds):
    """Returns a UUID of version 7 (RFC 9562, section 5.7)."""
    bits = bytearray((milliseconds % 2**48).to_bytes(6, "big") + os.urandom(10))
    bits[6] = 0x70 | bits[6] & 0x0F
    bits[8] = 0x80 | bits[8] & 0x3F
    return str(uuid.UUID(bytes=bytes(bits)))


def _pauses(longest):
    """Yields growing pauses. They are partly random, so that clients that fail together do not return together."""
    pause = 0.01
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)
