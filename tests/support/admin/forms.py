"""Fills in the admin's confirmation forms as a browser would."""

import re
from html import unescape
from html.parser import HTMLParser

from django.contrib.auth.models import User
from django.test import Client

from tests.admin.conftest import checked_html, flash_messages


class _FieldReader(HTMLParser):
    """Collects what a browser would send for the form in a page's content."""

    def __init__(self):
        super().__init__()
        self.values = {}
        self._select = self._textarea = None

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        name, kind = attributes.get("name"), attributes.get("type")
        if tag == "select":
            self._select = name
        elif tag == "option" and ("selected" in attributes or self._select not in self.values):
            self.values[self._select] = [attributes["value"]]
        elif tag == "textarea":
            self._textarea = name
        elif tag == "input" and name and "disabled" not in attributes:
            if kind not in {"checkbox", "radio"}:
                self.values.setdefault(name, []).append(
                    attributes.get("value", "").replace("\n", "")
                )
            elif "checked" in attributes:
                self.values[name] = [attributes.get("value", "on")]

    def handle_data(self, data):
        if self._textarea:
            self.values[self._textarea] = [re.sub(r"\r?\n", "\r\n", data.removeprefix("\n"))]
            self._textarea = None


class Form:
    """A confirmation page that a user has open. It can be sent any number of times."""

    def __init__(self, client, url, response=None):
        self.client, self.url = client, url
        html = checked_html(client.get(url) if response is None else response)
        content = html[html.index('id="content-main"') :]
        self.text = unescape(content)
        reader = _FieldReader()
        reader.feed(content)
        self.values = reader.values

    @classmethod
    def for_jobs(cls, client, url, action, ticked=None):
        """Choose an action in a list of jobs, for the ticked ones or else for all that match."""
        chosen = {"everything": "1"} if ticked is None else {"_selected_action": ticked}
        return cls(client, url, client.post(url, {"action": action, **chosen}))

    def post(self, **typed):
        return self.client.post(self.url, self.values | typed, follow=True)

    def send(self, **typed):
        """Send the form, and return the messages on the page that it leads to."""
        response = self.post(**typed)
        assert response.redirect_chain, response.context["form"].errors
        return " ".join(flash_messages(response))

    def send_mistake(self, **typed):
        """Send the form, and return the page that shows it again."""
        response = self.post(**typed)
        assert not response.redirect_chain, flash_messages(response)
        return Form(self.client, self.url, response)


def log_in(name):
    """Return a client of its own for the superuser ``name``."""
    client = Client()
    client.force_login(
        User.objects.get_or_create(username=name, is_staff=True, is_superuser=True)[0]
    )
    return client
