"""Jobs that hang, time out or are killed say where they were."""
