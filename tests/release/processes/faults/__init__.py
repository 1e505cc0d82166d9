"""Fault injection: real processes on real servers, one fault per test, and checks afterwards."""
