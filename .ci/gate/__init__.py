"""Decides which stages of the gate run, runs them, and keeps their passes. .ci/run starts it."""
