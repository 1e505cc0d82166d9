"""``SCIENCE_LIBRARY`` names the library that both the import and the job use."""

import io
import os

import backwave_django as backwave
from tests.release.processes.app.jobs import ONCE

# ruff: noqa: PLC0415 - Only the long tier has these libraries.
IMPORTED_IN = os.getpid()
CSV = b"city,sales\n" + b"Oslo,1\nLima,2\n" * 50_000


def count_with_polars():
    import polars as pl

    return pl.read_csv(CSV).group_by("city").sum().height


def count_with_sklearn():
    from sklearn.cluster import KMeans

    return len(set(KMeans(2, n_init=1).fit_predict([[0.0], [1.0]] * 5_000)))


def count_with_pandas():
    import pandas as pd

    return len(pd.read_csv(io.BytesIO(CSV)).groupby("city").sum())


def count_cities():
    return globals()[f"count_with_{os.environ['SCIENCE_LIBRARY']}"]()


if "SCIENCE_LIBRARY" in os.environ:
    count_cities()


@backwave.job("science.count", retry=ONCE)
def count():
    return {"cities": count_cities(), "is_fork": os.getpid() != IMPORTED_IN}


@backwave.job("science.count_apart", retry=ONCE, own_process=True)
def count_apart():
    return count()
