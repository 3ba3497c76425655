"""Prints why a server could not serve at its addresses on this machine, or nothing if it could.

The arguments are the service's user, and each address as HOST:PORT.
"""

import errno
import ipaddress
import pathlib
import pwd
import socket
import struct
import sys

TCP_LISTEN = "0A"


def find_problem(address, service_uid):
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    try:
        # The server takes the first result too.
        family, _, _, _, resolved = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    except socket.gaierror:
        # The release reports this when it checks its files.
        return None

    ip = ipaddress.ip_address(resolved[0])
    if ip.is_loopback and host not in ("localhost", str(ip)):
        return (
            f"No other machine could connect to {address}, because {host} is {ip} on this machine. "
            f"Correct its /etc/hosts, or set an address such as 0.0.0.0:{port} in the server's `info`."
        )

    listeners = list(listeners_at(resolved[1]))
    if (ip, service_uid) in listeners:
        return None
    try:
        with socket.socket(family) as attempt:
            attempt.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            attempt.bind(resolved)
    except OSError as error:
        # A server that moves to or from 0.0.0.0 is in its own way, but only until it stops.
        if error.errno == errno.EADDRINUSE and all(uid == service_uid for _, uid in listeners):
            return None
        return f"The server cannot listen at {address}: {error.strerror}. Check client_port and the server's `info`."
    return None


def listeners_at(port):
    """Yields the IP address and the owner of each socket that listens at a port."""
    for table in pathlib.Path("/proc/net").glob("tcp*"):
        for line in table.read_text().splitlines()[1:]:
            _, local, _, state, _, _, _, uid, *_ = line.split()
            hex_ip, hex_port = local.split(":")
            if state == TCP_LISTEN and int(hex_port, 16) == port:
                yield parse_ip(hex_ip), int(uid)


def parse_ip(text):
    """Linux prints an address as 32-bit numbers, which it reads in the machine's byte order."""
    words = struct.iter_unpack(">I", bytes.fromhex(text))
    return ipaddress.ip_address(b"".join(struct.pack("=I", *word) for word in words))


def main(user, *addresses):
    try:
        service_uid = pwd.getpwnam(user).pw_uid
    except KeyError:
        # A new machine has no such user yet.
        service_uid = None
    for address in addresses:
        problem = find_problem(address, service_uid)
        if problem:
            print(problem)


main(*sys.argv[1:])
