"""The tests with Celery. `python3 -m tests.celery_suite` runs them; `unittest` alone does not."""
