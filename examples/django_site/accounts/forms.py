from django import forms
from django.contrib.auth.forms import BaseUserCreationForm
from django.urls import reverse_lazy

from accounts.models import User
from namestore.contrib.django.forms import NameInput


class SignUpForm(BaseUserCreationForm):
    class Meta:
        model = User
        fields = ["username"]
        widgets = {"username": NameInput(reverse_lazy("check"))}


class RenameForm(forms.ModelForm):
    class Meta:
        model = User
        fields = ["username"]
        widgets = {"username": NameInput(reverse_lazy("check-rename"))}
