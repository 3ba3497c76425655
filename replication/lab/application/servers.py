"""Runs the examples of raft-service on loopback, for the experiments in this folder."""

import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

REPLICATION = pathlib.Path(__file__).resolve().parents[2]
PROGRAMS = pathlib.Path(os.environ.get("PROGRAMS", REPLICATION.parent / "target/debug")).resolve()
BOUND = 60

sys.path.insert(0, str(REPLICATION / "clients"))
os.environ["no_proxy"] = "*"


def token(name):
    return f"the-secret-token-of-{name}"


def wait_until(what, condition):
    """Returns the first true result of the condition."""
    deadline = time.monotonic() + BOUND
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)
    return result


class Servers:
    """A cluster in a temporary folder. If there are `callers`, each has a token with its name."""

    def __init__(self, example, count=1, callers=(), options=()):
        self._folder = tempfile.TemporaryDirectory()
        self.folder = pathlib.Path(self._folder.name)
        self.pids = range(1, count + 1)
        self.urls = [f"http://127.0.0.1:{port}" for port in _free_ports(count)]
        self._processes = {}
        self._command = [PROGRAMS / "examples" / example, "--config", "config.json", *options]
        config = {"object": {"total": count, "Servers": [self._entry(pid) for pid in self.pids]}}
        (self.folder / "config.json").write_text(json.dumps(config))
        if callers:
            (self.folder / "tokens").write_text("".join(f"{token(name)} name={name}\n" for name in callers))
            self._command += ["--tokens", "tokens"]

    def __enter__(self):
        try:
            self.start(*self.pids)
        except BaseException:
            self.kill(*self._processes)
            raise
        return self

    def __exit__(self, *error):
        self.kill(*self._processes)
        self._folder.cleanup()

    def start(self, *pids):
        for pid in pids:
            with open(self.folder / f"{pid}.log", "a") as log:
                command = [*self._command, "--pid", str(pid)]
                self._processes[pid] = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        self.await_ready()

    def kill(self, *pids):
        for pid in pids:
            self._processes[pid].kill()
            self._processes[pid].wait()

    def freeze(self, pid, seconds):
        self._processes[pid].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self._processes[pid].send_signal(signal.SIGCONT)
        self.await_ready()

    def await_ready(self):
        wait_until("ready servers", lambda: all(_ask_ready(url) is not None for url in self.urls))

    def leader(self):
        url = wait_until("a leader", lambda: (_ask_ready(self.urls[0]) or {}).get("Raft-Leader"))
        return self.urls.index(url) + 1

    def log(self, pid):
        return (self.folder / f"{pid}.log").read_text()

    def raftctl(self, pid, *arguments):
        command = [PROGRAMS / "raftctl", "-d", str(pid), *arguments]
        subprocess.run(command, cwd=self.folder, check=True, stdout=subprocess.DEVNULL)

    def _entry(self, pid):
        url = self.urls[pid - 1]
        info = {"clients": url.removeprefix("http://"), "public_url": url, "folder": str(self.folder / str(pid))}
        return {"mypid": pid, "url": f"ipc://{self.folder}/{pid}.socket", "info": info}


def _ask_ready(url):
    """Returns the headers of a server that is ready."""
    try:
        with urllib.request.urlopen(url + "/ready", timeout=5) as response:
            return response.headers
    except OSError:
        return None


def _free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports
