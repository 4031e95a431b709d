"""Compares delivered mail with the messages of the matrix: check.py DIRECTORY PUBLIC-KEY SOURCE...

A SOURCE is the directory of a Maildir, or imap://HOST:PORT/USER. Prints a line for each
difference. Each message must be there once, with the same subject, text and attachments.
The DKIM signature of a signed message must be valid."""
import collections
import email
import email.policy
import hashlib
import imaplib
import json
import pathlib
import re
import sys
import urllib.parse

import dkim

directory, key, *sources = sys.argv[1:]
sent = json.loads((pathlib.Path(directory) / "messages.json").read_text())
problems = 0


def report(source, number, text):
    global problems
    problems += 1
    print("%s: message-%03d (%s) %s" % (source, number, sent[number]["kind"], text))


def read(source):
    if not source.startswith("imap:"):
        return [path.read_bytes() for path in pathlib.Path(source, "new").iterdir()]
    url = urllib.parse.urlparse(source)
    with imaplib.IMAP4(url.hostname, url.port) as c:
        c.login(url.path[1:], "none")
        c.select("INBOX", readonly=True)
        return [part[1] for part in c.fetch("1:*", "(BODY.PEEK[])")[1] if isinstance(part, tuple)]


def show(raw):
    """Returns the subject, text and attachments that a mail reader shows."""
    m = email.message_from_bytes(raw, policy=email.policy.default)
    part = m.get_body(("plain",))
    text = part.get_payload(decode=True).decode(part.get_content_charset("utf-8"), "replace")
    files = [[a.get_filename(), hashlib.sha256(a.get_payload(decode=True)).hexdigest()] for a in m.iter_attachments()] if m.is_multipart() else []
    subject = m["Subject"]
    return subject and str(subject).rstrip(), text, files  # some programs replace CR CR LF by a blank and CRLF


def lines(text, kind):
    """Returns the text for a comparison. Programs differ in how they replace odd line ends."""
    return text.split() if kind == "line_ends" else text.replace("\r\n", "\n").rstrip("\n")


def check(source, number, raw, shown):
    want = sent[number]
    for name, got, expected in (("subject", shown[0], want["subject"]), ("attachments", shown[2], want["attachments"]),
                                ("text", lines(shown[1], want["kind"]), lines(want["text"], want["kind"]))):
        if got != expected:
            report(source, number, "has the %s %.300r, not %.300r" % (name, got, expected))
    if want["kind"] == "signed" and not dkim.verify(raw, dnsfunc=lambda name, timeout=5: b"v=DKIM1; k=rsa; p=" + key.encode()):
        report(source, number, "has no valid signature")


for source in sources:
    found = collections.Counter()
    for raw in read(source):
        raw = re.sub(rb"\r?\n", b"\r\n", raw)
        shown = show(raw)
        number = re.search(r"message-(\d{3})", shown[1])
        if not number:
            problems += 1
            print("%s: unexpected message:\n%s" % (source, raw[:2000].decode(errors="replace")))
            continue
        number = int(number[1])
        found[number] += 1
        check(source, number, raw, shown)
    for number in range(len(sent)):
        if found[number] != 1:
            report(source, number, "arrived %d times" % found[number])
sys.exit(problems > 0)
