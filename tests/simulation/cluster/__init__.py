"""The simulated nodes, clients and database."""
