"""Runs the tests of hosts that need requirements.txt, and a build of the TypeScript client."""

from ..modules import run_modules

run_modules(__package__, "counts", "green", "celery_pools", "uwsgi_with_celery")
