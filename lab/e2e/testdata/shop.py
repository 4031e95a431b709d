"""Sends a message with a line that's too long for SMTP, as applications do with
HTML: shop.py HOST PASSWORD RECIPIENT. Prints the server's final reply."""
import smtplib
import ssl
import sys

host, password, recipient = sys.argv[1:]
tls = ssl.create_default_context()
tls.check_hostname = False  # the host is an IP address

message = f"""\
Received: from web1.internal by app1.internal; Sat, 9 Jan 2027 10:03:07 +0000
From: The Shop <shop@example.org>
To: {recipient}
Subject: Your order
Message-ID: <order-17@example.org>
X-SES-CONFIGURATION-SET: marketing

{"<td>one item</td> " * 200}
"""

with smtplib.SMTP(host, 587, local_hostname="app1.internal", timeout=120) as s:
    s.starttls(context=tls)
    s.login("shop", password)
    s.mail("shop@example.org")
    s.rcpt(recipient)
    code, reply = s.data(message)
    assert code == 250, reply
    print(reply.decode())
