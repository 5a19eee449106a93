//! Generates the triggers, foreign keys, policies, defaults and indexes of a case.

use super::{cases::Generator, template::optional};

/// A schema change with the statements that undo it.
#[derive(Clone, PartialEq)]
pub struct Rule {
    pub label: String,
    /// A template.
    pub create: String,
    pub drop: String,
}

impl Generator {
    pub fn rules(&mut self) -> Vec<Rule> {
        let mut rules = Vec::new();
        if self.focus != "solo" && !self.one_in(5) {
            rules.push(self.foreign_key());
            if self.one_in(2) {
                let definition = "FOREIGN KEY (id) REFERENCES tail ON DELETE CASCADE";
                rules.push(constraint("second cascade", "leaf", definition));
            }
        }
        for n in 0..self.pick(&[0, 0, 1, 2, 3, 5]) {
            // Triggers fire in the order of their names, not of their creation.
            let name = format!("{}{n}", self.pick(&["a", "b", "c"]));
            let table = match self.focus {
                "solo" => "solo",
                focus => self.pick(&[focus, focus, "head", "tail", "tail", "leaf"]),
            };
            rules.push(match self.one_in(4) {
                true => self.statement_trigger(&name, table),
                false => self.row_trigger(&name, table),
            });
        }
        let table = self.focus;
        if self.one_in(4) {
            rules.push(self.policy(table));
        }
        if self.one_in(5) {
            let value = self.pick(&["note(0, 'default', 7)", "put(0, 7)", "stable_total_side()"]);
            rules.push(Rule {
                label: "default".into(),
                create: format!("ALTER TABLE {table} ALTER m SET DEFAULT {value}"),
                drop: format!("ALTER TABLE {table} ALTER m DROP DEFAULT"),
            });
        }
        if self.one_in(5) {
            let create = format!("CREATE INDEX by_n ON {table} (n, residue(m))");
            rules.push(Rule { label: "index".into(), create, drop: "DROP INDEX by_n".into() });
        }
        if self.one_in(8) {
            rules.push(constraint("check", "solo", "CHECK (residue(n) <> 3)"));
        }
        rules
    }

    fn foreign_key(&mut self) -> Rule {
        let actions = self.pick(&[
            "ON UPDATE CASCADE ON DELETE CASCADE",
            "ON UPDATE CASCADE ON DELETE CASCADE",
            "ON UPDATE CASCADE ON DELETE SET NULL (k)",
            "ON UPDATE RESTRICT ON DELETE CASCADE",
            "ON DELETE NO ACTION",
            "DEFERRABLE INITIALLY DEFERRED",
        ]);
        let definition = format!("FOREIGN KEY (id, k) REFERENCES head (id, k) {actions}");
        constraint("foreign key", "tail", &definition)
    }

    /// USING logs no calls, because the plan decides which rows it tests.
    fn policy(&mut self, table: &str) -> Rule {
        let visible = self.pick(&[
            "id <> 2",
            "n % 7 <> 0",
            "stable_peek_side(id) IS DISTINCT FROM 6",
            "EXISTS (SELECT FROM (SELECT id AS s FROM side) x WHERE s = id)",
            "id NOT IN (SELECT s.id FROM side s WHERE s.n = 6)",
            "(SELECT id FROM vacant LIMIT 1) IS NULL",
        ]);
        let check =
            self.pick(&["true", "n % 9 <> 0", "note(id, 'policy', n) <> 3", "logged(id) < 3"]);
        Rule {
            label: "policy".into(),
            create: format!(
                "ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; \
                 CREATE POLICY p ON {table} USING («{visible}¦true») WITH CHECK («{check}¦true»)"
            ),
            drop: format!(
                "DROP POLICY p ON {table}; ALTER TABLE {table} DISABLE ROW LEVEL SECURITY"
            ),
        }
    }

    fn events(&mut self, table: &str) -> &'static str {
        let column = if table == "head" { "UPDATE OF g" } else { "UPDATE OF n" };
        let all = "INSERT OR UPDATE OR DELETE";
        self.pick(&[all, all, all, "INSERT OR UPDATE", "INSERT", "UPDATE", "DELETE", column])
    }

    fn row_trigger(&mut self, name: &str, table: &str) -> Rule {
        let (timing, events) = (self.pick(&["BEFORE", "AFTER"]), self.events(table));
        let condition = match self.below(8) {
            0 => " WHEN (pg_trigger_depth() = 0)",
            1 | 2 if events.starts_with("UPDATE") => " WHEN (old.n <> new.n)",
            1 if !events.contains("DELETE") => " WHEN (note(new.id, 'when', new.n) % 2 = 0)",
            _ => "",
        };
        let other = self.target();
        let action = match self.below(12) {
            0..3 => "PERFORM put(i, old.n); ".into(),
            3 => "PERFORM bump_side(i); ".into(),
            4 => format!("IF pg_trigger_depth() = 1 THEN PERFORM bump_{other}(i); END IF; "),
            5 => {
                "IF tg_op <> 'DELETE' THEN new.m := logged(i); new.n := new.n + 1; END IF; ".into()
            }
            // A skipped cascade would leave rows that violate their foreign key.
            6 | 7 => "IF i % 3 = 0 AND pg_trigger_depth() = 1 THEN RETURN NULL; END IF; ".into(),
            8 => "IF new.n % 7 = 0 THEN RAISE 'rejected'; END IF; ".into(),
            _ => String::new(),
        };
        let log = format!(
            "RAISE NOTICE '%|{name} % % to %, reads %|%', i, tg_op, (old.k, old.n, old.m), \
             (new.k, new.n, new.m), «peek_{other}(i)¦0», «total_{other}()¦0»; "
        );
        let body = format!(
            "DECLARE i int := coalesce(new.id, old.id); BEGIN {}{}\
             IF tg_op = 'DELETE' THEN RETURN old; END IF; RETURN new; END",
            if self.one_in(5) { String::new() } else { optional(log) },
            optional(action)
        );
        let head = format!("{timing} {events} ON {table} FOR EACH ROW{}", optional(condition));
        trigger(format!("{timing} ROW"), name, table, &head, &body)
    }

    fn statement_trigger(&mut self, name: &str, table: &str) -> Rule {
        if self.one_in(3) {
            let (event, age) = self.pick(&[
                ("INSERT", "NEW"),
                ("UPDATE", "NEW"),
                ("UPDATE", "OLD"),
                ("DELETE", "OLD"),
            ]);
            let head = format!("AFTER {event} ON {table} REFERENCING {age} TABLE AS changed");
            let body = format!(
                "BEGIN RAISE NOTICE '0|{name} %', \
                 (SELECT string_agg(id || ':' || n, ' ' ORDER BY id, n) FROM changed); \
                 RETURN NULL; END"
            );
            return trigger("transition table".into(), name, table, &head, &body);
        }
        let (timing, events) = (self.pick(&["BEFORE", "AFTER"]), self.events(table));
        let body = format!(
            "BEGIN RAISE NOTICE '0|{name} %|%', tg_op, «total_{}()¦0»; {}RETURN NULL; END",
            self.target(),
            optional(self.pick(&["", "PERFORM put(0, 0); "]))
        );
        let head = format!("{timing} {events} ON {table}");
        trigger(format!("{timing} STATEMENT"), name, table, &head, &body)
    }
}

fn constraint(label: &str, table: &str, definition: &str) -> Rule {
    Rule {
        label: label.into(),
        create: format!("ALTER TABLE {table} ADD CONSTRAINT {table}_rule {definition}"),
        drop: format!("ALTER TABLE {table} DROP CONSTRAINT {table}_rule"),
    }
}

fn trigger(label: String, name: &str, table: &str, head: &str, body: &str) -> Rule {
    Rule {
        label,
        create: format!(
            "CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$;\n\
             CREATE TRIGGER {name} {head} EXECUTE FUNCTION {name}()"
        ),
        drop: format!("DROP TRIGGER {name} ON {table}; DROP FUNCTION {name}()"),
    }
}
