"""Sockets, threads and event loops: all that differs between blocking and asyncio code."""
