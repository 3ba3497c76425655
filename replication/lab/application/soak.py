"""Kills, freezes and wipes the leaders of the example `jobs`, and restores backups. Checks its feed and its webhook.

The argument is the number of rounds. Each takes about half a minute.
"""

import concurrent.futures
import http.server
import json
import math
import random
import shutil
import sys
import threading
import time

from servers import Servers, token, wait_until
from raft_service_client import Client

TEAMS = ["red", "blue"]


class Webhook(http.server.BaseHTTPRequestHandler):
    """Records notifications. It fails some before, and some after it has recorded them."""

    accepted = []

    def do_POST(self):
        change = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        fate = random.choices(["accept", "refuse", "disconnect"], [48, 1, 1])[0]
        if fate != "refuse":
            self.accepted.append((self.headers["Idempotency-Key"], change["job"]))
        if fate != "disconnect":
            self.send_response_only(200 if fate == "accept" else 500)
            self.end_headers()


class Auditor:
    """Follows the audit feed with watches."""

    def __init__(self, servers):
        self.client = Client(servers.urls, token("auditor"), timeout=math.inf)
        self.records = []

    def cursor(self):
        return self.records[-1]["cursor"] if self.records else None

    def follow(self, is_done):
        while not is_done.is_set():
            for answer in self.client.watch({"Audit": {"after": self.cursor()}}):
                assert "Gone" not in answer, "the feed has lost a cursor without a restore"
                if answer["Audit"]:
                    self.records += answer["Audit"]
                    break

    def catch_up(self):
        while page := self.client.query({"Audit": {"after": self.cursor()}})["Audit"]:
            self.records += page
        return self.records


def work(servers, team, is_done):
    """Adds jobs and finishes them. Returns the ids of those that it has finished."""
    client = Client(servers.urls, token(team), timeout=120)
    finished = []
    while not is_done.wait(0.1):
        client.propose({"Enqueue": {"team": team, "task": "work", "delay_seconds": random.choice([0, 0, 1])}})
        claim = client.propose({"Claim": {"team": team, "worker": "soak", "lease_seconds": 2}})
        if "Ok" in claim:
            job, lease = claim["Ok"]["Claimed"]["job"], claim["Ok"]["Claimed"]["lease"]
            if "Ok" in client.propose({"Finish": {"team": team, "job": job, "lease": lease, "result": "ok"}}):
                finished.append(job)
    return finished


def inject_faults(servers):
    for fault in random.sample(["kill", "freeze", "wipe", "backup"], 4):
        time.sleep(2)
        leader = servers.leader()
        if fault == "backup":
            (servers.folder / "backup").unlink(missing_ok=True)
            servers.raftctl(leader, "backup", "backup")
        elif fault == "freeze":
            servers.freeze(leader, seconds=8)
        else:
            servers.kill(leader)
            if fault == "wipe":
                shutil.rmtree(servers.folder / str(leader))
            time.sleep(1)
            servers.start(leader)
    time.sleep(2)


def run_load(servers, auditor):
    """Returns the ids of the finished jobs."""
    is_done = threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as threads:
        reader = threads.submit(auditor.follow, is_done)
        workers = [threads.submit(work, servers, team, is_done) for team in TEAMS]
        try:
            inject_faults(servers)
        finally:
            is_done.set()
            # This ends the auditor's last watch.
            Client(servers.urls, token("red")).propose({"Enqueue": {"team": "red", "task": "", "delay_seconds": 0}})
    reader.result()
    return {job for worker in workers for job in worker.result()}


def check_feed(servers, auditor, finished):
    seen = auditor.catch_up()
    stored = Auditor(servers).catch_up()
    # A lease may have ended between the two reads.
    assert seen == stored[: len(seen)], "the reader has missed, repeated or reordered an event"
    done = [record["change"]["job"]["id"] for record in seen if record["change"]["job"]["status"]["is"] == "done"]
    assert len(done) == len(set(done)) and finished <= set(done), "the feed lacks or repeats a finished job"


def check_webhook(finished, first_notification):
    def notifications():
        return Webhook.accepted[first_notification:]

    wait_until("the notifications", lambda: finished <= {job["id"] for _, job in notifications()})
    keys = {}
    for key, job in notifications():
        assert keys.setdefault(job["id"], key) == key, "a notification was repeated with another key"
    jobs = {}
    for key, job in Webhook.accepted:
        assert jobs.setdefault(key, job) == job, "a key has named two events"
    return len(notifications()) - len(keys)


def restore(servers):
    servers.kill(*servers.pids)
    for pid in servers.pids:
        shutil.rmtree(servers.folder / str(pid))
    first_notification = len(Webhook.accepted)
    servers.raftctl(1, "restore", "backup", "--config", "config.json", "--pid", "1", "--allow-replay")
    servers.start(*servers.pids)
    return first_notification


def main(rounds):
    webhook = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    options = ["--webhook", f"http://127.0.0.1:{webhook.server_port}/"]
    with Servers("jobs", 3, callers=[*TEAMS, "auditor"], options=options) as servers:
        first_notification = 0
        for number in range(1, rounds + 1):
            auditor = Auditor(servers)
            finished = run_load(servers, auditor)
            assert finished, "no job was finished"
            check_feed(servers, auditor, finished)
            repeated = check_webhook(finished, first_notification)
            first_notification = restore(servers)
            answer = auditor.client.query({"Audit": {"after": auditor.cursor()}})
            assert "Gone" in answer, "the reader does not learn that the restore has undone events"
            print(f"round {number}: {len(finished)} jobs, {len(auditor.records)} events, {repeated} repeated notifications")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 10)
