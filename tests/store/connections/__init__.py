"""The connections that the store works on."""
