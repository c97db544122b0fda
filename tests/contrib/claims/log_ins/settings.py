INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "namestore.contrib.django",
    "tests.contrib.claims.log_ins",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
MIGRATION_MODULES = {"auth": None, "contenttypes": None}
NAMESTORE = {
    "ENDPOINTS": "127.0.0.1:1",
    "DATABASE": "eu",
    "POLICIES": {
        "email": {
            "preset": "email",
            "email_tag_domains": ["gmail.com"],
            "email_dotless_domains": ["gmail.com"],
        },
        "user": "username",
    },
}
AUTH_USER_MODEL = "log_ins.User"
AUTHENTICATION_BACKENDS = ["namestore.contrib.django.auth.ModelBackend"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
SECRET_KEY = "x"
