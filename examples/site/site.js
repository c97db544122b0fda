// One region of the site. It has no log-ins, so anyone can act as any user.
import { Hono } from "hono";
import { explain, locate, reserveSlug } from "./names.js";

const ANONYMOUS_POST = "SELECT * FROM posts WHERE author IS NULL AND slug = $1";
const POST_OF_USER = `SELECT posts.* FROM posts JOIN users ON users.id = author
  WHERE username = $1 AND slug = $2`;

/** `regions` has the address of each region, by the label of its database. */
export function site({ db, names, region, regions }) {
  const app = new Hono();
  const one = async (sql, ...values) => (await db.query(sql, values)).rows[0];

  app.onError((error, c) => {
    const [status, message] = explain(error) ?? [500, "Something went wrong."];
    if (status >= 500) console.error(error);
    return c.json({ message }, status);
  });

  app.post("/users", async (c) => {
    const { username } = await c.req.json();
    if (!username) return c.json({ message: "Enter a username." }, 400);
    const sql = "INSERT INTO users (username) VALUES ($1) RETURNING *";
    return c.json(await one(sql, username), 201);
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
    const id = crypto.randomUUID();
    const reserved = await reserveSlug(names, { id, author: user?.id, title, slug });
    const sql = "INSERT INTO posts (id, author, slug, msg) VALUES ($1, $2, $3, $4) RETURNING *";
    return c.json(await one(sql, id, user?.id, reserved, msg), 201);
  });

  app.get("/:slug/", async (c) => {
    const { slug } = c.req.param();
    const post = await one(ANONYMOUS_POST, slug);
    return post ? c.json(post) : elsewhere(c, "article:%/", slug);
  });

  app.get("/:user/:slug/", async (c) => {
    const { user, slug } = c.req.param();
    const post = await one(POST_OF_USER, user, slug);
    return post ? c.json(post) : elsewhere(c, "user:", user, slug);
  });

  // Follows a rename or another spelling, and leads to the region that has the row.
  async function elsewhere(c, prefix, typed, ...rest) {
    const found = await locate(names, prefix, typed);
    const isThisPage = found.region === region && found.name === typed;
    if (!found.region || isThisPage) return c.notFound();
    const path = [found.name, ...rest].map(encodeURIComponent).join("/");
    return c.redirect(`${regions[found.region]}/${path}/`);
  }

  return app;
}
