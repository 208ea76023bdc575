#!/usr/bin/env python3
"""A `notify_command` that reads one notification from standard input, and mails it through an SMTP relay."""

import argparse
import json
import re
import smtplib
import socket
import sys
from email.header import Header
from email.mime.text import MIMEText
from email.utils import formatdate
from typing import Any

# It has no quote, `%` or `!`, with which an address could name a route to another domain.
ADDRESS = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_+-]*(\.[A-Za-z0-9_+-]+)*(@(?P<domain>[A-Za-z0-9.-]+))?")
BODY_MEMBERS = ("job_id", "name", "owner", "queue", "at", "detail")


def permitted_address(name: str, domains: list[str]) -> str:
    """The address for a name, or the empty text if users may not send mail there."""
    found = ADDRESS.fullmatch(name)
    if not found:
        return ""
    if not found["domain"]:
        return f"{name}@{domains[0]}"
    return name if found["domain"].lower() in domains else ""


def one_line(text: str) -> str:
    return "".join(letter if letter.isprintable() else " " for letter in text)


def compose(message: dict[str, Any], sender: str, recipients: list[str], notes: list[str]) -> bytes:
    members = [f"{key}: {message[key]}" for key in BODY_MEMBERS if message[key]]
    lines = [message["text"], "", *members, "", *notes]
    mail = MIMEText("\n".join(map(one_line, lines)), "plain", "utf-8")

    # `Header` encodes the whole subject, so nothing in the job's name is read as an encoded word or as another header.
    subject = message["text"] + (f" ({message['name']})" if message["name"] else "")
    mail["Subject"] = Header(one_line(subject), "utf-8", header_name="Subject").encode()
    mail["From"] = sender
    mail["To"] = ", ".join(recipients)
    mail["Date"] = formatdate()
    mail["Message-ID"] = f"<{message['id']}@{sender.rpartition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"
    return mail.as_bytes(policy=mail.policy.clone(linesep="\r\n"))


def send(relay: smtplib.SMTP, sender: str, recipients: list[str], mail: bytes) -> list[str]:
    """Returns the recipients that the relay refuses permanently. After a temporary refusal, the leader must retry."""
    try:
        refused = relay.sendmail(sender, recipients, mail)
    except smtplib.SMTPRecipientsRefused as error:
        refused = error.recipients

    if any(status < 500 for status, _ in refused.values()):
        sys.exit(f"notify_mail: the relay defers the mail: {refused}")
    return list(refused)


def deliver(message: dict[str, Any], relay: smtplib.SMTP, domains: list[str], operator: str) -> None:
    named = {name: permitted_address(name, domains) for name in (message["mail_user"] or "").split(",") if name}
    notes = [f"No mail was sent to {name}, which is not a permitted address." for name, address in named.items() if not address]
    recipients = sorted(set(filter(None, named.values()))) or [permitted_address(message["owner"] or "", domains) or operator]

    refused = send(relay, operator, recipients, compose(message, operator, recipients, notes))
    if not refused:
        return

    # A retry would be refused again, so the operator gets the message. Its own id keeps it apart from the first mail.
    notes.append(f"The mail server has refused {', '.join(refused)}.")
    report = compose({**message, "id": f"{message['id']}.refused"}, operator, [operator], notes)
    if send(relay, operator, [operator], report):
        sys.exit(f"notify_mail: the relay refuses {operator}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--relay", required=True, metavar="HOST:PORT", help="an SMTP server that needs no login")
    parser.add_argument("--domain", required=True, action="append", type=str.lower, help="a permitted domain; can be repeated")
    parser.add_argument("--operator", required=True, metavar="ADDRESS", help="the sender, who also gets undeliverable mail")
    args = parser.parse_args()

    message = json.load(sys.stdin.buffer)
    try:
        with smtplib.SMTP(args.relay, local_hostname=socket.gethostname(), timeout=20) as relay:
            deliver(message, relay, args.domain, args.operator)
    except OSError as error:
        sys.exit(f"notify_mail: {args.relay}: {error}")


main()
