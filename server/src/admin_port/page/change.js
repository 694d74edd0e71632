// Retries or removes the jobs of a scope.
//
// Invariant: only the jobs that the question has counted change. So a job that dies again does not
// keep the action running.

import { post } from "./outcome.js";
import { findScope, placeOf, questionOf, remarksOf, targetKey } from "./scope.js";
import { count, plural } from "./view.js";

/** @typedef {import("./data.d.ts").JobTarget} JobTarget */
/** @typedef {import("./outcome.js").Outcome} Outcome */
/** @typedef {import("./outcome.js").Progress} Progress */
/** @typedef {import("./scope.js").Scope} Scope */

const NOT_RETRIED = "is no longer dead or delayed, its group is deleted, or a consumer of the DLQ holds it";
/** Their ids fit into a URL. */
const BATCH_JOBS = 200;

/**
 * The last removal of one job. Without a history, nothing else knows of it.
 * @type {Scope | undefined}
 */
let lastRemoval;

/** @type {(topic: string, id: string) => Scope | undefined} */
export const removalOf = (topic, id) => (lastRemoval?.topic === topic && lastRemoval.id === id ? lastRemoval : undefined);

/**
 * Returns the number of changed jobs, with their children. The targets must have the same group.
 * @type {(scope: Scope, targets: JobTarget[]) => Promise<number>}
 */
async function send({ action, topic, withChildren }, targets) {
  const [id, group] = [targets.map((target) => target.id).join(","), targets[0]?.group ?? undefined];
  const option = action === "retry" ? "children" : "dead_children";
  return Number(await post({ action, topic, id, group, [option]: withChildren ? "1" : undefined }));
}

/** @type {(changed: number, named: number) => string[]} */
const withChildren = (changed, named) => (changed > named ? [`In total, ${plural(changed, "job")} changed.`] : []);

/** @type {(scope: Scope) => Promise<Outcome>} */
async function changeOne(scope) {
  const { action, id, topic, targets } = scope;
  const changed = targets.length > 0 ? await send(scope, targets) : 0;
  if (changed === 0) {
    return ["warning", `Nothing was changed: job ${id} of “${topic}” ${action === "retry" ? NOT_RETRIED : "is gone"}.`];
  }
  if (action === "remove") lastRemoval = scope;
  const done = action === "retry" ? `${placeOf(scope)} is ready again` : `was removed ${placeOf(scope)}`;
  return ["good", [`Job ${id} ${done}.`, ...withChildren(changed, 1), ...remarksOf(scope)].join(" ")];
}

/**
 * Returns those targets that the search of the scope still finds.
 * @type {(scope: Scope, progress: Progress) => Promise<JobTarget[]>}
 */
async function stillFound(scope, progress) {
  const found = new Set((await findScope(scope, progress)).targets.map(targetKey));
  return scope.targets.filter((target) => found.has(targetKey(target)));
}

/** @type {(scope: Scope, progress: Progress) => Promise<Outcome>} */
async function changeAll(scope, progress) {
  const [done, total] = [scope.action === "retry" ? "Retried" : "Removed", scope.targets.length];
  let [changed, sent] = [0, 0];
  const summary = () => `${done} ${count(Math.min(changed, sent))} of ${plural(total, "job")} ${placeOf(scope)}.`;
  try {
    // During the question, a job may have started.
    const targets = await stillFound(scope, progress);
    let size = BATCH_JOBS;
    for (const ofGroup of Map.groupBy(targets, (target) => target.group).values()) {
      for (let at = 0; at < ofGroup.length; ) {
        progress(`${summary()} Keep this page open.`);
        const batch = ofGroup.slice(at, at + size);
        try {
          changed += await send(scope, batch);
          [at, sent] = [at + batch.length, sent + batch.length];
        } catch (error) {
          if (/** @type {Error} */ (error).cause !== "TOOBIG" || batch.length === 1) throw error;
          // Together, these jobs have too many children for one request.
          size = Math.floor(batch.length / 2);
        }
      }
    }
    // Children count too, and could hide a dead letter that has stayed.
    if (scope.withChildren && scope.may_have_children && scope.search?.state === "dead") {
      sent -= (await stillFound({ ...scope, targets }, progress)).length;
    }
  } catch (error) {
    return ["bad", `${summary()} The next request failed. ${/** @type {Error} */ (error).message}`];
  }
  const isComplete = Math.min(changed, sent) === total;
  const others = isComplete ? [] : [`The others changed in the meantime, or cannot be ${done.toLowerCase()}.`];
  const text = [summary(), ...withChildren(changed, sent), ...others, ...remarksOf(scope)].join(" ");
  return [isComplete && scope.waiting === 0 ? "good" : "warning", text];
}

/** @type {(change: import("./scope.js").Change, progress: Progress) => Promise<Outcome | undefined>} */
export async function changeJobs(change, progress) {
  const scope = await findScope(change, progress).catch((/** @type {Error} */ error) => {
    throw new Error(`Nothing was changed in “${change.topic}”: ${error.message}`);
  });
  if (scope.groups.length === 0) {
    if (!scope.search) return changeOne({ ...scope, targets: [] });
    const why = scope.skipped > 0 ? `. ${remarksOf(scope).at(-1)}` : ": no job matches.";
    return ["warning", `Nothing was changed in “${scope.topic}”${why}`];
  }
  const question = questionOf(scope);
  if (question && !confirm(question)) return undefined;
  return scope.search ? changeAll(scope, progress) : changeOne(scope);
}
