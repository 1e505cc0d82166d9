"""Real clusters of Patroni and Galera on the loopback address, with pumps under load."""
