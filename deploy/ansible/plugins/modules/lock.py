#!/usr/bin/python

DOCUMENTATION = """
module: lock
short_description: Keep two playbook runs from working on a host at once
description:
  - Records the run in C(/run/mailraft-deploy.lock). Delete that file to release the lock.
  - Then waits for any commands that an interrupted run has left behind.
  - The action plugin of the same name supplies both options.
author: mailraft maintainers
options:
  owner: {description: This run's controller and process ID., type: str}
  stale_owner: {description: A run that is known to have ended., type: str}
"""

import fcntl
import glob
import time

from ansible.module_utils.basic import AnsibleModule

PATH = "/run/mailraft-deploy.lock"
MARKER = b"MAILRAFT_DEPLOY=1"  # in the environment of every task except this one
WAIT_SECONDS = 600


def list_leftovers():
    pids = []
    for path in glob.glob("/proc/[0-9]*/environ"):
        try:
            with open(path, "rb") as file:
                if MARKER in file.read().split(b"\0"):
                    pids.append(path.split("/")[2])
        except OSError:
            pass  # the process has exited
    return pids


def main():
    module = AnsibleModule({"owner": {}, "stale_owner": {}})

    with open(PATH, "a+", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        holder = file.read()
        if holder not in ("", module.params["owner"], module.params["stale_owner"]):
            module.fail_json(f"Another run ({holder}) is using this host. If it has ended, delete {PATH} on each host.", holder=holder)
        file.truncate(0)
        file.write(module.params["owner"])

    deadline = time.monotonic() + WAIT_SECONDS
    while pids := list_leftovers():
        if time.monotonic() > deadline:
            module.fail_json(f"Processes from an interrupted run are still working: {' '.join(pids)}. Try again once they have ended.")
        time.sleep(1)
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
