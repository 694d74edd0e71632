"""Tasks: a thin layer with types and safe defaults over topics, handles and the worker."""
