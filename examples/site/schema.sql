CREATE TABLE users (
    id serial PRIMARY KEY,
    username text NOT NULL UNIQUE,
    email text UNIQUE
);
CREATE TABLE posts (
    id serial PRIMARY KEY,
    author integer REFERENCES users ON DELETE CASCADE,  -- NULL: anonymous
    title text,
    slug text NOT NULL,
    msg text,
    CONSTRAINT posts_slug_key UNIQUE (author, slug)
);
CREATE UNIQUE INDEX posts_anonymous_key ON posts (slug) WHERE author IS NULL;
