// graphile-worker: migrates, adds jobs, replaces jobs by key, retries and runs jobs.
//
// Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
const assert = require("node:assert/strict");
const { EventEmitter, once } = require("node:events");
const { Logger, makeWorkerUtils, run, runMigrations, runOnce } = require("graphile-worker");
const { Pool } = require("pg");

// The worker logs most database errors and continues, so the test collects the logged errors.
const errors = [];
const logger = new Logger(() => (level, message) => {
  if (level === "error" && !message.includes("planned failure")) errors.push(message);
});
const pgPool = new Pool();
pgPool.on("error", (error) => errors.push(error));
pgPool.on("connect", (client) => client.on("error", (error) => errors.push(error)));
const options = { pgPool, logger, noHandleSignals: true };

const rows = async (text) => (await pgPool.query({ text, rowMode: "array" })).rows;
const jobs = (columns) => rows(`SELECT ${columns} FROM graphile_worker.jobs ORDER BY id`);

const done = [];
const taskList = {
  note: (payload) => {
    done.push(payload);
  },
  flaky: (_, { job }) => {
    if (job.attempts === 1) throw new Error("planned failure");
    done.push(job.attempts);
  },
};

/** Runs the jobs that are due and returns the values that their tasks recorded. */
async function work() {
  await runOnce({ ...options, taskList });
  assert.deepEqual(errors, []);
  // The worker deletes or reschedules the last job in the background.
  while ((await jobs("locked_at")).some(([time]) => time)) {
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  return done.splice(0);
}

async function order(utils) {
  await utils.addJob("note", { n: 3 }, { priority: 3, queueName: "serial" });
  await utils.addJobs([{ identifier: "note", payload: { n: 2 }, priority: 2 }]);
  await rows(`SELECT graphile_worker.add_job('note', json_build_object('n', 1), priority := 1)`);
  const later = await utils.addJob("note", {}, { runAt: new Date(Date.now() + 3_600_000) });
  assert.deepEqual(await work(), [{ n: 1 }, { n: 2 }, { n: 3 }]);
  assert.deepEqual(await jobs("id"), [[later.id]]);
  assert.equal((await utils.completeJobs([later.id])).length, 1);
}

async function jobKeys(utils) {
  const first = await utils.addJob("note", { n: 1 }, { jobKey: "a" });
  const second = await utils.addJob("note", { n: 2 }, { jobKey: "a" });
  assert.deepEqual([second.id, second.revision], [first.id, 1]);
  await utils.addJob("note", { n: 3 }, { jobKey: "a", jobKeyMode: "unsafe_dedupe" });
  // Array payloads with the same key are concatenated.
  await utils.addJob("note", [1], { jobKey: "b" });
  await utils.addJob("note", [2], { jobKey: "b", jobKeyMode: "preserve_run_at" });
  await utils.addJob("note", {}, { jobKey: "c" });
  assert.deepEqual(await rows("SELECT key FROM graphile_worker.remove_job('c')"), [["c"]]);
  assert.deepEqual(await work(), [{ n: 2 }, [1, 2]]);
  await assert.rejects(utils.addJob("note", {}, { jobKey: "d", jobKeyMode: "other" }), {
    code: "GWBKM",
  });
}

async function retries(utils) {
  const { id } = await utils.addJob("flaky", {}, { queueName: "serial" });
  assert.deepEqual(await work(), []);
  assert.deepEqual(await jobs("attempts, last_error, run_at > created_at"), [
    [1, "planned failure", true],
  ]);
  await utils.rescheduleJobs([id], { runAt: new Date(0) });
  assert.deepEqual(await work(), [2]);

  const failed = await utils.addJob("note", {}, { maxAttempts: 3 });
  await utils.permanentlyFailJobs([failed.id], "cancelled");
  assert.deepEqual(await jobs("attempts, last_error"), [[3, "cancelled"]]);
  await utils.cleanup({ tasks: ["DELETE_PERMAFAILED_JOBS", "GC_JOB_QUEUES"] });
  assert.deepEqual(await jobs("id"), []);
}

/** Checks that four workers run each job once, and that a trigger can add the jobs. */
async function concurrentWorkers() {
  await rows(`
    CREATE TABLE signups (id int PRIMARY KEY);
    CREATE FUNCTION welcome() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      PERFORM graphile_worker.add_job('note', to_json(NEW));
      RETURN NEW;
    END $$;
    CREATE TRIGGER welcome AFTER INSERT ON signups FOR EACH ROW EXECUTE FUNCTION welcome()`);
  const events = new EventEmitter();
  const listening = once(events, "pool:listen:success");
  // The poll interval exceeds the test's timeout, so only NOTIFY can wake the workers.
  const runner = await run({ ...options, taskList, events, concurrency: 4, pollInterval: 600_000 });
  await listening;
  await rows("INSERT INTO signups SELECT generate_series(1, 20)");
  while (done.length < 20) await once(events, "job:complete");
  await runner.stop();
  assert.deepEqual(
    done.map((it) => it.id).sort((a, b) => a - b),
    Array.from({ length: 20 }, (_, n) => n + 1),
  );
}

async function main() {
  setTimeout(() => assert.fail(`timeout; logged errors: ${errors}`), 180_000).unref();
  await runMigrations(options);
  const utils = await makeWorkerUtils(options);
  await order(utils);
  await jobKeys(utils);
  await retries(utils);
  await concurrentWorkers();
  await utils.release();
  await pgPool.end();
  assert.deepEqual(errors, []);
  console.log("graphile-worker ok");
}

main();
