//! The five transactions of the order entry application.

use anyhow::Result;

use super::{DISTRICTS, OrderEntry};
use crate::bench_applications::clients::{Session, integer};

/// The stock level covers the items of this many latest orders.
const LATEST_ORDERS: u64 = 20;

impl OrderEntry {
    /// Runs one transaction of the mix, in the session's own warehouse.
    pub fn transaction(&self, session: &mut Session) -> Result<()> {
        let (w, d) = (1 + session.index % self.n_warehouses, session.random(1, DISTRICTS));
        session.run("BEGIN", &[])?;
        match session.random(1, 100) {
            1..=45 => self.new_order(session, w, d),
            46..=88 => self.payment(session, w, d),
            89..=92 => self.order_status(session, w, d),
            93..=96 => (1..=DISTRICTS).try_for_each(|d| deliver_oldest_order(session, w, d)),
            _ => stock_level(session, w, d),
        }?;
        session.run("COMMIT", &[]).map(drop)
    }

    fn new_order(&self, session: &mut Session, w: u64, d: u64) -> Result<()> {
        let (c, n_lines) = (session.random(1, self.n_customers), session.random(5, 15));
        session.run_one(
            "SELECT c.discount, c.last_name, x.tax FROM customers c JOIN warehouses x ON x.w = c.w \
             WHERE c.w = $1 AND c.d = $2 AND c.c = $3",
            &[&w, &d, &c],
        )?;
        let sql = "SELECT next_order, tax FROM districts WHERE w = $1 AND d = $2 FOR UPDATE";
        let o = integer(&session.run_one(sql, &[&w, &d])?, 0)?;
        let sql = "UPDATE districts SET next_order = next_order + 1 WHERE w = $1 AND d = $2";
        session.run_one(sql, &[&w, &d])?;
        let sql = "INSERT INTO orders VALUES ($1, $2, $3, $4, localtimestamp, NULL, $5)";
        session.run_one(sql, &[&w, &d, &o, &c, &n_lines])?;
        session.run_one("INSERT INTO open_orders VALUES ($1, $2, $3)", &[&w, &d, &o])?;
        let mut items: Vec<u64> = (0..n_lines).map(|_| session.random(1, self.n_items)).collect();
        // All clients lock stock rows in the same order, which prevents deadlocks.
        items.sort_unstable();
        for (n, item) in (1_u64..).zip(items) {
            let quantity = session.random(1, 10);
            take_from_stock(session, w, item, quantity)?;
            session.run_one(
                "INSERT INTO order_lines VALUES ($1, $2, $3, $4, $5, $6, $7, NULL, $8)",
                &[&w, &d, &o, &n, &item, &quantity, &(quantity * 5), &"standard parcel delivery"],
            )?;
        }
        Ok(())
    }

    fn payment(&self, session: &mut Session, w: u64, d: u64) -> Result<()> {
        let amount = format!("{}.{:02}", session.random(1, 4999), session.random(0, 99));
        let sql = "UPDATE warehouses SET revenue = revenue + $2 WHERE w = $1 RETURNING name";
        session.run_one(sql, &[&w, &amount])?;
        let sql =
            "UPDATE districts SET revenue = revenue + $3 WHERE w = $1 AND d = $2 RETURNING name";
        session.run_one(sql, &[&w, &d, &amount])?;
        let c = self.find_customer(session, w, d)?;
        session.run_one(
            "UPDATE customers SET balance = balance - $4, n_payments = n_payments + 1 \
             WHERE w = $1 AND d = $2 AND c = $3 RETURNING first_name, last_name, balance",
            &[&w, &d, &c, &amount],
        )?;
        let sql = "INSERT INTO payments VALUES ($1, $2, $3, $4, localtimestamp)";
        session.run_one(sql, &[&w, &d, &c, &amount]).map(drop)
    }

    fn order_status(&self, session: &mut Session, w: u64, d: u64) -> Result<()> {
        let c = self.find_customer(session, w, d)?;
        session.run_one(
            "SELECT first_name, last_name, balance FROM customers WHERE w = $1 AND d = $2 AND c = $3",
            &[&w, &d, &c],
        )?;
        let latest = session.run_one(
            "SELECT o, created_at, carrier FROM orders WHERE w = $1 AND d = $2 AND c = $3 \
             ORDER BY o DESC LIMIT 1",
            &[&w, &d, &c],
        )?;
        session.run(
            "SELECT item, quantity, amount, delivered_at FROM order_lines \
             WHERE w = $1 AND d = $2 AND o = $3",
            &[&w, &d, &integer(&latest, 0)?],
        )?;
        Ok(())
    }

    /// Returns a customer ID. Six in ten customers are found by their last name.
    fn find_customer(&self, session: &mut Session, w: u64, d: u64) -> Result<u64> {
        if session.random(1, 10) > 6 {
            return Ok(session.random(1, self.n_customers));
        }
        let name = format!("name{}", session.random(0, self.n_names() - 1));
        let found = session.run(
            "SELECT c FROM customers WHERE w = $1 AND d = $2 AND last_name = $3 ORDER BY first_name",
            &[&w, &d, &name],
        )?;
        integer(&found, found.rows.len() / 2)
    }
}

fn take_from_stock(session: &mut Session, w: u64, item: u64, quantity: u64) -> Result<()> {
    session.run_one("SELECT price, name FROM items WHERE item = $1", &[&item])?;
    let sql = "SELECT quantity, label FROM stock WHERE w = $1 AND item = $2 FOR UPDATE";
    let available = integer(&session.run_one(sql, &[&w, &item])?, 0)?;
    let restocked = if available < quantity + 10 { available + 91 } else { available };
    session.run_one(
        "UPDATE stock SET quantity = $3, n_sold = n_sold + $4 WHERE w = $1 AND item = $2",
        &[&w, &item, &(restocked - quantity), &quantity],
    )?;
    Ok(())
}

fn deliver_oldest_order(session: &mut Session, w: u64, d: u64) -> Result<()> {
    let sql = "SELECT o FROM open_orders WHERE w = $1 AND d = $2 ORDER BY o LIMIT 1";
    let oldest = session.run(sql, &[&w, &d])?;
    if oldest.rows.is_empty() {
        return Ok(());
    }
    let (o, carrier) = (integer(&oldest, 0)?, session.random(1, 10));
    let sql = "DELETE FROM open_orders WHERE w = $1 AND d = $2 AND o = $3";
    // Another client of the same warehouse may have delivered the order first.
    if session.run(sql, &[&w, &d, &o])?.n_rows() == 0 {
        return Ok(());
    }
    let sql = "UPDATE orders SET carrier = $4 WHERE w = $1 AND d = $2 AND o = $3 RETURNING c";
    let c = integer(&session.run_one(sql, &[&w, &d, &o, &carrier])?, 0)?;
    session.run(
        "UPDATE order_lines SET delivered_at = localtimestamp WHERE w = $1 AND d = $2 AND o = $3",
        &[&w, &d, &o],
    )?;
    let sql = "SELECT sum(amount)::int FROM order_lines WHERE w = $1 AND d = $2 AND o = $3";
    let total = integer(&session.run_one(sql, &[&w, &d, &o])?, 0)?;
    session.run_one(
        "UPDATE customers SET balance = balance + $4, n_deliveries = n_deliveries + 1 \
         WHERE w = $1 AND d = $2 AND c = $3",
        &[&w, &d, &c, &total],
    )?;
    Ok(())
}

fn stock_level(session: &mut Session, w: u64, d: u64) -> Result<()> {
    let sql = "SELECT next_order FROM districts WHERE w = $1 AND d = $2";
    let next = integer(&session.run_one(sql, &[&w, &d])?, 0)?;
    let threshold = session.random(10, 20);
    session.run_one(
        "SELECT count(DISTINCT s.item) FROM order_lines l \
         JOIN stock s ON s.w = l.w AND s.item = l.item \
         WHERE l.w = $1 AND l.d = $2 AND l.o >= $3 AND l.o < $4 AND s.quantity < $5",
        &[&w, &d, &next.saturating_sub(LATEST_ORDERS), &next, &threshold],
    )?;
    Ok(())
}
