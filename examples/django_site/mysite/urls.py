from django.contrib.auth.views import LogoutView
from django.urls import path
from django.views.generic import TemplateView

from accounts.models import User
from accounts.views import CheckRename, ProfileView, RegionalLoginView, Rename, SignUp
from namestore.contrib.django.views import LiveCheckView

urlpatterns = [
    path("", TemplateView.as_view(template_name="base.html"), name="home"),
    path("log-out/", LogoutView.as_view(), name="logout"),
]
urlpatterns += [
    path("check/", LiveCheckView.as_view(model=User, field="username"), name="check"),
    path("sign-up/", SignUp.as_view(), name="sign-up"),
    path("check-rename/", CheckRename.as_view(), name="check-rename"),
    path("rename/", Rename.as_view(), name="rename"),
]
urlpatterns += [path("users/<str:slug>/", ProfileView.as_view(), name="profile")]
urlpatterns += [path("log-in/", RegionalLoginView.as_view(), name="login")]
