"""Tests of the package that decides. Nothing here touches a database, a thread or a clock."""
