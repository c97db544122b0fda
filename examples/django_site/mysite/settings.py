"""Settings for trying the site on one machine. Do not deploy them."""

import os
from pathlib import Path

# -- as in any Django project ---------------------------------------------------------------------

BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY = "only for this example"  # noqa: S105
DEBUG = True
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.contrib.auth.context_processors.auth",
                "django.template.context_processors.request",
            ]
        },
    }
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROOT_URLCONF = "mysite.urls"
STATIC_URL = "static/"
LOGIN_URL = "login"
LOGOUT_REDIRECT_URL = "home"

# -- the basic set-up -----------------------------------------------------------------------------

INSTALLED_APPS += ["accounts", "namestore.contrib.django"]
NAMESTORE = {
    "ENDPOINTS": "127.0.0.1:7101",
    "DATABASE": "eu",
    "POLICIES": {"user": "username", "post": "slug"},
}
AUTH_USER_MODEL = "accounts.User"
AUTHENTICATION_BACKENDS = ["namestore.contrib.django.auth.ModelBackend"]

# -- regions --------------------------------------------------------------------------------------

REGIONS = {"eu": "http://eu.localhost:8001", "us": "http://us.localhost:8002"}
REGION = os.environ.get("REGION", "eu")
NAMESTORE["DATABASE"] = REGION
if REGION == "us":
    DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "us.sqlite3"}
