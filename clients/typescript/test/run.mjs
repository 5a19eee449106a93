// Tests the package as a user gets it: packed, and installed outside the checkout.
//
//   node run.mjs BASE_URL
//
// The server must be new. The `ts` blocks of the tutorial must compile and print its `text` blocks.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { fileURLToPath } from "node:url";

const [url] = process.argv.slice(2);
assert(url, "usage: run.mjs BASE_URL");

/** Ends the steps before the caller's limit of 300 s, so that the log names the slow step. */
const deadline = Date.now() + 280_000;
const source = fileURLToPath(new URL("..", import.meta.url));
const NPM_INSTALL = ["install", "--no-audit", "--no-fund", "--ignore-scripts"];

function run(cwd, program, ...args) {
  const { status, error, stdout, stderr } = spawnSync(program, args, {
    cwd,
    env: { ...process.env, CORTEX_URL: url, FORCE_COLOR: "0" },
    encoding: "utf8",
    timeout: Math.max(1, deadline - Date.now()),
  });
  assert(status === 0, `${program} ${args.join(" ")}: ${error ?? status}\n${stdout}${stderr}`);
  return stdout;
}

function tutorialBlocks(language) {
  const page = readFileSync(join(source, "../../docs/typescript.md"), "utf8");
  const found = [...page.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"))];
  assert(found.length > 0, `the tutorial has no ${language} blocks`);
  return found.map((match) => match[1]).join("");
}

const scratch = mkdtempSync(join(tmpdir(), "cortexdb-typescript-"));
try {
  const [build, app] = [join(scratch, "build"), join(scratch, "app")];
  const isSource = (path) => !/^(node_modules|dist|.*\.tgz)$/.test(basename(path));
  cpSync(source, build, { recursive: true, filter: isSource });
  cpSync(join(source, "test"), app, { recursive: true });

  run(build, "npm", ...NPM_INSTALL, "--include=dev", "--prefer-offline");
  const tarball = run(build, "npm", "pack", "--silent").trim();
  writeFileSync(join(app, "package.json"), '{ "private": true, "type": "module" }');
  // With --offline, the installation needs nothing but the tarball.
  run(app, "npm", ...NPM_INSTALL, "--offline", join(build, tarball));
  const installed = readdirSync(join(app, "node_modules")).filter((it) => !it.startsWith("."));
  assert.deepEqual(installed, ["@cortexdb"]);

  const tutorial = tutorialBlocks("ts");
  const defaultUrl = "http://127.0.0.1:8432";
  assert(tutorial.includes(defaultUrl), "the tutorial must name its server");
  writeFileSync(join(app, "tutorial.ts"), tutorial.replaceAll(defaultUrl, url));
  const tsc = join(build, "node_modules/typescript/bin/tsc");
  const flags = ["--strict", "--skipDefaultLibCheck", "--target", "es2022", "--module", "nodenext"];
  run(app, process.execPath, tsc, ...flags, "tutorial.ts", "types.ts");
  assert.equal(run(app, process.execPath, "tutorial.js"), tutorialBlocks("text"));

  const tests = readdirSync(app).filter((name) => name.endsWith(".test.mjs"));
  assert(tests.length > 0, "there are no test files");
  for (const name of tests) console.log(run(app, process.execPath, "--test-reporter=spec", name));
} finally {
  rmSync(scratch, { recursive: true, force: true });
}
