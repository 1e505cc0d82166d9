"""Keeps the old import path of MySQL's ``PartlyCommitted``, which stored outcomes contain."""

import sys

from backwave_django.store.backends.mysql import connection as mysql

sys.modules[f"{__name__}.mysql"] = mysql
