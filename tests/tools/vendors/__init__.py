"""The benchmark of jobs that call a vendor."""
