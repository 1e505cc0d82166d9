"""The former home of MySQL's ``PartlyCommitted``, which outcomes name by that path."""

import sys

from backwave_django.store.backends.mysql import connection as mysql

sys.modules[f"{__name__}.mysql"] = mysql
