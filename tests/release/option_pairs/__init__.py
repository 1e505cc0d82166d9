"""Each option of jobs with each way to start one."""
