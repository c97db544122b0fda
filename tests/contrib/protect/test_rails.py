"""The guide's recipes for Rails, with the real ActiveRecord and friendly_id."""

import re
import shutil

import pytest

from namestore import NameStore
from namestore.policy import PRESETS
from tests.support.programs import run_program
from tests.support.protected import GUIDE, Site, held

pytestmark = [pytest.mark.slow, pytest.mark.full]

RUBY = "ruby", "-ractive_record", "-rpg", "-rfriendly_id", "-e"
TABLES = """
    CREATE TABLE users (id bigserial PRIMARY KEY, username text, badge text UNIQUE);
    CREATE UNIQUE INDEX index_users_on_lower_username ON users (lower(username));
    CREATE TABLE posts (id bigserial PRIMARY KEY, title text, slug text UNIQUE);
"""
MODELS = """
class User < ActiveRecord::Base; end
class Post < ActiveRecord::Base
  extend FriendlyId
  friendly_id :title, use: :slugged
  def should_generate_new_friendly_id? = slug.nil? || (persisted? && title_changed?)
end
module Rails
  def self.application = self
  def self.config = self
  def self.to_prepare = yield
end
"""
ATTEMPTS = """
def attempt(record, column)
  puts record.save ? "saved #{record.reload[column]}" : "refused #{record.errors[column].join}"
rescue ActiveRecord::RecordNotUnique
  puts "raised"
end

ActiveRecord::Base.transaction do
  ["ann", "Ann", "bob", "admin", "%{x}"].each { |name| attempt User.new(username: name), :username }
  attempt User.new(username: "carl", badge: "gold"), :username
  attempt User.new(username: "dora", badge: "gold"), :username
  attempt User.new(username: "dora", id: 1), :username

  attempt Post.new(title: "Hello"), :slug
  attempt Post.new(title: "Mine", slug: "hello"), :slug
  attempt post = Post.new(title: "Draft"), :slug
  post.title = "Hello"
  attempt post, :slug
end
"""


def test_a_refusal_reaches_the_form_and_a_title_gets_another_slug(
    names: NameStore, eu: Site, us: Site
) -> None:
    if not shutil.which("ruby") or run_program(*RUBY, "").returncode:
        pytest.skip("needs the packages ruby-activerecord, ruby-pg and ruby-friendly-id")
    names.put_namespace("users", PRESETS["username"])
    names.put_namespace("posts", PRESETS["slug"])
    for site in (eu, us):
        site.run(TABLES)
        site.protect("users.username")
        site.protect("posts.slug")
    us.run("INSERT INTO users (username) VALUES ('bob'); INSERT INTO posts (slug) VALUES ('hello')")

    connect = f"ActiveRecord::Base.establish_connection('{eu.url_of(eu.app_role)}')"
    recipes = re.findall(r"(?ms)^```ruby\n(.*?)^```$", GUIDE.read_text())
    done = run_program(*RUBY, "\n".join([connect, MODELS, *recipes, ATTEMPTS]), timeout=120)
    assert done.returncode == 0, done.stderr

    def refused(name: str) -> str:
        return f"refused {names.check(name).message}"

    assert re.sub(r"-[0-9a-f]{8}\b", "-SUFFIX", done.stdout).splitlines() == [
        "saved ann",
        "refused has already been taken",
        refused("users:bob"),
        refused("users:admin"),
        refused("users:%{x}"),
        "saved carl",
        "raised",
        "raised",
        "saved hello-SUFFIX",
        refused("posts:hello"),
        "saved draft",
        "saved hello-SUFFIX",
    ]
    assert held(names, "posts").keys() == {"hello", *eu.run("SELECT slug FROM posts")}
