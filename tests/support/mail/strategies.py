"""Hypothesis strategies for email messages."""

import email
import email.policy
from collections import OrderedDict, defaultdict
from datetime import UTC, date, datetime
from decimal import Decimal
from email.headerregistry import Address
from email.message import MIMEPart
from email.mime.application import MIMEApplication
from email.mime.base import MIMEBase
from email.mime.message import MIMEMessage
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from types import MappingProxyType
from unittest.mock import patch
from zoneinfo import ZoneInfo

from anymail.message import AnymailMessage, attach_inline_image
from django.core import mail
from django.db import models
from django.http import HttpRequest
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy
from hypothesis import strategies as st


class Size(models.TextChoices):
    LARGE = "large"


class Level(models.IntegerChoices):
    HIGH = 3


class Newsletter(mail.EmailMultiAlternatives):
    content_subtype = "html"
    track_opens = True
    tags = (gettext_lazy("Monday"),)


class MessageWithProperties(mail.EmailMessage):
    @property
    def template_id(self):
        return f"for-{len(self.to)}"

    @property
    def unused(self):
        raise AssertionError("no backend reads this")


class DjoserStyleMessage(mail.EmailMultiAlternatives):
    def __init__(self):
        super().__init__()
        self.request, self.context = HttpRequest(), {"user": object()}


def choice_of(*values):
    return st.sampled_from(values)


LAZY = choice_of("Monday", "Password reset", "Yes").map(gettext_lazy)
LINES = (
    choice_of(
        "Hello", "", " a  b ", "Grüezi 😀", "=?utf-8?q?a?=", "word " * 30, "x" * 90, "$a", "a;b"
    )
    | st.text(st.characters(codec="utf-8", exclude_categories=["Cc", "Zl", "Zp"]), max_size=8)
    | LAZY
    | choice_of(SafeString("<b>"), Size.LARGE)
)
TEXTS = choice_of("a\r\nb\rc\n", "From me\n.\n", "ü" * 600, "nul\0", "\udce4") | LINES
BYTES = choice_of(b"a\r\nb\rc\n", b"\xff\x00\n", "ü".encode()) | st.binary(max_size=20)
PEOPLE = ("a@example.org", "b@example.org", "Zoë <zoe@example.org>", '"Doe, J" <j@example.org>')
ADDRESSES = choice_of(
    *PEOPLE * 12,
    *(Address("Ada L", "ada", "example.org"), "i@bücher.example", "", "root") * 2,
    *(("Bo", "bo@example.org"), "a@example.org, b@example.org", "jörg@example.org", "a@b@c"),
)
NAMES = choice_of(None, "a.txt", "größe.pdf", "long name " * 9, "ü" * 50 + ".bin")
SCALARS = LINES | TEXTS | st.integers() | st.booleans() | choice_of(None, 1.5, Level.HIGH)
KEYS = choice_of("day", "$ref", "backwave.kind", "long key", 7, Size.LARGE)


def mappings(values, keys=KEYS):
    mapping_types = choice_of(
        dict, dict, OrderedDict, MappingProxyType, lambda items: defaultdict(str, items)
    )
    return st.builds(
        lambda mapping_type, items: mapping_type(items),
        mapping_types,
        st.dictionaries(keys, values, max_size=2),
    )


VALUES = st.one_of(
    SCALARS,
    mappings(SCALARS),
    st.lists(choice_of("a", 1, None), max_size=2),
    st.tuples(choice_of("a", Decimal("1.50"), date(2040, 1, 1), b"b")),
)
RECIPIENTS = choice_of("a@example.org", "b@example.org")
NOON = datetime(2040, 7, 1, 12, tzinfo=UTC)
ANYMAIL_ATTRIBUTES = {
    "envelope_sender": choice_of("bounces@example.org"),
    "esp_extra": st.fixed_dictionaries({"ip_pool": VALUES}),
    "metadata": mappings(VALUES),
    "merge_data": mappings(mappings(VALUES), RECIPIENTS),
    "merge_global_data": mappings(VALUES),
    "merge_headers": mappings(mappings(choice_of("a", "ü"), choice_of("X-A")), RECIPIENTS),
    "merge_metadata": mappings(mappings(VALUES), RECIPIENTS),
    "send_at": choice_of(
        *(NOON, NOON.date(), NOON.replace(tzinfo=None), NOON.astimezone(ZoneInfo("Asia/Kolkata"))),
        *(NOON.timestamp(), "2040-07-01 12:00:00"),
    ),
    "tags": st.lists(LINES, max_size=2) | st.tuples(LINES) | st.sets(choice_of("a", "b")),
    "template_id": LINES | choice_of(17),
    "track_clicks": st.booleans(),
    "track_opens": st.booleans(),
}
HEADERS = st.fixed_dictionaries(
    {},
    optional={
        "X-Order": LINES | choice_of(42, Decimal("1.5")),
        "List-Unsubscribe": choice_of(f"<https://example.org/{'u' * 90}>"),
        "reply-to": choice_of(*PEOPLE),
        "From": choice_of(*PEOPLE),
        "date": choice_of("Sun, 01 Jul 2040 12:00:00 +0200"),
        "Message-Id": choice_of("<mine@example.org>"),
    },
)


def modern_part(content, name, cte):
    part = MIMEPart()
    if isinstance(content, bytes):
        part.set_content(content, "application", "pdf", filename=name, cte=cte)
    else:
        part.set_content(content, "calendar", params={"method": "REQUEST"}, cid=f"<{'c' * 80}@x>")
    return part


def legacy_part(content, name, cte):
    if not isinstance(content, bytes):
        part = MIMEText(content, "calendar", "utf-8")
    elif cte == "base64":
        part = MIMEApplication(content)
    else:
        part = MIMEBase("application", "octet-stream")
        part.set_payload(content)
    if name:
        part.add_header("Content-Disposition", "attachment", filename=name)
    return part


def wrap_in_multipart(part):
    outer = MIMEMultipart(
        "related", boundary="fixed", _subparts=[part, MIMEMessage(forwarded_message())]
    )
    outer.preamble = "preamble"
    return outer


def forwarded_message(policy=email.policy.compat32):
    return email.message_from_bytes(b"Subject: a\r\n b\r\n\r\nGr\xc3\xbc\r\n", policy=policy)


def inner_message():
    headers = {"Date": "Sun, 01 Jul 2040 12:00:00 +0200", "Message-ID": "<inner@example.org>"}
    return mail.EmailMessage(gettext_lazy("Yes"), "ü\n", to=PEOPLE, headers=headers)


PART_ARGUMENTS = (
    BYTES | choice_of("BEGIN\r\nü\r\n", "x" * 200),
    NAMES,
    choice_of("base64", "8bit"),
)
LEGACY = st.builds(legacy_part, *PART_ARGUMENTS)
MODERN = [st.builds(modern_part, *PART_ARGUMENTS)]
FORWARDED = st.builds(forwarded_message, choice_of(email.policy.compat32, email.policy.default))
ATTACHMENTS = st.one_of(
    st.tuples(NAMES, BYTES | BYTES.map(bytearray), choice_of("application/pdf", "text/csv")),
    st.tuples(NAMES, TEXTS, choice_of("text/plain", "application/json")),
    st.tuples(NAMES, st.builds(inner_message) | FORWARDED, choice_of("message/rfc822")),
    st.tuples(st.one_of(*MODERN, LEGACY, LEGACY.map(wrap_in_multipart))),
)
FIELDS = st.fixed_dictionaries(
    {"to": st.lists(ADDRESSES, min_size=1, max_size=3)},
    optional={
        "subject": LINES | st.none(),
        "body": TEXTS | TEXTS | st.none(),
        "from_email": ADDRESSES | ADDRESSES | st.none(),
        "cc": st.lists(ADDRESSES, max_size=1),
        "bcc": st.lists(ADDRESSES, max_size=1),
        "reply_to": st.lists(ADDRESSES, max_size=2) | st.none(),
        "extra_headers": HEADERS,
        "content_subtype": choice_of("html", "plain"),
        "encoding": choice_of("utf-8", "utf-8", "iso-8859-1", None),
    },
)
MESSAGE_CLASSES = (mail.EmailMessage, mail.EmailMultiAlternatives, AnymailMessage)


@st.composite
def messages(draw):
    message = draw(
        choice_of(*MESSAGE_CLASSES, Newsletter, MessageWithProperties, DjoserStyleMessage)
    )()
    vars(message).update(draw(FIELDS))
    for name in draw(st.lists(choice_of(*ANYMAIL_ATTRIBUTES), max_size=4)):
        vars(message)[name] = (
            draw(ANYMAIL_ATTRIBUTES[name]) if draw(st.integers(0, 7)) < 7 else None
        )
    for arguments in draw(
        st.lists(st.tuples(TEXTS, choice_of("text/html", "text/x-amp-html")), max_size=1)
    ):
        message.alternatives = [mail.EmailAlternative(*arguments)]
    for arguments in draw(st.lists(ATTACHMENTS, max_size=2)):
        message.attach(*arguments)
    if draw(st.integers(0, 4)) == 4:
        content, name = draw(BYTES), draw(NAMES)
        with patch("anymail.message.make_msgid", return_value=f"<{'1' * 70}@inline>"):
            attach_inline_image(message, content, name, "png")
    return message
