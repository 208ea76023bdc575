#!/usr/bin/env python3
"""A `notify_command` that reads one notification from standard input, and mails it through an SMTP relay."""

import argparse
import json
import re
import smtplib
import socket
import sys
from contextlib import suppress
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
    if row := (message.get("row") or {}).get("text"):
        members.append(f"row: {row}")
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


def add_recipient(relay: smtplib.SMTP, address: str) -> bool:
    """Returns false if the relay refuses the address permanently. After a temporary refusal, the leader must retry."""
    status, text = relay.rcpt(address)
    if status not in (250, 251) and status < 500:
        sys.exit(f"notify_mail: the relay defers the mail for {address}: {status} {text!r}")
    return status < 500


def deliver(message: dict[str, Any], relay: smtplib.SMTP, domains: list[str], operator: str) -> None:
    named = {name: permitted_address(name, domains) for name in (message["mail_user"] or "").split(",") if name}
    notes = [f"No mail was sent to {name}, which is not a permitted address." for name, address in named.items() if not address]
    recipients = sorted(set(filter(None, named.values()))) or [permitted_address(message["owner"] or "", domains) or operator]

    relay.ehlo_or_helo_if_needed()
    status, text = relay.mail(operator)
    if status != 250:
        raise smtplib.SMTPSenderRefused(status, text, operator)

    # All recipients get the mail in one transaction, so that a retry repeats it for none of them.
    accepted = [address for address in recipients if add_recipient(relay, address)]
    if refused := [address for address in recipients if address not in accepted]:
        # A retry would be refused again, so the operator gets the mail too.
        notes.append(f"The mail server has refused {', '.join(refused)}.")
        if operator not in recipients and add_recipient(relay, operator):
            accepted.append(operator)
    if not accepted:
        sys.exit(f"notify_mail: the relay refuses {operator}")

    status, text = relay.data(compose(message, operator, accepted, notes))
    if status != 250:
        raise smtplib.SMTPDataError(status, text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--relay", required=True, metavar="HOST:PORT", help="an SMTP server that needs no login")
    parser.add_argument("--domain", required=True, action="append", type=str.lower, help="a permitted domain; can be repeated")
    parser.add_argument("--operator", required=True, metavar="ADDRESS", help="the sender, who also gets undeliverable mail")
    args = parser.parse_args()

    message = json.load(sys.stdin.buffer)
    try:
        relay = smtplib.SMTP(args.relay, local_hostname=socket.gethostname(), timeout=20)
        deliver(message, relay, args.domain, args.operator)
    except OSError as error:
        sys.exit(f"notify_mail: {args.relay}: {error}")

    # The relay has the mail, so a failure here must not cause a retry.
    with suppress(OSError):
        relay.quit()


main()
