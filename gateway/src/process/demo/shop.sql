CREATE TABLE customers (
    id int PRIMARY KEY,
    name text NOT NULL,
    country text NOT NULL
) WITH (shard_by = 'hash(id)');

CREATE TABLE products (
    id int PRIMARY KEY,
    name text NOT NULL,
    category text NOT NULL,
    price numeric(8, 2) NOT NULL,
    embedding vector(16) NOT NULL
) WITH (shard_by = 'hash(id)');

CREATE TABLE orders (
    customer_id int NOT NULL REFERENCES customers,
    id bigint NOT NULL,
    product_id int NOT NULL,
    quantity int NOT NULL,
    placed_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (customer_id, id)
) WITH (shard_by = 'hash(customer_id)', colocate_with = 'customers');

CREATE TABLE heartbeats (id bigint PRIMARY KEY) WITH (shard_by = 'hash(id)');

COMMENT ON TABLE heartbeats IS 'One row for each acknowledged write of the failover check';

INSERT INTO customers
SELECT n, 'Customer ' || n, (ARRAY['US', 'DE', 'JP', 'BR', 'IN', 'FR', 'KE'])[1 + n % 7]
FROM generate_series(1, 1000) n;

-- A product's vector depends mostly on its kind, then on its material and its color.
INSERT INTO products
SELECT n,
    (ARRAY['Red', 'Blue', 'Green', 'Black', 'White', 'Yellow', 'Gray'])[1 + n % 7] || ' '
        || (ARRAY['steel', 'bamboo', 'canvas', 'ceramic', 'oak'])[1 + n % 5] || ' '
        || (ARRAY['mug', 'lamp', 'chair', 'backpack', 'bottle', 'desk', 'bowl', 'tent', 'shelf'])[1 + n % 9]
        || ' ' || n,
    (ARRAY['kitchen', 'home', 'office', 'outdoor', 'outdoor', 'office', 'kitchen', 'outdoor', 'home'])[1 + n % 9],
    5 + n * 37 % 19500 / 100.0,
    array_agg(round((sin((1 + n % 9) * d * 1.7) + 0.4 * cos((1 + n % 5) * d * 2.3)
        + 0.2 * sin((1 + n % 7) * d * 3.1) + 0.15 * sin(n * d * 0.37))::numeric, 3)::real ORDER BY d)::vector
FROM generate_series(1, 3000) n, generate_series(1, 16) d
GROUP BY n;

INSERT INTO orders
SELECT 1 + n * 7 % 1000, n, 1 + n * 131 % 3000, 1 + n % 4, now() - n * interval '2 minutes'
FROM generate_series(1, 20000) n;

CREATE INDEX ON products USING hnsw (embedding vector_cosine_ops);

ANALYZE;
