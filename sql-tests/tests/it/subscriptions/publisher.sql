ALTER TABLE history REPLICA IDENTITY FULL;
ALTER TABLE accounts ALTER body SET STORAGE EXTERNAL;
ALTER TABLE users ALTER body SET STORAGE EXTERNAL;
CREATE SEQUENCE ids START 1000;
INSERT INTO accounts SELECT g, 0, repeat(md5(g::text), g % 3 * 400) FROM generate_series(1, 60) g;
INSERT INTO users SELECT g, g % 7, g, repeat(md5(g::text), g % 3 * 400) FROM generate_series(1, 60) g;
INSERT INTO days SELECT g, g / 3.0, ARRAY['a b', NULL] FROM generate_series(1, 60) g;
INSERT INTO kinds SELECT g, 0 FROM generate_series(1, 5) g;
INSERT INTO history SELECT g % 9, 0, '{}' FROM generate_series(1, 30) g;
CREATE PUBLICATION p FOR ALL TABLES;

-- Transactions whose changes would be wrong if they were lost, repeated or reordered.
CREATE PROCEDURE churn(n_transactions int) LANGUAGE plpgsql AS $$
DECLARE
  a int; u users; v users;
BEGIN
  FOR i IN 1..n_transactions LOOP
    SELECT id INTO a FROM accounts ORDER BY random() LIMIT 1;
    SELECT * INTO u FROM users ORDER BY random() LIMIT 1;
    SELECT * INTO v FROM users WHERE id <> u.id ORDER BY random() LIMIT 1;
    UPDATE accounts SET n = n + 1 WHERE id = a;
    INSERT INTO history VALUES (a % 9, i % 3, '{"a": 1}');
    CASE (random() * 8)::int
      WHEN 0 THEN UPDATE accounts SET id = nextval('ids') WHERE id = a;
      WHEN 1 THEN UPDATE users SET tenant = random() * 20 WHERE id IN (u.id, v.id);
      WHEN 2 THEN
        UPDATE users SET mail = -1 WHERE id = u.id;
        UPDATE users SET mail = u.mail WHERE id = v.id;
        UPDATE users SET mail = v.mail WHERE id = u.id;
      WHEN 3 THEN
        DELETE FROM users WHERE id = u.id;
        INSERT INTO users VALUES (u.id, random() * 20, u.mail, u.body);
      WHEN 4 THEN DELETE FROM history WHERE ctid = (SELECT ctid FROM history ORDER BY random() LIMIT 1);
      WHEN 5 THEN
        UPDATE history SET account = (account + 1) % 9
        WHERE ctid = (SELECT ctid FROM history ORDER BY random() LIMIT 1);
      WHEN 6 THEN UPDATE days SET id = nextval('ids'), n = n + 1 WHERE id = (SELECT min(id) FROM days);
      ELSE UPDATE kinds SET n = n + 1 WHERE id = 1 + i % 5;
    END CASE;
    INSERT INTO scratch VALUES (nextval('ids'), now());
    IF i % 97 = 0 THEN
      TRUNCATE scratch;
      INSERT INTO scratch VALUES (0, NULL);
    END IF;
    COMMIT;
  END LOOP;
END $$;
