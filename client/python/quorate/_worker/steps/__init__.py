"""Durable steps: the calls of a handler, and the entries that they store."""
