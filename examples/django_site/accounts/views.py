from contextlib import suppress

from django.conf import settings
from django.contrib.auth.mixins import LoginRequiredMixin
from django.contrib.auth.views import LoginView
from django.shortcuts import redirect, render, resolve_url
from django.views.generic import CreateView, DetailView, UpdateView

from accounts.forms import RenameForm, SignUpForm
from accounts.models import User
from namestore.contrib.django import database_of
from namestore.contrib.django.redirects import NameRedirectMixin
from namestore.contrib.django.views import LiveCheckView, NameErrorsMixin
from namestore.errors import RegistryUnavailable


class SignUp(NameErrorsMixin, CreateView):
    model = User
    form_class = SignUpForm
    success_url = "/log-in/"


class Rename(NameErrorsMixin, LoginRequiredMixin, UpdateView):
    form_class = RenameForm
    success_url = "/"
    context_object_name = "renamed"  # and not "user", which is the visitor

    def get_object(self):
        # A copy, because the form changes it even if the name is refused.
        return User.objects.get(pk=self.request.user.pk)


class CheckRename(LoginRequiredMixin, LiveCheckView):
    model, field = User, "username"

    def get_object(self):
        return self.request.user


class ProfileView(NameRedirectMixin, DetailView):
    queryset = User.objects.filter(is_active=True)
    slug_field = "username"
    context_object_name = "profile"


class RegionalLoginView(LoginView):
    def get(self, request, *args, **kwargs):
        name = request.GET.get("username", "").strip()
        if not name:
            return render(request, "registration/name.html", {"next": self.get_redirect_url()})
        with suppress(RegistryUnavailable):  # the users of this region can still log in
            region = database_of(User, name)
            if region in settings.REGIONS and region != settings.REGION:
                return redirect(settings.REGIONS[region] + request.get_full_path())
        self.initial = {"username": name}
        return super().get(request, *args, **kwargs)

    def get_default_redirect_url(self):
        return resolve_url("profile", self.request.user.username)
