"""What the store writes when attempts end."""
