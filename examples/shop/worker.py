"""Runs all tasks of the shop, until SIGTERM or Ctrl-C."""

import os

from shop import app, telemetry

app.run(telemetry.new_client(), concurrency=8, health_address=os.environ.get("HEALTH_ADDRESS", ":8080"))
