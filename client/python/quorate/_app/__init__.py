"""Apps: the workers of many tasks, with shared slots and one stop."""
