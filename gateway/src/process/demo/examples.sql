-- Revenue by country
SELECT country, sum(quantity * price) AS revenue
FROM orders JOIN customers c ON c.id = customer_id JOIN products p ON p.id = product_id
GROUP BY country ORDER BY revenue DESC;

-- Similar products
SELECT name, price FROM products
ORDER BY embedding <=> (SELECT embedding FROM products WHERE id = 1) LIMIT 5;

-- A query that needs one shard
EXPLAIN SELECT * FROM orders WHERE customer_id = 7;

-- Replicas and leaders
SELECT shard_id, node_name, role, state FROM cortex.replicas ORDER BY 1, 2;
