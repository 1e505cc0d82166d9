"""Reports: apply the outcomes whose leases still exist, with their effects on other jobs."""
