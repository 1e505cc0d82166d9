"""The comparison of the working tree with earlier commits, in everyday situations."""
