// Checks the rules of workers with the vectors that all libraries share. It needs no node.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { Decision } from "../dist/worker/rules/decision.js";
import { failsForGood, isFailure, nackFor } from "../dist/worker/rules/outcome.js";
import { Overlap } from "../dist/worker/rules/overlap.js";
import { fetchCount, limitsIn, Prefetch } from "../dist/worker/rules/prefetch.js";
import { RoomWait } from "../dist/worker/rules/room.js";
import { rateIntervalIn, Turns } from "../dist/worker/rules/turns.js";

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
const vectors = JSON.parse(read("../../../tests/data/worker_rules.json"));
delete vectors.about;

const camelCase = (name) => name.replace(/_ms$/, "").replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const renamed = (map) =>
  map && Object.fromEntries(Object.entries(map).map(([name, value]) => [camelCase(name), value]));

function outcomeOf({ kind, ...facts }) {
  return { kind, nack: nackFor(kind, { attempt: 1, random: 0, ...facts }) };
}

function checkCalls(calls, methods) {
  for (const call of calls) {
    for (let time = 0; time < (call.times ?? 1); time++) {
      const result = methods[call.call]({ ...renamed(call), running: (call.running ?? []).map(renamed) });
      if ("returns" in call) assert.deepEqual(result ?? null, call.returns, JSON.stringify(call));
    }
  }
}

const CHECKS = {
  outcome({ given, expect }) {
    const outcome = outcomeOf(renamed(given));
    assert.deepEqual(outcome.nack, renamed(expect.nack));
    assert.equal(isFailure(outcome), expect.is_failure ?? false);
    assert.equal(failsForGood(outcome, given.is_last_attempt ?? false), expect.fails_for_good ?? false);
  },
  decision({ calls }) {
    const decision = new Decision();
    checkCalls(calls, {
      is_open: () => decision.isOpen,
      close: () => decision.close(),
      standing: () => decision.standing?.kind,
      decide: (call) => decision.decide(outcomeOf(call)).kind,
      overrule: (call) => decision.overrule(outcomeOf(call))?.kind,
    });
  },
  overlap({ calls }) {
    const overlap = new Overlap();
    checkCalls(calls, {
      begin: ({ kind }) => overlap.begin(kind),
      end: () => overlap.end(),
      at_return: () => overlap.atReturn(),
      claim_stored: ({ names }) => overlap.claimStored(names[0]),
      claim({ names, returns: phrase }) {
        const fault = overlap.claim(names);
        return phrase && fault?.includes(phrase) ? phrase : fault;
      },
    });
  },
  prefetch({ calls }) {
    const prefetch = new Prefetch();
    checkCalls(calls, {
      note_tenant: () => prefetch.noteTenant(),
      note_end: ({ tenant, begunAt, now }) => prefetch.noteEnd(tenant, begunAt, now),
      note_limits: ({ limits, now }) => prefetch.noteLimits(renamed(limits), now),
      should_ask_limits: ({ now, running }) => prefetch.shouldAskLimits(now, running),
      count: ({ now, running }) => prefetch.count(now, running),
      held_until: ({ tenant, now, running }) => prefetch.heldUntil(tenant, now, running),
    });
  },
  turns({ concurrency, task_limits, calls }) {
    const turns = new Turns(concurrency, task_limits);
    const asInVectors = ({ task, slots, listens, mayPrefetch }) => ({
      task,
      slots,
      ...(listens && { listens }),
      ...(mayPrefetch && { may_prefetch: true }),
    });
    checkCalls(calls, {
      note_limits: ({ task, ...limits }) => turns.noteLimits(task, limits),
      note_ready: ({ task, count }) => turns.noteReady(task, count),
      note_request: ({ task, now }) => turns.noteRequest(task, now),
      note_reply: ({ task, age, now }) => turns.noteReply(task, age ?? undefined, now),
      note_requeue: ({ task }) => turns.noteRequeue(task),
      note_start: ({ task, now }) => turns.noteStart(task, now),
      note_end: ({ task, begunAt, now }) => turns.noteEnd(task, begunAt, now),
      next_task: () => turns.nextTask(),
      fetches: ({ now }) => turns.fetches(now).map(asInVectors),
      withdrawals: ({ now }) => turns.withdrawals(now),
      check_at: () => (turns.checkAt === Infinity ? null : turns.checkAt),
    });
  },
  rate_interval: ({ info, expect_ms }) => assert.equal(rateIntervalIn(info), expect_ms),
  limits: ({ info, group, expect }) => assert.deepEqual(limitsIn(info, group), renamed(expect)),
  fetch_count: ({ free, ready, ahead, expect }) => assert.equal(fetchCount(free, ready, ahead), expect),
  room({ lease_ms, calls }) {
    const room = new RoomWait(lease_ms);
    checkCalls(calls, {
      may_wait: ({ cause, since, now }) => room.mayWait(cause, since, now),
      note_success: () => room.noteSuccess(),
    });
  },
};

for (const [section, cases] of Object.entries(vectors)) {
  for (const vector of cases) {
    // JavaScript cannot cancel a call.
    const cancels = vector.calls?.some(({ call, provisional }) => provisional || call === "unclaim");
    if (!cancels) test(`${section}: ${vector.name}`, () => CHECKS[section](vector));
  }
}

test("the rules use no I/O, clock or randomness", () => {
  for (const file of readdirSync(new URL("../src/worker/rules", import.meta.url))) {
    const source = read(`../src/worker/rules/${file}`);
    for (const [, path] of source.matchAll(/ from "(.*)"/g))
      assert.match(path, /^\.\/|\/(fifo|options)\.js$/, file);
    assert.doesNotMatch(source, /\b(Math\.random|Date|performance|setTimeout|console|Promise)\b/, file);
  }
});
