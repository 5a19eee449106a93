//! Functions, triggers and pipelines that run and commit in a shard's process.
//!
//! Each takes effect once and as a whole, and reads the newest acknowledged reference row.

use std::cell::Cell;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{Workload, ledger::Ledger};
use crate::{
    client::{Client, integers},
    world::{history::violation, random},
};

#[derive(Default)]
pub struct Delegation {
    payments: Ledger,
    cards: Ledger,
    /// The highest rate whose update was acknowledged.
    rate: Cell<i64>,
}

impl Delegation {
    /// Inserts two rows with global keys in one pipeline. Only the first has the ledger's ID.
    async fn issue_cards(&self, client: &mut Client) -> Result<()> {
        let (id, payer) = (self.cards.begin(), random::within(1..7));
        let inserts =
            [id, -id - 1].map(|id| format!("INSERT INTO bank_cards VALUES ({payer}, {id})"));
        let answer = client.run(inserts.join("; ")).await;
        self.cards.end(id, &answer);
        answer?;
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for Delegation {
    fn name(&self) -> &'static str {
        "delegation"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE rates (id int PRIMARY KEY, rate int) WITH (shard_by = 'reference')",
            "INSERT INTO rates VALUES (1, 0)",
            "CREATE TABLE payers (payer int PRIMARY KEY, n int) WITH (shard_by = 'hash(payer)')",
            "INSERT INTO payers SELECT payer, 0 FROM generate_series(1, 6) AS payer",
            "CREATE TABLE payments (payer int, id int) WITH (shard_by = 'hash(payer)')",
            "CREATE TABLE bank_cards (payer int, id int PRIMARY KEY) WITH (shard_by = 'hash(payer)')",
            "CREATE FUNCTION count_payment() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                UPDATE payers SET n = n + 1 WHERE payer = NEW.payer; RETURN NULL; END $$",
            "CREATE TRIGGER counts AFTER INSERT ON payments
                FOR EACH ROW EXECUTE FUNCTION count_payment()",
            "CREATE FUNCTION pay(who int, what int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO payments VALUES (who, what);
                RETURN (SELECT rate FROM rates WHERE id = 1); END $$",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        3
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        if random::one_in(4) {
            let rows = client.run("UPDATE rates SET rate = rate + 1 RETURNING rate").await?;
            self.rate.set(integers(&rows, 0).into_iter().fold(self.rate.get(), i64::max));
            return Ok(());
        }
        if random::one_in(4) {
            return self.issue_cards(client).await;
        }
        let (id, payer, rate) = (self.payments.begin(), random::within(1..7), self.rate.get());
        let read = "SELECT rate FROM rates WHERE id = 1";
        let insert = format!("INSERT INTO payments VALUES ({payer}, {id})");
        let sql = match random::within(0..3) {
            0 => format!("SELECT pay({payer}, {id})"),
            1 => format!("{insert} RETURNING ({read})"),
            _ => format!("{insert}; {read}"),
        };
        let answer = client.run(sql).await;
        self.payments.end(id, &answer);
        if !matches!(integers(&answer?, 0)[..], [seen] if seen >= rate) {
            violation(format_args!("rates: payment {id} misses the acknowledged rate {rate}"));
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        self.payments.check_table(client, "payments").await?;
        for half in
            ["id FROM bank_cards WHERE id >= 0", "-id - 1 AS id FROM bank_cards WHERE id < 0"]
        {
            self.cards.check_table(client, &format!("(SELECT {half}) AS cards")).await?;
        }
        let wrong = "SELECT payer FROM payers p
            WHERE n <> (SELECT count(*) FROM payments WHERE payer = p.payer)";
        if let Some(payer) = integers(&client.run(wrong).await?, 0).first() {
            violation(format_args!("payers: the trigger has miscounted the payments of {payer}"));
        }
        Ok(())
    }
}
