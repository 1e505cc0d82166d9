"""What durable functions use: checkpoints, remembered calls, chunks and waits."""
