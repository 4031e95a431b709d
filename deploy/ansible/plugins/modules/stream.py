#!/usr/bin/python

DOCUMENTATION = """
module: stream
short_description: Pipe the output of a script on one server into a script on the other
description:
  - Run it on both servers in the same task. The data goes through the tunnel, and never reaches the controller.
  - WireGuard authenticates the hosts, and both ends use a privileged port to prove that they are root.
  - The receiver can't tell whether the sender's script failed, so only trust the result if the task succeeds on both hosts.
author: mailraft maintainers
options:
  sender: {description: The sender's tunnel address., type: str, required: true}
  receiver: {description: The receiver's tunnel address., type: str, required: true}
  is_sender: {description: Whether this host is the sender., type: bool, required: true}
  send: {description: The Bash script that writes the data., type: str, required: true}
  receive: {description: The Bash script that reads it., type: str, required: true}
"""

import contextlib
import shutil
import socket
import subprocess
import tempfile
import time

from ansible.module_utils.basic import AnsibleModule

PORT = 825
CONNECT_SECONDS = 120


def bind(address):
    with open("/proc/sys/net/ipv4/ip_unprivileged_port_start", encoding="ascii") as file:
        if int(file.read()) <= PORT:
            raise OSError(f"any user can bind port {PORT}; set net.ipv4.ip_unprivileged_port_start to 1024")

    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"wg0")
    # A large table can stall the stream for any length of time, so detect a dead peer with keepalives.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10)
    sock.bind((address, PORT))
    sock.settimeout(5)
    return sock


def accept(sender, receiver):
    deadline = time.monotonic() + CONNECT_SECONDS
    with bind(sender) as listener:
        listener.listen()
        while time.monotonic() < deadline:
            with contextlib.suppress(socket.timeout):
                sock, peer = listener.accept()
                if peer == (receiver, PORT):
                    return sock
                sock.close()
    raise OSError(f"{receiver} did not connect to port {PORT}; allow all traffic on wg0")


def connect(sender, receiver):
    deadline = time.monotonic() + CONNECT_SECONDS
    while time.monotonic() < deadline:
        sock = bind(receiver)
        if sock.connect_ex((sender, PORT)) == 0:
            return sock
        sock.close()
        time.sleep(0.5)
    raise OSError(f"cannot connect to port {PORT} of {sender}; allow all traffic on wg0")


def transfer(params, errors):
    """Runs this host's script, and returns its exit status."""
    is_sender = params["is_sender"]
    command = ["bash", "-euo", "pipefail", "-c", params["send" if is_sender else "receive"]]

    # Copy the data ourselves. Given the socket, a script could mistake a broken connection for the end of its input.
    with (accept if is_sender else connect)(params["sender"], params["receiver"]) as sock:
        sock.settimeout(None)
        if is_sender:
            with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as script:
                with sock.makefile("wb") as stream:
                    shutil.copyfileobj(script.stdout, stream)
        else:
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=errors) as script:
                with sock.makefile("rb") as stream:
                    shutil.copyfileobj(stream, script.stdin)
    return script.returncode


def main():
    options = {name: {"required": True} for name in ("sender", "receiver", "send", "receive")}
    module = AnsibleModule(dict(options, is_sender={"type": "bool", "required": True}))

    with tempfile.TemporaryFile() as errors:
        try:
            status = transfer(module.params, errors)
            failure = f"the script exited with status {status}" if status else ""
        except OSError as error:
            failure = str(error)
        errors.seek(0)
        stderr = errors.read()[-4000:].decode(errors="replace")

    if failure:
        module.fail_json(f"The copy failed: {failure}. The other server may show the cause.", stderr=stderr)
    module.exit_json(changed=not module.params["is_sender"], stderr=stderr)


if __name__ == "__main__":
    main()
