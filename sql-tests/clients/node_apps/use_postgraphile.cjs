// PostGraphile: introspects a schema, then runs queries and mutations on tables and functions.
//
// Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
const assert = require("node:assert/strict");
const { graphql } = require("graphql");
const { Pool } = require("pg");
const { createPostGraphileSchema, withPostGraphileContext } = require("postgraphile");

const SCHEMA = `
  CREATE SCHEMA blog;
  CREATE TYPE blog.status AS ENUM ('draft', 'published');
  CREATE TYPE blog.totals AS (posts int, likes int);
  CREATE TABLE blog.author (id serial PRIMARY KEY, first text NOT NULL, last text NOT NULL);
  CREATE TABLE blog.post (
    id serial PRIMARY KEY,
    author_id int NOT NULL REFERENCES blog.author,
    title text NOT NULL UNIQUE,
    status blog.status NOT NULL DEFAULT 'draft',
    likes int NOT NULL DEFAULT 0
  );
  CREATE INDEX ON blog.post (author_id);
  CREATE FUNCTION blog.author_name(author blog.author) RETURNS text LANGUAGE sql STABLE
    AS $$ SELECT author.first || ' ' || author.last $$;
  COMMENT ON FUNCTION blog.author_name(blog.author) IS 'The full name.';
  CREATE FUNCTION blog.search_posts(word text) RETURNS SETOF blog.post LANGUAGE sql STABLE
    AS $$ SELECT * FROM blog.post WHERE title ILIKE '%' || word || '%' ORDER BY title $$;
  CREATE FUNCTION blog.summary() RETURNS blog.totals LANGUAGE sql STABLE
    AS $$ SELECT count(*)::int, sum(likes)::int FROM blog.post $$;
  CREATE FUNCTION blog.like_post(post_id int, amount int DEFAULT 1) RETURNS blog.post
  LANGUAGE plpgsql STRICT AS $$
  DECLARE
    liked blog.post;
  BEGIN
    UPDATE blog.post SET likes = likes + amount WHERE id = post_id RETURNING * INTO liked;
    IF NOT FOUND THEN
      RAISE EXCEPTION 'post % does not exist', post_id;
    END IF;
    RETURN liked;
  END $$`;

async function main() {
  const pgPool = new Pool();
  await pgPool.query(SCHEMA);
  const schema = await createPostGraphileSchema(pgPool, "blog", { ignoreRBAC: false });
  assert.equal(schema.getType("Author").getFields().name.description, "The full name.");

  /** Runs an operation with one field and returns the value of the field. */
  async function ask(source) {
    const { data, errors } = await withPostGraphileContext({ pgPool }, (context) =>
      graphql(schema, source, null, context),
    );
    if (errors) throw errors[0];
    // Converts the objects of GraphQL, which have no prototype, to plain objects.
    return structuredClone(Object.values(data)[0]);
  }

  const { author } = await ask(`mutation {
    createAuthor(input: {author: {first: "Ann", last: "Lee"}}) { author { id name } } }`);
  assert.equal(author.name, "Ann Lee");
  const ids = [];
  for (const title of ["Cats", "Dogs", "More cats"]) {
    const { post } = await ask(`mutation {
      createPost(input: {post: {authorId: ${author.id}, title: "${title}"}}) { post { id } } }`);
    ids.push(post.id);
  }
  assert.deepEqual(
    await ask(`mutation {
      updatePostByTitle(input: {title: "Dogs", postPatch: {status: PUBLISHED}}) {
        post { status authorByAuthorId { name } } } }`),
    { post: { status: "PUBLISHED", authorByAuthorId: { name: "Ann Lee" } } },
  );
  const posts = { totalCount: 2, nodes: [{ title: "More cats" }], pageInfo: { hasNextPage: true } };
  assert.deepEqual(
    await ask(`{ allAuthors { nodes { name
      posts: postsByAuthorId(condition: {status: DRAFT}, orderBy: TITLE_DESC, first: 1) {
        totalCount nodes { title } pageInfo { hasNextPage } } } } }`),
    { nodes: [{ name: "Ann Lee", posts }] },
  );
  assert.deepEqual(await ask(`{ searchPosts(word: "cat") { totalCount nodes { title } } }`), {
    totalCount: 2,
    nodes: [{ title: "Cats" }, { title: "More cats" }],
  });

  const like = (input) => ask(`mutation { likePost(input: {${input}}) { post { title likes } } }`);
  assert.deepEqual(await like(`postId: ${ids[0]}`), { post: { title: "Cats", likes: 1 } });
  assert.equal((await like(`postId: ${ids[0]}, amount: 4`)).post.likes, 5);
  await assert.rejects(like("postId: -1"), { message: "post -1 does not exist" });
  assert.deepEqual(
    await ask(`mutation { deletePostById(input: {id: ${ids[1]}}) { post { title } } }`),
    { post: { title: "Dogs" } },
  );
  assert.deepEqual(await ask("{ summary { posts likes } }"), { posts: 2, likes: 5 });
  await pgPool.end();
  console.log("PostGraphile ok");
}

main();
