#!/usr/bin/env node
// Runs the program from the package for this platform, which npm installs as an optional dependency.
import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import { constants } from "node:os";
import { isatty } from "node:tty";

/** @param {string} problem @returns {never} */
function fail(problem) {
  console.error(`kvorum: ${problem}`);
  process.exit(1);
}

/** @returns {string} */
function findProgram() {
  const name = `kvorum-${process.platform}-${process.arch}`;
  try {
    return createRequire(import.meta.url).resolve(`${name}/kvorum`);
  } catch {
    return fail(`the package ${name} is not installed: optional dependencies are omitted, or there is no build for this platform`);
  }
}

const child = spawn(findProgram(), process.argv.slice(2), { stdio: "inherit" });
child.on("error", (error) => fail(error.message));
child.on("exit", (status, signal) => process.exit(signal ? 128 + constants.signals[signal] : status));

process.on("SIGTERM", () => child.kill("SIGTERM"));
process.on("SIGHUP", () => child.kill("SIGHUP"));
process.on("SIGINT", () => {
  // A terminal sends Ctrl-C to both processes, and a second signal would cut the shutdown short.
  if (![0, 1, 2].some((stream) => isatty(stream))) child.kill("SIGINT");
});
