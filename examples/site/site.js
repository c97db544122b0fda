// One region of the site. It has no log-ins, so anyone can act as any user.
import { Hono } from "hono";
import { slugsFor } from "namestore";
import { explain, locate, withSlug } from "./names.js";

const ANONYMOUS_POST = "SELECT * FROM posts WHERE author IS NULL AND slug = $1";
const POST_OF_USER = `SELECT posts.* FROM posts JOIN users ON users.id = author
  WHERE username = $1 AND slug = $2`;
const ADDRESS_OF_POST = `SELECT username, slug FROM posts LEFT JOIN users ON users.id = author
  WHERE posts.id = $1`;

/** `regions` has the address of each region, by the label of its database. */
export function site({ db, names, region, regions }) {
  const app = new Hono();
  const one = async (sql, ...values) => (await db.query(sql, values)).rows[0];

  app.onError((error, c) => {
    const [status, message, field] = explain(error) ?? [500, "Something went wrong."];
    if (status >= 500) console.error(error);
    return c.json({ field, message }, status);
  });

  app.post("/users", async (c) => {
    const { username, email } = await c.req.json();
    if (!username) return c.json({ message: "Enter a username." }, 400);
    const sql = "INSERT INTO users (username, email) VALUES ($1, $2) RETURNING *";
    return c.json(await one(sql, username, email || null), 201);
  });

  app.patch("/users/:id", async (c) => {
    const { username } = await c.req.json();
    if (!username) return c.json({ message: "Enter a username." }, 400);
    const sql = "UPDATE users SET username = $1 WHERE id = $2 RETURNING *";
    const user = await one(sql, username, c.req.param("id"));
    return user ? c.json(user) : c.notFound();
  });

  app.post("/posts", async (c) => {
    const { author, title, slug, msg } = await c.req.json();
    // A real site takes the author from its session.
    const user = author ? await one("SELECT id FROM users WHERE id = $1", author) : null;
    if (author && !user) return c.json({ message: "This region has no such author." }, 400);
    const sql = "INSERT INTO posts (author, title, slug, msg) VALUES ($1, $2, $3, $4) RETURNING *";
    const slugs = slugsFor({ title, slug });
    return c.json(await withSlug(slugs, (each) => one(sql, user?.id, title, each, msg)), 201);
  });

  app.patch("/posts/:id", async (c) => {
    const before = await one("SELECT * FROM posts WHERE id = $1", c.req.param("id"));
    if (!before) return c.notFound();
    const { title = before.title, slug } = await c.req.json();
    const sql = "UPDATE posts SET title = $1, slug = $2 WHERE id = $3 RETURNING *";
    const slugs = slugsFor({ title, slug }, { before });
    const post = await withSlug(slugs, (each) => one(sql, title, each, before.id));
    return post ? c.json(post) : c.notFound();
  });

  app.get("/:slug/", async (c) => {
    const { slug } = c.req.param();
    const post = await one(ANONYMOUS_POST, slug);
    return post ? c.json(post) : follow(c, "%", { slug });
  });

  app.get("/:username/:slug/", async (c) => {
    const { username, slug } = c.req.param();
    const post = await one(POST_OF_USER, username, slug);
    if (post) return c.json(post);
    const user = await locate(names, `user:${username}`);
    return user ? follow(c, user.owner, { username, slug }) : c.notFound();
  });

  // Follows a new name, a new author or another spelling to the present address of a post.
  async function follow(c, scope, asked) {
    const found = await locate(names, `article:${scope}/${asked.slug}`);
    if (!found?.database) return c.notFound();
    if (found.database !== region) return c.redirect(urlOf(found.database, asked));
    // Just after a rename, the record still has the old name. The row has the new one.
    const id = found.owner.split(".").at(-1);
    const address = await one(ADDRESS_OF_POST, id);
    return address ? c.redirect(urlOf(region, address)) : c.notFound();
  }

  function urlOf(database, { username, slug }) {
    const parts = username ? [username, slug] : [slug];
    return `${regions[database]}/${parts.map(encodeURIComponent).join("/")}/`;
  }

  return app;
}
