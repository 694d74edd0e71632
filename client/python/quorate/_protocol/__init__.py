"""The binary protocol, without I/O: frames, client sessions, retries and the choice of a node."""
