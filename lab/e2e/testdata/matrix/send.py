"""Sends the messages of the matrix by Python's smtplib: send.py HOST:PORT DIRECTORY RECIPIENT..."""
import pathlib
import re
import smtplib
import sys

address, directory, *recipients = sys.argv[1:]
with smtplib.SMTP(timeout=60) as s:
    _, greeting = s.connect(*address.rsplit(":", 1))
    for path in sorted(pathlib.Path(directory).glob("*.eml")):
        message = path.read_bytes()
        if b"Exim" in greeting:  # it does not expect that dots after a bare LF are escaped, as smtplib does
            message = re.sub(rb"\r?\n", b"\r\n", message)
        options = [] if message.isascii() else ["BODY=8BITMIME", "SMTPUTF8"]
        try:
            refused = s.sendmail("ann@sender.example", recipients, message, mail_options=options)
        except smtplib.SMTPException as e:
            sys.exit("%s: %r" % (path.name, e))
        if refused:
            sys.exit("%s: %r" % (path.name, refused))
