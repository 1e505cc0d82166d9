"""Tests of the migrations. Upgrades from each release are in ``tests/release/formats``."""
