"""A project with django-tenants. It runs in its own process: see `test_tenants.py`."""
