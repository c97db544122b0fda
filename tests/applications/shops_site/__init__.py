"""Shops with dependent rows of every kind. `test_django_dependents.py` runs it."""
