"""Random operations on a database's store and on the reference, which must agree."""
