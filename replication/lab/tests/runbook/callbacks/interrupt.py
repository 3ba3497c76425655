"""Kills ansible-playbook as soon as one machine has completed a step that changes something.

The other machines may be anywhere in that step. If INTERRUPT_AFTER is set, only the first task whose
name contains that text counts. If INTERRUPTIONS names a folder, each step counts once: it leaves a
file there, and passes in the next run.
"""

import multiprocessing
import os
import signal
import zlib
from pathlib import Path

from ansible.plugins.callback import CallbackBase


class CallbackModule(CallbackBase):
    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "aggregate"
    CALLBACK_NAME = "interrupt"

    def v2_playbook_on_play_start(self, play):
        self.is_serial = bool(play.serial)

    def v2_runner_on_ok(self, result):
        step = result.task.name
        if "INTERRUPT_AFTER" in os.environ and os.environ["INTERRUPT_AFTER"] in step:
            kill()
        if "INTERRUPTIONS" in os.environ and result.is_changed():
            if self.is_serial:
                step += f" on {result.host.name}"
            # A file of tasks that is imported twice has other conditions each time.
            conditions = zlib.crc32(str(result.task.when).encode())
            marker = Path(os.environ["INTERRUPTIONS"], f"{step.replace('/', ' ')} {conditions}")
            if not marker.exists():
                marker.touch()
                kill()


def kill():
    for worker in multiprocessing.active_children():
        worker.kill()
    os.kill(os.getpid(), signal.SIGKILL)
