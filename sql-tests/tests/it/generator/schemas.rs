//! Generates schemas with unique keys and foreign keys, placements for them, and transactions that
//! often violate them.

use super::Generator;

pub const TABLES: [&str; 3] = ["r0", "r1", "r2"];

const PLACEMENTS: &[&str] = &[
    "'none'",
    "'reference'",
    "'hash(t)'",
    "'hash(t)'",
    "'hash(t)'",
    "'hash(id)'",
    "'hash(p)'",
    "'hash(t, u)'",
    "'hash(t)', colocate_with = 'none'",
];

const ACTIONS: &[&str] =
    &["NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT"];

const PARTITIONINGS: &[(&str, [&str; 3])] = &[
    (
        "RANGE",
        [
            "FOR VALUES FROM (MINVALUE) TO (3)",
            "FOR VALUES FROM (3) TO (6)",
            "FOR VALUES FROM (7) TO (MAXVALUE)",
        ],
    ),
    ("RANGE", ["FOR VALUES FROM (1) TO (4)", "DEFAULT", "FOR VALUES FROM (6) TO (9)"]),
    ("LIST", ["DEFAULT", "FOR VALUES IN (1, 4, 8)", "FOR VALUES IN (0, 2, NULL)"]),
    (
        "HASH",
        [
            "FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
            "FOR VALUES WITH (MODULUS 4, REMAINDER 0)",
            "FOR VALUES WITH (MODULUS 4, REMAINDER 2)",
        ],
    ),
];

impl Generator {
    /// Returns the statements that create `TABLES`. Each has the unique key `id` or `(t, id)`.
    pub fn schema(&mut self) -> Vec<String> {
        let (mut statements, mut keys) = (Vec::new(), Vec::new());
        for table in TABLES {
            let key = self.pick(&["id", "id", "id", "t, id"]);
            let kind = self.pick(&["PRIMARY KEY", "PRIMARY KEY", "UNIQUE"]);
            let reference = self.pick(&["int", "int", "int8"]);
            statements.push(format!(
                "CREATE TABLE {table} (id int, t int, u int, c text, p {reference} DEFAULT 1, v int, {kind} ({key}))"
            ));
            keys.push(key);
            for _ in 0..self.below(3) {
                statements.push(self.unique_key(table));
            }
        }
        // One foreign key for each table, because PostgreSQL orders several actions by their names.
        for (position, table) in TABLES.into_iter().enumerate() {
            if position == 0 && !self.one_in(3) {
                continue;
            }
            let at = if self.one_in(6) { position } else { position.saturating_sub(1) };
            let (parent, key, columns) = (TABLES[at], keys[at], keys[at].replace("id", "p"));
            let actions = if at == position { &["NO ACTION", "CASCADE"][..] } else { ACTIONS };
            let (on_delete, on_update) = (self.pick(actions), self.pick(actions));
            let deferral = self.pick(&["", "", "DEFERRABLE INITIALLY DEFERRED"]);
            statements.push(format!(
                "ALTER TABLE {table} ADD FOREIGN KEY ({columns}) REFERENCES {parent} ({key}) \
                 ON DELETE {on_delete} ON UPDATE {on_update} {deferral}"
            ));
        }
        statements
    }

    /// Like `schema`, with tables that are partitioned by `id`. Some values have no partition.
    pub fn partitioned_schema(&mut self) -> Vec<String> {
        let mut statements = Vec::new();
        for table in TABLES {
            let (strategy, bounds) = PARTITIONINGS[self.below(PARTITIONINGS.len())];
            let kind = self.pick(&["PRIMARY KEY", "PRIMARY KEY", "UNIQUE"]);
            statements.push(format!(
                "CREATE TABLE {table} (id int NOT NULL, t int, u int, c text, p int DEFAULT 1, v int, {kind} (id)) \
                 PARTITION BY {strategy} (id)"
            ));
            for (n, bound) in bounds.into_iter().enumerate() {
                let part = format!("{table}_{n}");
                statements.push(match self.below(4) {
                    0 => format!(
                        "CREATE TABLE {part} (v int, x int, p int, c text, u int, t int, id int NOT NULL); \
                         ALTER TABLE {part} DROP x; ALTER TABLE {table} ATTACH PARTITION {part} {bound}"
                    ),
                    1 => format!(
                        "CREATE TABLE {part} PARTITION OF {table} {bound} PARTITION BY LIST (id); \
                         CREATE TABLE {part}_odd PARTITION OF {part} FOR VALUES IN (1, 3, 5, 7, 9); \
                         CREATE TABLE {part}_even PARTITION OF {part} DEFAULT"
                    ),
                    _ => format!("CREATE TABLE {part} PARTITION OF {table} {bound}"),
                });
            }
            statements.push(format!("CREATE INDEX ON {table} ({})", self.pick(&["u", "t, p"])));
        }
        for [parent, table] in TABLES.array_windows() {
            let (on_delete, on_update) = (self.pick(ACTIONS), self.pick(ACTIONS));
            let deferral = self.pick(&["", "", "DEFERRABLE INITIALLY DEFERRED"]);
            statements.push(format!(
                "ALTER TABLE {table} ADD FOREIGN KEY (p) REFERENCES {parent} (id) \
                 ON DELETE {on_delete} ON UPDATE {on_update} {deferral}"
            ));
        }
        statements
    }

    /// Returns a statement that fails if the table has duplicates.
    pub fn unique_key(&mut self, table: &str) -> String {
        let key = self.pick(&[
            "ALTER TABLE % ADD UNIQUE (u)",
            "ALTER TABLE % ADD UNIQUE (t, u)",
            "ALTER TABLE % ADD UNIQUE NULLS NOT DISTINCT (u, c)",
            "ALTER TABLE % ADD UNIQUE (c, v) DEFERRABLE INITIALLY DEFERRED",
            "CREATE UNIQUE INDEX ON % (lower(c))",
            "CREATE UNIQUE INDEX ON % (u DESC) INCLUDE (v) WHERE v > 1",
            "CREATE UNIQUE INDEX ON % (c, (u % 5))",
        ]);
        key.replacen('%', table, 1)
    }

    pub fn placement(&mut self, table: &str) -> String {
        format!("ALTER TABLE {table} SET (shard_by = {})", self.pick(PLACEMENTS))
    }

    fn key_value(&mut self, column: &str) -> String {
        let n_values = match column {
            "id" | "p" => 10,
            "u" | "c" => 24,
            _ => 4,
        };
        let value = self.below(n_values);
        match column {
            "id" => value.to_string(),
            _ if self.one_in(if column == "p" { 4 } else { 10 }) => "NULL".to_owned(),
            "c" => format!("'{}{value}'", self.pick(&["k", "K"])),
            _ => value.to_string(),
        }
    }

    fn keyed_row(&mut self) -> String {
        format!("({})", ["id", "t", "u", "c", "p", "v"].map(|it| self.key_value(it)).join(", "))
    }

    fn key_condition(&mut self) -> String {
        let column = self.pick(&["id", "id", "id", "u", "t", "p"]);
        let value = self.key_value(column);
        match self.below(8) {
            0 => format!("{column} IN ({value}, {})", self.key_value(column)),
            1 => format!("{column} = {value} AND t = {}", self.key_value("t")),
            2 => format!("lower(c) = lower({})", self.key_value("c")),
            _ => format!("{column} = {value}"),
        }
    }

    /// Returns a statement whose result does not depend on the order of the rows.
    pub fn keyed_statement(&mut self) -> String {
        let (table, condition) = (self.pick(&TABLES), self.key_condition());
        let column = self.pick(&["id", "t", "t", "u", "c", "p", "v"]);
        let (value, row) = (self.key_value(column), self.keyed_row());
        match self.below(20) {
            0..=4 => format!("INSERT INTO {table} VALUES {row}"),
            5 => format!("INSERT INTO {table} VALUES {row}, {} RETURNING *", self.keyed_row()),
            6 => format!(
                "INSERT INTO {table} VALUES {row}, {}, {} ON CONFLICT DO NOTHING RETURNING *",
                self.keyed_row(),
                self.keyed_row()
            ),
            7 | 8 => format!(
                "INSERT INTO {table} VALUES {row} ON CONFLICT ({}) DO UPDATE SET {column} = excluded.{column} RETURNING *",
                self.pick(&["id", "id", "id", "t, id", "u", "lower(c)"])
            ),
            9..=12 => {
                format!("UPDATE {table} SET {column} = {value} WHERE {condition} RETURNING *")
            }
            13 | 14 => format!("DELETE FROM {table} WHERE {condition} RETURNING id"),
            15 => format!(
                "MERGE INTO {table} x USING (SELECT {} AS id) s ON x.id = s.id \
                 WHEN MATCHED THEN UPDATE SET {column} = {value} WHEN NOT MATCHED THEN INSERT VALUES {row}",
                self.key_value("id")
            ),
            16 => format!(
                "SELECT * FROM {table} x JOIN (SELECT * FROM {} WHERE {condition}) y ON x.id = y.p",
                self.pick(&TABLES)
            ),
            17 => {
                let limit = self.pick(&[
                    "",
                    "OFFSET 1",
                    "LIMIT (SELECT 2)",
                    "OFFSET (SELECT 1) LIMIT 2",
                    "FETCH FIRST ROW WITH TIES",
                ]);
                let rows = format!(
                    "(SELECT * FROM {table} WHERE {condition} ORDER BY id, {table}::text COLLATE \"C\" {limit})"
                );
                match self.below(4) {
                    0 => format!("{rows} FOR UPDATE"),
                    1 => format!("SELECT * FROM {rows} s FOR SHARE SKIP LOCKED"),
                    _ => format!("SELECT * FROM {table} WHERE {condition} FOR UPDATE"),
                }
            }
            _ => format!("SELECT * FROM {table} WHERE {condition}"),
        }
    }

    /// Returns the statements of a transaction, or none for a single statement.
    pub fn n_statements_in_block(&mut self) -> Option<usize> {
        self.one_in(4).then(|| 2 + self.below(5))
    }

    /// Returns a statement that changes where the rows are, or how they are stored.
    pub fn relocation(&mut self) -> String {
        let table = self.pick(&TABLES);
        match self.below(4) {
            0 => format!("VACUUM {table}"),
            1 => format!("REINDEX TABLE {table}"),
            _ => self.placement(table),
        }
    }
}
