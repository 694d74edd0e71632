// A loop with a person's approval: revises a draft until a reviewer accepts it.

import { defineTask } from "quorate";
import { app, q } from "./app.js";
import { services } from "./services.js";

const DAY = 86_400_000;

type Review = { approved: true } | { approved: false; feedback: string };

const task = defineTask<string, string | null, Review>("articles", { keep: 7 * DAY });
export const articles = q.task(task);

/** The round is the id, so a second answer to one draft cannot approve the next one. */
export async function review(name: string, round: number, answer: Review): Promise<boolean> {
  const article = await articles.findJob(name);
  return article !== null && (await article.send(answer, { id: `round ${round}` }));
}

app.handler(task, async (job) => {
  let feedback = "";
  for (let round = 1; ; round++) {
    const draft = await job.step(`draft ${round}`, () => services.write(job.data, feedback));
    const key = job.idempotencyKey(`ask ${round}`);
    await job.step(`ask ${round}`, () => services.askForReview(draft, round, key));
    const answer = await job.receive(`review ${round}`, { timeout: 3 * DAY });
    if (answer === null) return null;
    if (answer.approved) {
      await job.step("publish", () => services.publish(draft, job.idempotencyKey("publish")));
      return draft;
    }
    feedback = answer.feedback;
  }
});
