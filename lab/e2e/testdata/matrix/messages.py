"""Writes the 200 messages of the matrix: messages.py DIRECTORY KEY-FILE.

DIRECTORY gets NNN.eml for each message, and messages.json with the subject, text and
attachments that a reader must see. The text of each message contains its number."""
import email.policy
import hashlib
import json
import pathlib
import subprocess
import sys
from email.message import EmailMessage

EACH = 25
directory, key = pathlib.Path(sys.argv[1]), sys.argv[2]


def header(subject, *fields):
    return "\r\n".join(["From: Ann <ann@sender.example>", "To: Bob <bob@example.test>", "Subject: " + subject,
                        "Date: Thu, 1 Jan 2026 10:00:00 +0000", *fields, "", ""])


def body(i):
    return "Hello, this is message-%03d.\r\n.\r\n..two dots\r\n  blanks  \r\n\r\n" % i + "x" * (i % 990) + "\r\nthe end\r\n"


def plain(i):
    text = body(i) * (200 if i % 5 == 0 else 1)
    subject = "plain %d" % i
    return header(subject, "Message-ID: <%d@sender.example>" % i) + text, subject, text, []


def mime(i):
    m = EmailMessage(policy=email.policy.SMTP)
    subject, text = "Grüße %d, 日本語, and a subject that is longer than one line may be 📬" % i, body(i) + "Grüße\r\n"
    m["From"], m["To"], m["Subject"], m["Message-ID"] = "Jürgen <ann@sender.example>", "bob@example.test", subject, "<%d@sender.example>" % i
    m["Date"] = "Thu, 1 Jan 2026 10:00:00 +0000"
    m.set_content(text, cte="base64" if i % 2 else "quoted-printable")
    m.add_alternative("<p>%s</p>" % text, subtype="html")
    files = [("Übersicht %d.bin" % i, bytes(range(256)) * (i % 40)), ("empty.txt", b""), ("a b;c.pdf", b"%PDF\r\n.\r\n")]
    for name, content in files:
        m.add_attachment(content, maintype="application", subtype="octet-stream", filename=name)
    return m.as_bytes(), subject, text, [[name, hashlib.sha256(content).hexdigest()] for name, content in files]


def signed(i):
    message, *seen = (mime if i % 2 else plain)(i)
    if isinstance(message, str):
        message = message.encode()
    sign = ["opendkim-testmsg", "-C", "-d", "sender.example", "-s", "s1", "-k", key]
    return subprocess.run(sign, input=message, stdout=subprocess.PIPE, check=True).stdout, *seen


def eight_bit(i):
    charset = ("utf-8", "iso-8859-1", "windows-1252")[i % 3]
    text = body(i) + "Grüße, 5 µm\r\n"
    fields = ["MIME-Version: 1.0", "Content-Type: text/plain; charset=" + charset, "Content-Transfer-Encoding: 8bit"]
    return (header("8 bits %d" % i, *fields) + text).encode(charset), "8 bits %d" % i, text, []


def utf8(i):
    subject, text = "Grüße 日本語 %d" % i, body(i) + "Grüße\r\n"
    fields = ["Cc: Jürgen <jürgen@sender.example>", "MIME-Version: 1.0", "Content-Type: text/plain; charset=utf-8", "Content-Transfer-Encoding: 8bit"]
    return header(subject, *fields) + text, subject, text, []


def line_ends(i):
    subject, text = "line ends %d" % i, body(i)
    message = header(subject) + text
    odd = (message.replace("\r\n", "\n"),  # Unix
           header(subject) + text.replace("\r\n", "\n"),  # mixed
           message.replace("\r\n", "\r\r\n"),  # converted twice
           header(subject) + text.replace("blanks", "bare\rCR"),
           message.removesuffix("\r\n"))  # the last line does not end
    return odd[i % len(odd)], subject, text.replace("blanks", "bare\rCR") if i % len(odd) == 3 else text, []


def huge(i):
    subject, text = "huge %d" % i, body(i)
    fields = (["Cc: " + ",\r\n ".join("recipient%04d@a-long-domain.example.org" % n for n in range(1400))],
              ["References: " + "\r\n ".join("<%040d@sender.example>" % n for n in range(900))],
              ["X-Field-%d: %s" % (n, "v" * 60) for n in range(700)],
              ["X-Line: " + "v" * 980] * 50)
    return header(subject, *fields[i % len(fields)]) + text, subject, text, []


def no_header(i):
    text = body(i)
    subject = "no empty line %d" % i
    return ((text, None, text, []), ("\r\n" + text, None, text, []), ("Subject: %s\r\n" % subject + text, subject, text, []))[i % 3]


seen = []
for number in range(8 * EACH):
    kind = (plain, mime, signed, eight_bit, utf8, line_ends, huge, no_header)[number // EACH]
    message, subject, text, attachments = kind(number)
    (directory / ("%03d.eml" % number)).write_bytes(message.encode() if isinstance(message, str) else message)
    seen.append({"kind": kind.__name__, "subject": subject, "text": text, "attachments": attachments})
(directory / "messages.json").write_text(json.dumps(seen))
