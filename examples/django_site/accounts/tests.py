"""Run with `python manage.py test`. The fields then use a registry in memory, without a server."""

from django.test import TestCase, override_settings

from accounts.models import Post, User

PASSWORD = "six long words in a row"  # noqa: S105


@override_settings(PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"])  # quick
class AccountsTest(TestCase):
    def sign_up(self, name):
        data = {"username": name, "password1": PASSWORD, "password2": PASSWORD}
        return self.client.post("/sign-up/", data)

    def test_a_look_alike_is_refused(self):
        self.assertRedirects(self.sign_up("paypal"), "/log-in/")
        self.assertIn("username", self.sign_up("paypa1").context["form"].errors)
        self.assertEqual(User.objects.get().username, "paypal")

    def test_a_user_logs_in_with_another_spelling(self):
        self.sign_up("Alice")
        self.assertTrue(self.client.login(username="ALICE", password=PASSWORD))

    def test_an_old_link_leads_to_the_new_name(self):
        with self.captureOnCommitCallbacks(execute=True):  # a TestCase never commits
            self.client.force_login(User.objects.create_user("bob"))
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/rename/", {"username": "robert"})
        answer = self.client.get("/users/bob/", follow=True)
        self.assertContains(answer, "<h1>robert</h1>")

    def test_posts_with_one_title_get_different_slugs(self):
        author = User.objects.create_user("carol")
        slugs = [Post.objects.create(author=author, title="Grüße").slug for _ in range(2)]
        self.assertEqual(slugs, ["grusse", "grusse-2"])
