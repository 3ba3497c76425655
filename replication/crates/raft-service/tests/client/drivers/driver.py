"""Makes the calls that `drivers.rs` writes to stdin, and prints their results."""

import json
import math
import sys
import threading
import time

from raft_service_client import Client, Failed, Unknown

# The local clock is an hour ahead.
correct_time = time.time
time.time = lambda: correct_time() + 3600


def create(settings):
    global client, answers
    timeout = math.inf if settings["seconds"] is None else settings["seconds"]
    client = Client(settings["urls"], token=settings.get("token"), timeout=timeout)
    answers = client.watch(settings["watch"])


calls = {
    "create": create,
    "propose": lambda command, id=None: client.propose(command, id),
    "propose_answer": lambda query: client.propose(client.query(query)),
    "propose_expression": lambda source: client.propose(eval(source)),
    "query": lambda query: client.query(query),
    "new_id": lambda: client.new_id(),
    "next": lambda: next(answers, "ended"),
}
interruptions = {"close_watch": lambda: answers.close(), "close_client": lambda: client.close()}


def call(name, arguments):
    try:
        result = calls[name](*arguments)
    except Failed as error:
        result = {"Failed": error.code}
    except Unknown as error:
        result = {"Unknown": error.code, "id": error.id}
    except (TypeError, ValueError):
        result = "invalid argument"
    print("result:", json.dumps(result), flush=True)


for line in sys.stdin:
    name, *arguments = json.loads(line)
    if name in interruptions:
        interruptions[name]()
    else:
        threading.Thread(target=call, args=(name, arguments)).start()
