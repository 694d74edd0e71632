"""Decisions without I/O, clock or mutex. tests/data/worker_rules.json has their test vectors."""
