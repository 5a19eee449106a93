//! `cargo xtask bench vector`: measures recall and speed of vector searches over the wire, and the
//! cost of an index.
//!
//! CortexDB and an optional local PostgreSQL with pgvector get the same table, statements and
//! client. The main figure is server CPU time per query at equal recall. It is independent of the
//! client and depends little on other load. The exact results come from CortexDB before the table
//! has an index.

use std::{path::Path, time::Instant};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::{Parameter, Target},
    embeddings::{self, DIM, Data},
};

use crate::{
    bench::{compare_cpu, ratio},
    measure::ServerProcesses,
    peer::Peer,
};

const K: usize = 10;
/// Queries whose exact answers are computed: each of them reads the whole table.
const QUERIES: usize = 300;
const EF: [usize; 7] = [10, 20, 40, 64, 100, 200, 400];
/// Filters that select 50 %, 10 %, 1 % and 0.1 % of the rows, by the 1,000 values of `bucket`.
const BUCKETS: [usize; 4] = [500, 100, 10, 1];
/// The minimum recall at which searches are compared.
const RECALL: f64 = 0.95;
/// The recall at which searches are compared by latency, and the number of alternating runs.
const HIGH_RECALL: f64 = 0.99;
const TURNS: usize = 5;
/// Rows of one message of COPY.
const COPY_ROWS: usize = 1_000;

pub struct Plan {
    pub rows: usize,
    pub shards: usize,
    pub seconds: f64,
    pub unfiltered: bool,
    pub compare_only: bool,
    pub pgvector: Option<String>,
    pub faiss: bool,
}

pub fn run(binary: &Path, plan: &Plan) -> Result<()> {
    let data = Data::load(plan.rows);
    println!("{} vectors of {DIM} dimensions, real: {}", data.vectors.len(), data.is_real);
    let cortex = CortexServer::start_binary(binary, plan.shards)?;
    let cortex = Side {
        name: "CortexDB",
        target: cortex.target.clone(),
        setup: &["SET cortex.vector_exact_below = 0"],
        server: Some(cortex),
    };
    let pgvector = match &plan.pgvector {
        Some(url) => Some(Side {
            name: "pgvector",
            target: Target::parse(url).context("not postgres://user@host:port/database")?,
            // Without this setting, a filter leaves fewer than k rows, and the results are not
            // comparable.
            setup: &["SET hnsw.iterative_scan = relaxed_order", "SET max_parallel_workers = 2"],
            server: None,
        }),
        None => None,
    };
    let buckets: &[usize] = if plan.unfiltered { &[] } else { &BUCKETS };
    let filters: Vec<Option<usize>> =
        std::iter::once(None).chain(buckets.iter().copied().map(Some)).collect();
    let mut truth = Vec::new();
    let mut best: Vec<Vec<Option<f64>>> = Vec::new();
    for side in std::iter::once(&cortex).chain(&pgvector) {
        let mut client = side.load(plan, &data)?;
        if truth.is_empty() {
            for filter in &filters {
                prepare(&mut client, *filter)?;
                truth.push(answers(&mut client, &data)?);
            }
        }
        side.build(&mut client)?;
        side.processes(&mut client)?.wait_until_idle()?;
        if plan.compare_only {
            continue;
        }
        let mut of_side = Vec::new();
        for (filter, truth) in filters.iter().zip(&truth) {
            prepare(&mut client, *filter)?;
            let mut cheapest: Option<f64> = None;
            for ef in EF {
                client.simple(&format!("SET hnsw.ef_search = {ef}"))?;
                let point = side.measure(&mut client, &data, truth, plan.seconds)?;
                println!(
                    "{}, {}, ef {ef}: recall {:.3}, {:.0} queries/s, {:.0} us of CPU each, {} short answers",
                    side.name,
                    describe(*filter),
                    point.recall,
                    point.rate,
                    point.cpu_us,
                    point.short
                );
                if point.recall >= RECALL && cheapest.is_none_or(|cheapest| point.cpu_us < cheapest)
                {
                    cheapest = Some(point.cpu_us);
                }
            }
            of_side.push(cheapest);
        }
        best.push(of_side);
    }
    if let [ours, theirs] = &best[..] {
        for ((filter, ours), theirs) in filters.iter().zip(ours).zip(theirs) {
            let what = describe(*filter);
            match (ours, theirs) {
                (Some(ours), Some(theirs)) => println!(
                    "{what}, recall {RECALL} or more: {ours:.0} us against {theirs:.0} us of CPU, {:.1} times as many queries",
                    theirs / ours
                ),
                _ => println!("{what}: not both reach recall {RECALL}"),
            }
        }
    }
    if plan.faiss {
        against_faiss(&cortex, &data, &truth[0], plan.seconds)?;
    }
    let Some(pgvector) = &pgvector else { return Ok(()) };
    for (filter, truth) in filters.iter().zip(&truth) {
        in_turns([pgvector, &cortex], &data, *filter, truth, plan.seconds)?;
    }
    Ok(())
}

/// Compares the CPU time of a search with that of a library call, both at `HIGH_RECALL`.
fn against_faiss(cortex: &Side, data: &Data, truth: &[Vec<u64>], seconds: f64) -> Result<()> {
    let header = [DIM as f32, truth.len() as f32];
    let vectors = data.queries.iter().take(truth.len()).chain(&data.vectors).flatten();
    let input: Vec<u8> = header.iter().chain(vectors).flat_map(|it| it.to_le_bytes()).collect();
    let mut faiss = Peer::start("faiss", "faiss-cpu~=1.12", &input)?;
    let mut client =
        cortex.tuned(data, None, truth)?.context("CortexDB does not reach the recall")?;
    compare_cpu(
        &format!("search at recall {HIGH_RECALL}, against FAISS"),
        ["FAISS", "CortexDB"],
        TURNS as u32,
        |side| match side {
            0 => faiss.measure(&HIGH_RECALL.to_string()),
            _ => Ok(cortex.measure(&mut client, data, truth, seconds)?.cpu_us),
        },
    )
}

fn describe(filter: Option<usize>) -> String {
    filter.map_or("all rows".to_owned(), |n| format!("{} % of rows", n as f64 / 10.0))
}

/// Compares the searches per second of one client, which is the inverse of their mean latency.
/// Each side uses the least effort that reaches `HIGH_RECALL`.
fn in_turns(
    sides: [&Side; 2],
    data: &Data,
    filter: Option<usize>,
    truth: &[Vec<u64>],
    seconds: f64,
) -> Result<()> {
    let what = format!("{}, recall {HIGH_RECALL} (searches/s)", describe(filter));
    let tuned = (sides[0].tuned(data, filter, truth)?, sides[1].tuned(data, filter, truth)?);
    let (Some(first), Some(second)) = tuned else {
        println!("{what}: not both reach the recall");
        return Ok(());
    };
    let mut clients = [first, second];
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..TURNS {
        for ((side, client), rates) in sides.iter().zip(&mut clients).zip(&mut rates) {
            rates.push(side.measure(client, data, truth, seconds)?.rate);
        }
    }
    ratio(&what, sides.map(|side| side.name), &mut rates);
    Ok(())
}

/// One of the databases.
struct Side {
    name: &'static str,
    target: Target,
    /// Settings of the sessions that search.
    setup: &'static [&'static str],
    server: Option<CortexServer>,
}

/// What was measured at one setting.
struct Point {
    recall: f64,
    rate: f64,
    cpu_us: f64,
    /// Answers with fewer than k rows.
    short: usize,
}

impl Side {
    fn load(&self, plan: &Plan, data: &Data) -> Result<Client> {
        let mut client = Client::connect(&self.target)?;
        client.simple("CREATE EXTENSION IF NOT EXISTS vector")?;
        client.simple("DROP TABLE IF EXISTS items")?;
        let placement = match &self.server {
            Some(_) if plan.shards > 1 => " WITH (shard_by = 'hash(id)')",
            _ => "",
        };
        client.simple(&format!(
            "CREATE TABLE items (id int PRIMARY KEY, bucket int, embedding vector({DIM})){placement}"
        ))?;
        let since = Instant::now();
        client.copy_begin("COPY items FROM STDIN")?;
        for (n, vectors) in data.vectors.chunks(COPY_ROWS).enumerate() {
            let mut lines = String::new();
            for (i, vector) in vectors.iter().enumerate() {
                let id = n * COPY_ROWS + i + 1;
                // Spread over the vectors, whatever their order is.
                let bucket = id * 7_919 % 1_000;
                lines += &format!("{id}\t{bucket}\t{}\n", text(vector));
            }
            client.copy_data(lines.as_bytes())?;
        }
        let copied = client.copy_done()?.n_rows();
        ensure!(copied == data.vectors.len() as u64, "{copied} rows were copied");
        println!("{}: {copied} rows copied in {:.1} s", self.name, since.elapsed().as_secs_f64());
        // Users index the column that they filter by. A selective filter then needs no graph search.
        if !plan.unfiltered {
            client.simple("CREATE INDEX items_bucket ON items (bucket)")?;
        }
        client.simple("ANALYZE items")?;
        self.setup.iter().try_for_each(|setting| client.simple(setting).map(drop))?;
        Ok(client)
    }

    /// Returns a session whose searches just reach `HIGH_RECALL`, if any `ef_search` does.
    fn tuned(
        &self,
        data: &Data,
        filter: Option<usize>,
        truth: &[Vec<u64>],
    ) -> Result<Option<Client>> {
        let mut client = Client::connect(&self.target)?;
        client.simple(&self.setup.join(";"))?;
        // Under a filter, both servers may choose between the graph and an exact search.
        if filter.is_some() && self.server.is_some() {
            client.simple("RESET cortex.vector_exact_below")?;
        }
        prepare(&mut client, filter)?;
        for ef in (K..=EF[EF.len() - 1]).step_by(5) {
            client.simple(&format!("SET hnsw.ef_search = {ef}"))?;
            let recall = recall(&answers(&mut client, data)?, truth);
            if recall >= HIGH_RECALL {
                println!("{}: recall {recall:.3} from ef {ef} on", self.name);
                return Ok(Some(client));
            }
        }
        Ok(None)
    }

    fn build(&self, client: &mut Client) -> Result<()> {
        let (since, before) = (Instant::now(), self.cpu_seconds(client)?);
        // A build of this size needs the memory. CortexDB has no such setting and needs none.
        if self.server.is_none() {
            client.simple("SET maintenance_work_mem = '4GB'")?;
            client.simple("SET max_parallel_maintenance_workers = 1")?;
        }
        client.simple(
            "CREATE INDEX items_embedding ON items USING hnsw (embedding vector_cosine_ops)",
        )?;
        let seconds = since.elapsed().as_secs_f64();
        let cpu = self.cpu_seconds(client)? - before;
        let size =
            client.simple("SELECT pg_relation_size('items_embedding'), count(*) FROM items")?;
        let size = size.text();
        let number = |at: usize| -> Option<f64> { size.first()?.get(at)?.as_ref()?.parse().ok() };
        let per_row = number(0).zip(number(1)).map(|(bytes, rows)| bytes / rows);
        println!(
            "{}: index built in {seconds:.1} s, {cpu:.1} s of CPU, {:.0} bytes per vector",
            self.name,
            per_row.unwrap_or(f64::NAN)
        );
        Ok(())
    }

    fn measure(
        &self,
        client: &mut Client,
        data: &Data,
        truth: &[Vec<u64>],
        seconds: f64,
    ) -> Result<Point> {
        let found = answers(client, data)?;
        let recall = recall(&found, truth);
        let short =
            found.iter().zip(truth).filter(|(found, truth)| found.len() < truth.len()).count();
        let (since, before, mut n) = (Instant::now(), self.cpu_seconds(client)?, 0_u32);
        while since.elapsed().as_secs_f64() < seconds {
            n += answers(client, data)?.len() as u32;
        }
        let cpu = self.cpu_seconds(client)? - before;
        let n = f64::from(n);
        Ok(Point { recall, rate: n / since.elapsed().as_secs_f64(), cpu_us: cpu / n * 1e6, short })
    }

    fn processes(&self, client: &mut Client) -> Result<ServerProcesses> {
        match &self.server {
            Some(server) => Ok(ServerProcesses::of(server.process_id())),
            None => ServerProcesses::of_postgres(client),
        }
    }

    fn cpu_seconds(&self, client: &mut Client) -> Result<f64> {
        self.processes(client)?.cpu_seconds()
    }
}

fn recall(found: &[Vec<u64>], truth: &[Vec<u64>]) -> f64 {
    let each = found.iter().zip(truth).map(|(found, truth)| embeddings::recall(found, truth, K));
    each.sum::<f64>() / found.len() as f64
}

fn text(vector: &[f32]) -> String {
    let values: Vec<String> = vector.iter().map(f32::to_string).collect();
    format!("[{}]", values.join(","))
}

/// The search that is measured, with a filter if there is one.
fn prepare(client: &mut Client, bucket: Option<usize>) -> Result<()> {
    client.simple("DEALLOCATE ALL")?;
    let filter = bucket.map_or(String::new(), |bucket| format!(" WHERE bucket < {bucket}"));
    let sql = format!("SELECT id FROM items{filter} ORDER BY embedding <=> $1 LIMIT {K}");
    Ok(client.prepare("search", &sql, &[])?)
}

/// Runs every query once.
fn answers(client: &mut Client, data: &Data) -> Result<Vec<Vec<u64>>> {
    let mut found = Vec::with_capacity(QUERIES);
    for query in data.queries.iter().take(QUERIES) {
        let mut bytes = (query.len() as u16).to_be_bytes().to_vec();
        bytes.extend([0, 0]);
        query.iter().for_each(|x| bytes.extend(x.to_be_bytes()));
        let parameter = Parameter { oid: 0, binary: true, bytes: Some(bytes) };
        let reply = client.prepared("search", &[parameter], true)?;
        let id = |row: &Vec<Option<Vec<u8>>>| -> Option<u64> {
            let bytes: [u8; 4] = row.first()?.as_deref()?.try_into().ok()?;
            Some(u32::from_be_bytes(bytes).into())
        };
        found.push(reply.rows.iter().map(id).collect::<Option<_>>().context("an id is missing")?);
    }
    Ok(found)
}
