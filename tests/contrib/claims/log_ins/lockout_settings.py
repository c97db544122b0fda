"""The project with django-allauth and django-axes. Each test turns one of their limits on."""

from tests.contrib.claims.log_ins.settings import *  # noqa: F403
from tests.contrib.claims.log_ins.settings import (
    AUTHENTICATION_BACKENDS,
    INSTALLED_APPS,
    MIGRATION_MODULES,
)
from tests.support.guides import settings_in

INSTALLED_APPS += ["django.contrib.sessions", "allauth", "allauth.account", "axes"]
MIGRATION_MODULES |= dict.fromkeys(("account", "axes", "sessions"))
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "allauth.account.middleware.AccountMiddleware",
    "axes.middleware.AxesMiddleware",
]
AUTHENTICATION_BACKENDS[:0] = ["axes.backends.AxesStandaloneBackend"]
AUTHENTICATION_BACKENDS += [
    "tests.contrib.claims.log_ins.lockouts.ByHandle",
    "allauth.account.auth_backends.AuthenticationBackend",
]
PAGES = dict.fromkeys(("account/login.html", "registration/login.html"), "{{ form.errors }}")
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "OPTIONS": {
            "loaders": [("django.template.loaders.locmem.Loader", PAGES)],
            "context_processors": ["django.template.context_processors.request"],
        },
    }
]
ROOT_URLCONF = "tests.contrib.claims.log_ins.lockouts"

ACCOUNT_USER_MODEL_USERNAME_FIELD = "handle"
ACCOUNT_LOGIN_METHODS = {"email", "username"}
ACCOUNT_SIGNUP_FIELDS = ["email*", "username*", "password1*"]
ACCOUNT_EMAIL_VERIFICATION = "none"
ACCOUNT_RATE_LIMITS = {"login_failed": None}
AXES_ENABLED = False
AXES_FAILURE_LIMIT = 3
AXES_LOCKOUT_PARAMETERS = ["username"]
SILENCED_SYSTEM_CHECKS = ["axes.W006"]  # no limit for addresses, which would hide that for names

globals().update(settings_in("django-forms.md", "ACCOUNT_ADAPTER"))
globals().update(settings_in("django-forms.md", "AXES_USERNAME_CALLABLE"))
