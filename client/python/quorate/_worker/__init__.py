"""The worker. docs/internals/workers.md follows one delivery through its parts."""
