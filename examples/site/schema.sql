CREATE TABLE users (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    username text NOT NULL UNIQUE
);
CREATE TABLE posts (
    id uuid PRIMARY KEY,
    author uuid REFERENCES users ON DELETE CASCADE,  -- NULL: anonymous
    slug text NOT NULL,
    msg text,
    UNIQUE (author, slug)
);
