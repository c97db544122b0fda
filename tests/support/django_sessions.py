"""Programs for Django's shell, which show whether a session outlives a change of the settings."""

# Creates the user erin, logs her in, and prints the key of her session.
LOG_IN = """
from django.contrib.auth import get_user_model
from django.test import Client

client = Client()
client.force_login(get_user_model().objects.create_user("erin"))
print(client.session.session_key)
"""
# Prints the user of a session.
WHO = """
from django.contrib.auth import get_user
from django.contrib.sessions.backends.db import SessionStore
from django.http import HttpRequest

request = HttpRequest()
request.session = SessionStore("{session_key}")
print(get_user(request))
"""
