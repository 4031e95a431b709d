"""usage: probes.py HOST TAG

Tests a server from site.sh as senders and users would, and prints one result per
line. TAG identifies this run's messages. The script runs on the hosts' network,
where it also acts as the relay for their outgoing mail.
"""

import base64
import email
import imaplib
import poplib
import smtplib
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
import time

HOST, TAG = sys.argv[1:]
TLS = ssl._create_unverified_context()  # Debian's default certificates are self-signed
OUTSIDER = f"{TAG}@example.net"  # unique per run, because each sender gets only one vacation reply
relayed = []
socket.setdefaulttimeout(60)


class Relay(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 relay.example.net\r\n")
        for line in self.rfile:
            if line.startswith(b"RCPT"):
                recipient = line.decode().split("<")[1].split(">")[0]
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                relayed.append((recipient, b"".join(iter(self.rfile.readline, b".\r\n")).decode()))
            self.wfile.write(b"250 ok\r\n")


def on_host(command):
    return subprocess.run(["./debian-hosts", "run", HOST, "--", "sh", "-c", command], stdin=subprocess.DEVNULL, capture_output=True).returncode


def wait_for(find):
    for _ in range(200):
        if found := find():
            return found
        time.sleep(0.3)
    return []


def send(probe, to, sender=OUTSIDER, user=None, body="hello"):
    """Returns the code of the last reply."""
    with smtplib.SMTP(HOST, 587 if user else 25, local_hostname="client.example.net") as client:
        if user:
            client.starttls(context=TLS)
            client.login(user, "secret")
        client.command_encoding = "utf-8"  # without SMTPUTF8, as careless senders do
        try:
            client.sendmail(sender, [to], f"From: {sender}\r\nTo: {to}\r\nSubject: {TAG}-{probe}.\r\n\r\n{body}\r\n".encode())
            return 250
        except smtplib.SMTPRecipientsRefused as e:
            return e.recipients[to][0]
        except smtplib.SMTPResponseException as e:
            return e.smtp_code


def fetch(user, text, folder="INBOX", host=HOST):
    with imaplib.IMAP4_SSL(host, ssl_context=TLS) as client:
        client.login(user, "secret")
        if client.select(folder, readonly=True)[0] != "OK":
            return []
        numbers = client.search(None, "TEXT", text)[1][0].split()
        return [email.message_from_bytes(client.fetch(n, "(BODY.PEEK[])")[1][0][1]) for n in numbers]


def receive(probe, user, folder="INBOX"):
    return wait_for(lambda: fetch(user, f"{TAG}-{probe}.", folder))


def count_relayed(probe, to):
    return len(wait_for(lambda: [1 for recipient, text in relayed if recipient == to and f"{TAG}-{probe}." in text]))


def set_rules(user, script):
    """Uploads and activates a script via ManageSieve (RFC 5804), and returns the last reply."""
    def read_reply(stream):
        return next(line for line in stream if line.startswith((b"OK", b"NO", b"BYE"))).split()[0].decode()
    with socket.create_connection((HOST, 4190)) as plain:
        stream = plain.makefile("rb", buffering=0)
        read_reply(stream)
        plain.sendall(b"STARTTLS\r\n")
        read_reply(stream)
        with TLS.wrap_socket(plain) as secure:
            stream = secure.makefile("rb")
            read_reply(stream)
            password = base64.b64encode(f"\0{user}\0secret".encode()).decode()
            for command in (f'AUTHENTICATE "PLAIN" "{password}"', f'PUTSCRIPT "{TAG}" {{{len(script)}+}}\r\n{script}', f'SETACTIVE "{TAG}"'):
                secure.sendall(command.encode() + b"\r\n")
                reply = read_reply(stream)
            return reply


def has_by_pop3(client):
    client.user("anna@example.org")
    client.pass_("secret")
    found = sum(f"Subject: {TAG}-plain.".encode() in client.top(n + 1, 0)[1] for n in range(client.stat()[0]))
    client.quit()
    return found


def log_in(uses_tls):
    with imaplib.IMAP4(HOST) as client:
        if uses_tls:
            client.starttls(TLS)
        try:
            return client.login("anna@example.org", "secret")[0]
        except imaplib.IMAP4.error:
            return "NO"


def report(name, *values):
    print(f"{name}:", *values, flush=True)


socketserver.ThreadingTCPServer.handle_error = lambda *_: None  # Postfix may hang up without QUIT
socketserver.ThreadingTCPServer.allow_reuse_address = socketserver.ThreadingTCPServer.daemon_threads = True
threading.Thread(target=socketserver.ThreadingTCPServer(("192.0.2.1", 25), Relay).serve_forever, daemon=True).start()
ANNA, BERT, CARL, DORA = "anna@example.org", "bert@example.org", "carl@example.org", "dora@example.com"

code, found = send("plain", ANNA), receive("plain", ANNA)
report("mailbox", code, len(found))
for message in found:
    report("its header", message["Return-Path"] == f"<{OUTSIDER}>", message.get_all("Delivered-To"), message["Message-ID"], message["Date"])
report("mail from before mailraft", len(fetch(ANNA, "before-plain.")))
report("alias", send("alias", "a.smith@example.org"), len(receive("alias", ANNA)))
report("group in two domains", send("group", "sales@example.org"), len(receive("group", ANNA)), len(receive("group", DORA)))
report("detail", send("detail", "anna+shop@example.org"), [m["Delivered-To"] for m in receive("detail", ANNA)])
on_host(f"""sqlite3 /etc/mail.db "insert into domains values ('{TAG}.example'); insert into aliases values ('new@{TAG}.example', '{ANNA}')" """)
report("alias in a new domain", send("new", f"new@{TAG}.example"), len(receive("new", ANNA)))
report("forward", send("forward", "left@example.org"), count_relayed("forward", "left@example.net"))
report("unknown user", send("unknown", "nobody@example.org"))
report("relaying for a stranger", send("relay", "cy@example.net") >= 400)
report("invalid sender", send("invalid", DORA, "m\u00fcller@example.net"), len(receive("invalid", DORA)))
report("large message", send("large", DORA, body=("x" * 76 + "\r\n") * 100_000), len(receive("large", DORA)))

report("rules", set_rules("moved@example.org", f'redirect "{BERT}";'), set_rules(BERT, f'redirect "{CARL}";'),
       set_rules(CARL, 'require ["fileinto", "mailbox"]; fileinto :create "Filed";'),
       set_rules("away@example.org", 'require "vacation"; vacation "I am away.";'))
report("two redirects and a folder", send("redirect", "moved@example.org"), len(receive("redirect", CARL, "Filed")))
report("vacation", send("vacation", "away@example.org"), count_relayed("vacation", OUTSIDER))
report("full mailbox", send("full", "full@example.org", body="x" * 900 + "\r\n" + "x" * 900), count_relayed("full", OUTSIDER))

report("submission", send("out", "cy@example.net", ANNA, ANNA), count_relayed("out", "cy@example.net"))
report("as an alias of another user", send("forged", "cy@example.net", "b.jones@example.org", ANNA))
code = send("bounce", "full@example.org", "a.smith@example.org", ANNA, body="x" * 900 + "\r\n" + "x" * 900)
report("bounce to an alias", code, [m.get_content_type() for m in receive("bounce", ANNA)])
report("cron", on_host(f"echo 'Subject: {TAG}-cron.' | sendmail root"), len(receive("cron", ANNA)))
report("script with an invalid sender", on_host(f"echo 'Subject: {TAG}-script.' | sendmail -f shop@example..org {DORA}"),
       len(receive("script", DORA)))

with_starttls = poplib.POP3(HOST)
with_starttls.stls(TLS)
report("POP3", has_by_pop3(with_starttls), has_by_pop3(poplib.POP3_SSL(HOST, context=TLS)))
report("IMAP with and without STARTTLS", log_in(True), log_in(False))
report("IMAP by IPv6", len(fetch(ANNA, f"{TAG}-plain.", host="2001:db8::1" + HOST[-1])))
report("webmail without TLS", on_host(f"curl -sf --user {ANNA}:secret imap://127.0.0.1/"))
