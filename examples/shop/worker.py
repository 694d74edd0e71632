"""Runs all tasks of the shop, until SIGTERM or Ctrl-C."""

from shop import app, telemetry

app.run(telemetry.new_client(), concurrency=8, health_address=":8080")
