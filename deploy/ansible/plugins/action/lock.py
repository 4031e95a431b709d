"""The controller's half of the lock module, which knows whether a run is still alive."""

import os
import socket

from ansible.plugins.action import ActionBase


def has_ended(holder):
    """Reports whether holder, in the form HOST:PID, is a finished run on this controller."""
    host, _, pid = holder.rpartition(":")
    if host != socket.gethostname():
        return False
    try:
        os.kill(int(pid), 0)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False


class ActionModule(ActionBase):
    def run(self, tmp=None, task_vars=None):
        super().run(tmp, task_vars)

        # Each task runs in a child of ansible-playbook.
        args = {"owner": f"{socket.gethostname()}:{os.getppid()}"}
        result = self._execute_module(module_args=args, task_vars=task_vars)
        if has_ended(result.get("holder", "")):
            result = self._execute_module(module_args=dict(args, stale_owner=result["holder"]), task_vars=task_vars)
        return result
